//go:build linux

package main

import (
	"fmt"
	"os"
	"slices"
	"testing"

	"golang.org/x/sys/unix"
)

// The kernel prints processor registers at level 4. SysRq can change the console's level until it is switched off.
func TestConsoleLevelIsSetAfterSysRqIsOff(t *testing.T) {
	if off := slices.Index(sysctls, "kernel/sysrq=0"); off < 0 || !slices.Contains(sysctls[off:], "kernel/printk=4") {
		t.Errorf("sysctls = %q, want kernel/printk=4 after kernel/sysrq=0", sysctls)
	}
}

func TestKeyboardInputDoesNotStopTheConsole(t *testing.T) {
	owner, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	check(t, err)
	defer owner.Close()
	check(t, unix.IoctlSetPointerInt(int(owner.Fd()), unix.TIOCSPTLCK, 0))
	number, err := unix.IoctlGetUint32(int(owner.Fd()), unix.TIOCGPTN)
	check(t, err)
	console, err := unix.Open(fmt.Sprint("/dev/pts/", number), unix.O_RDWR|unix.O_NOCTTY|unix.O_CLOEXEC, 0)
	check(t, err)
	defer unix.Close(console)
	check(t, ignoreInput(console))

	_, err = owner.WriteString("typed\x13\n") // with Ctrl-S
	check(t, err)
	text := make([]byte, 64)
	_, err = unix.Read(console, text) // returns when the terminal has seen the keys
	check(t, err)
	check(t, unix.SetNonblock(console, true))
	_, err = unix.Write(console, []byte("log"))
	check(t, err)
	if n, err := owner.Read(text); string(text[:n]) != "log" {
		t.Errorf("the console shows %q: %v; want only the log, without an echo", text[:n], err)
	}
}
