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

// noExecMountFlags are set on every mount except the image itself and /dev, so that no other program can be brought into
// the machine.
const noExecMountFlags = unix.MS_NODEV | unix.MS_NOEXEC | unix.MS_NOSUID

// sysctls are written in this order, after the modules are loaded. If one of them cannot be set, the machine powers off.
var sysctls = []string{
	// The kernel loads no new code, and starts no helper program.
	"kernel/modules_disabled=1", "kernel/kexec_load_disabled=1", "kernel/modprobe=", "kernel/poweroff_cmd=", "vm/memfd_noexec=2",
	// Nothing can read the daemon's memory, or reveal kernel addresses.
	"kernel/core_pattern=", "kernel/core_uses_pid=0", "fs/suid_dumpable=0", "kernel/yama/ptrace_scope=3", "kernel/sysrq=0",
	"kernel/kptr_restrict=2", "kernel/dmesg_restrict=1", "kernel/perf_event_paranoid=3",
	// The host can trigger a dump of the processor's registers with an NMI. The kernel option "quiet" hides the dump, but
	// SysRq can undo that option while the kernel starts.
	"kernel/printk=4",
	// Under systemd, the unit's system call filter blocks these kernel features.
	"kernel/unprivileged_bpf_disabled=1", "kernel/io_uring_disabled=2", "user/max_user_namespaces=0", "vm/unprivileged_userfaultfd=0",
	// Distributions usually set these.
	"fs/protected_symlinks=1", "fs/protected_hardlinks=1", "fs/protected_regular=2", "fs/protected_fifos=2", "vm/max_map_count=1048576",
	"net/ipv4/conf/all/rp_filter=2", "net/ipv4/conf/all/accept_source_route=0",
}

// prepareKernel mounts the kernel's file systems, loads the modules, and locks the kernel down with sysctls.
func prepareKernel() error {
	unix.Umask(0o077)
	err := errors.Join(
		mount("proc", "/proc", "proc", noExecMountFlags, "hidepid=invisible"),
		mount("sysfs", "/sys", "sysfs", noExecMountFlags, ""),
		mount("devtmpfs", "/dev", "devtmpfs", unix.MS_NOEXEC|unix.MS_NOSUID, ""),
		mount("tmpfs", "/run", "tmpfs", noExecMountFlags, "mode=755,size=1m"),
		mount("", "/", "", unix.MS_REMOUNT|unix.MS_BIND|unix.MS_RDONLY|unix.MS_NODEV|unix.MS_NOSUID, ""),
		loadModules(),
		mount("configfs", "/sys/kernel/config", "configfs", noExecMountFlags, ""),
		syscall.Setrlimit(unix.RLIMIT_CORE, &syscall.Rlimit{}),
		syscall.Setrlimit(unix.RLIMIT_NOFILE, &syscall.Rlimit{Cur: 1 << 19, Max: 1 << 19}),
	)
	// securityfs provides the TPM's event log, which is only needed to explain unexpected measurement registers. So a failure
	// to mount it is not fatal.
	new(errorThrottle).report(mount("securityfs", "/sys/kernel/security", "securityfs", noExecMountFlags|unix.MS_RDONLY, ""))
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

// loadModules loads all modules of the image, in the order of their names. The machine's devices have no influence on
// which modules are loaded.
func loadModules() error {
	entries, listErr := os.ReadDir(moduleFolder)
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
	return listErr
}

// ignoreInput switches off a terminal's echo and control keys. Otherwise Ctrl-S would block every log line, and so stall
// the daemon and the renewal of the DHCP lease.
func ignoreInput(terminal int) error {
	modes, err := unix.IoctlGetTermios(terminal, unix.TCGETS)
	if err != nil {
		return fmt.Errorf("could not disable keyboard input on the console: %w", err)
	}
	modes.Iflag = 0
	modes.Lflag = 0
	// This also resumes output after an earlier Ctrl-S.
	if err := unix.IoctlSetTermios(terminal, unix.TCSETS, modes); err != nil {
		return fmt.Errorf("could not disable keyboard input on the console: %w", err)
	}
	return nil
}

// watchPowerButtons calls pressed at the first event of an ACPI power button. It opens no other input device, such as a
// keyboard.
func watchPowerButtons(pressed func()) {
	inputs, _ := filepath.Glob("/sys/class/input/event*") // fails for bad patterns only
	for _, input := range inputs {
		if name, _ := os.ReadFile(input + "/device/name"); string(name) != "Power Button\n" {
			continue
		}
		go func() {
			if err := waitForInputEvent("/dev/input/" + filepath.Base(input)); err != nil {
				log.Printf("the power button does not work: %v", err)
				return
			}
			log.Print("the power button was pressed")
			pressed()
		}()
	}
}

// waitForInputEvent blocks until an input device reports an event.
func waitForInputEvent(path string) error {
	const inputEventSize = 24 // struct input_event
	device, err := os.Open(path)
	if err != nil {
		return err
	}
	_, err = io.ReadFull(device, make([]byte, inputEventSize))
	return err
}
