//go:build linux

package main

import (
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// inert are the flags of every mount but the image itself and /dev. So no other program can come into the machine.
const inert = unix.MS_NODEV | unix.MS_NOEXEC | unix.MS_NOSUID

// sysctls are written in this order, after the modules are loaded. The machine does not run without them.
var sysctls = []string{
	// No new code comes into the kernel, and the kernel starts no program.
	"kernel/modules_disabled=1", "kernel/kexec_load_disabled=1", "kernel/modprobe=", "kernel/poweroff_cmd=", "vm/memfd_noexec=2",
	// Nothing reads the daemon's memory, or tells addresses of the kernel.
	"kernel/core_pattern=", "kernel/core_uses_pid=0", "fs/suid_dumpable=0", "kernel/yama/ptrace_scope=3", "kernel/sysrq=0",
	"kernel/kptr_restrict=2", "kernel/dmesg_restrict=1", "kernel/perf_event_paranoid=3",
	// The host can ask for processor registers with an NMI. The option "quiet" hides them, but SysRq can undo it while the kernel starts.
	"kernel/printk=4",
	// The unit's filter of system calls forbids these parts of the kernel.
	"kernel/unprivileged_bpf_disabled=1", "kernel/io_uring_disabled=2", "user/max_user_namespaces=0", "vm/unprivileged_userfaultfd=0",
	// Distributions set these.
	"fs/protected_symlinks=1", "fs/protected_hardlinks=1", "fs/protected_regular=2", "fs/protected_fifos=2", "vm/max_map_count=1048576",
	"net/ipv4/conf/all/rp_filter=2", "net/ipv4/conf/all/accept_source_route=0",
}

// prepareKernel mounts the kernel's file systems, loads the modules, and closes the kernel.
func prepareKernel() error {
	unix.Umask(0o077)
	err := errors.Join(
		mount("proc", "/proc", "proc", inert, "hidepid=invisible"),
		mount("sysfs", "/sys", "sysfs", inert, ""),
		mount("devtmpfs", "/dev", "devtmpfs", unix.MS_NOEXEC|unix.MS_NOSUID, ""),
		mount("tmpfs", "/run", "tmpfs", inert, "mode=755,size=1m"),
		mount("", "/", "", unix.MS_REMOUNT|unix.MS_BIND|unix.MS_RDONLY|unix.MS_NODEV|unix.MS_NOSUID, ""),
		loadModules(),
		mount("configfs", "/sys/kernel/config", "configfs", inert, ""),
		syscall.Setrlimit(unix.RLIMIT_CORE, &syscall.Rlimit{}),
		syscall.Setrlimit(unix.RLIMIT_NOFILE, &syscall.Rlimit{Cur: 1 << 19, Max: 1 << 19}),
	)
	// It has the event log of the TPM, which only explains wrong registers. So the machine runs without it.
	new(lastProblem).report(mount("securityfs", "/sys/kernel/security", "securityfs", inert|unix.MS_RDONLY, ""))
	for _, setting := range sysctls {
		name, value, _ := strings.Cut(setting, "=")
		err = errors.Join(err, os.WriteFile("/proc/sys/"+name, []byte(value+"\n"), 0))
	}
	return err
}

func mount(source, target, kind string, flags uintptr, options string) error {
	if err := unix.Mount(source, target, kind, flags, options); err != nil {
		return fmt.Errorf("mount %s on %s: %w", source, target, err)
	}
	return nil
}

// loadModules loads all modules of the image, in the order of their names. The machine's devices do not choose among them.
func loadModules() error {
	entries, err := os.ReadDir(moduleFolder)
	for _, entry := range entries {
		module, err := os.Open(filepath.Join(moduleFolder, entry.Name()))
		if err != nil {
			return err
		}
		err = unix.FinitModule(int(module.Fd()), "", unix.MODULE_INIT_COMPRESSED_FILE)
		module.Close()
		// ENODEV comes from a driver for another kind of machine, and ENOENT from the modules that need this driver.
		if err != nil && err != unix.ENODEV && err != unix.ENOENT {
			log.Printf("could not load the kernel module %s: %v", entry.Name(), err)
		}
	}
	return err
}

// ignoreInput switches off a terminal's echo and control keys. Ctrl-S would block each log line, and with it the daemon and the lease.
func ignoreInput(terminal int) error {
	modes, err := unix.IoctlGetTermios(terminal, unix.TCGETS)
	if err == nil {
		modes.Iflag, modes.Lflag = 0, 0
		err = unix.IoctlSetTermios(terminal, unix.TCSETS, modes) // also ends an earlier Ctrl-S
	}
	if err != nil {
		return fmt.Errorf("could not disable keyboard input on the console: %w", err)
	}
	return nil
}

// watchPowerButtons calls pressed at the first event of an ACPI power button. It opens no keyboard.
func watchPowerButtons(pressed func()) {
	inputs, _ := filepath.Glob("/sys/class/input/event*") // fails for bad patterns only
	for _, input := range inputs {
		if name, _ := os.ReadFile(input + "/device/name"); string(name) != "Power Button\n" {
			continue
		}
		go func() {
			button, err := os.Open("/dev/input/" + filepath.Base(input))
			if err == nil {
				_, err = io.ReadFull(button, make([]byte, 24)) // struct input_event
			}
			if err != nil {
				log.Printf("the power button does not work: %v", err)
				return
			}
			log.Print("the power button was pressed")
			pressed()
		}()
	}
}
