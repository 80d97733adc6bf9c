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
	failOnError(t, err)
	defer owner.Close()
	failOnError(t, unix.IoctlSetPointerInt(int(owner.Fd()), unix.TIOCSPTLCK, 0))
	number, err := unix.IoctlGetUint32(int(owner.Fd()), unix.TIOCGPTN)
	failOnError(t, err)
	console, err := unix.Open(fmt.Sprint("/dev/pts/", number), unix.O_RDWR|unix.O_NOCTTY|unix.O_CLOEXEC, 0)
	failOnError(t, err)
	defer unix.Close(console)
	failOnError(t, ignoreInput(console))

	_, err = owner.WriteString("typed\x13\n") // with Ctrl-S
	failOnError(t, err)
	text := make([]byte, 64)
	_, err = unix.Read(console, text) // returns when the terminal has seen the keys
	failOnError(t, err)
	failOnError(t, unix.SetNonblock(console, true))
	_, err = unix.Write(console, []byte("log"))
	failOnError(t, err)
	if n, err := owner.Read(text); string(text[:n]) != "log" {
		t.Errorf("the console shows %q: %v; want only the log, without an echo", text[:n], err)
	}
}
