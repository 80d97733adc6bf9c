//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"os/exec"
	"runtime"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/claviger/claviger/internal/pause"
)

// This file does what the units in deploy/systemd say.
const (
	daemonUser   = 900 // also its group
	restartDelay = 30 * time.Second
	stopTimeout  = 90 * time.Second
)

// daemonDevices are all that the daemon finds in /dev. With CAP_DAC_OVERRIDE it could open any disk or console there.
var daemonDevices = []string{"/dev/null", "/dev/urandom", "/dev/tdx_guest", "/dev/sev-guest", "/dev/tpmrm0", "/dev/tpm0"}

// runDaemon keeps the daemon running until ctx ends. It needs a goroutine of its own, because it confines that goroutine's thread for good.
func runDaemon(ctx context.Context, p profile) error {
	runtime.LockOSThread()
	console, err := os.OpenFile("/dev/console", os.O_WRONLY|unix.O_NOCTTY, 0)
	if err == nil {
		err = errors.Join(confineFiles(p.folder), confineRights(p.compiles))
	}
	if err != nil {
		return fmt.Errorf("the daemon cannot be confined: %w", err)
	}
	supervise(ctx, p.command[0], func() (int, error) {
		daemon := exec.CommandContext(ctx, p.command[0], p.command[1:]...)
		daemon.Dir, daemon.Stdout, daemon.Stderr = p.folder, console, &tracebackFilter{console: console}
		daemon.Env = []string{"GOTRACEBACK=crash"} // without it, a crash has the exit code 2
		daemon.SysProcAttr = &syscall.SysProcAttr{
			Setsid:      true,
			Credential:  &syscall.Credential{Uid: daemonUser, Gid: daemonUser},
			AmbientCaps: []uintptr{unix.CAP_DAC_OVERRIDE}, // the kernel makes quotes for root only
		}
		daemon.Cancel = func() error { return daemon.Process.Signal(unix.SIGTERM) }
		daemon.WaitDelay = stopTimeout
		err := daemon.Run()
		reapOrphans()
		return daemon.ProcessState.ExitCode(), err
	})
	return nil
}

// supervise calls run again after each failure that may pass. It returns when ctx has ended, and run has returned.
func supervise(ctx context.Context, name string, run func() (exitCode int, err error)) {
	final := map[int]string{0: "it has finished", 2: "its configuration is invalid", 3: "the node is no longer a member of the cluster"}
	for ctx.Err() == nil {
		log.Printf("starting %s", name)
		code, err := run()
		if reason, isFinal := final[code]; ctx.Err() != nil {
			log.Printf("%s has stopped, with exit code %d", name, code)
		} else if isFinal {
			log.Printf("%s exited with code %d: %s. Reboot the machine to start it again", name, code, reason)
			<-ctx.Done()
		} else {
			log.Printf("%s has failed: %v. Restarting it in %v", name, err, restartDelay)
			_ = pause.For(ctx, restartDelay)
		}
	}
}

// reapOrphans ends all other processes of the machine. Only the daemon can have left one.
func reapOrphans() {
	for err := unix.Kill(-1, unix.SIGKILL); err == nil || err == unix.EINTR; {
		_, err = unix.Wait4(-1, nil, 0, nil)
	}
}

// confineFiles gives this thread its own mounts. Only the data, /tmp and the folder for quotes are writable there.
func confineFiles(folder string) error {
	devices := map[string]uint64{}
	for _, name := range daemonDevices {
		if stat := new(unix.Stat_t); unix.Stat(name, stat) == nil {
			devices[name] = stat.Rdev
		}
	}
	if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
		return err
	}
	err := mount("tmpfs", "/dev", "tmpfs", unix.MS_NOEXEC|unix.MS_NOSUID, "mode=755")
	for name, number := range devices {
		err = errors.Join(err, unix.Mknod(name, unix.S_IFCHR|0o600, int(number)))
	}
	writable := &unix.MountAttr{Attr_clr: unix.MOUNT_ATTR_RDONLY}
	return errors.Join(err,
		unix.MountSetattr(unix.AT_FDCWD, "/", unix.AT_RECURSIVE, &unix.MountAttr{Attr_set: unix.MOUNT_ATTR_RDONLY}),
		unix.MountSetattr(unix.AT_FDCWD, folder, 0, writable),
		unix.MountSetattr(unix.AT_FDCWD, "/sys/kernel/config", 0, writable),
		mount("tmpfs", "/tmp", "tmpfs", inert, ""))
}

// confineRights limits what the children of this thread can ever get.
func confineRights(compiles bool) error {
	err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
	for capability := range uintptr(unix.CAP_LAST_CAP + 1) {
		if capability != unix.CAP_DAC_OVERRIDE {
			err = errors.Join(err, unix.Prctl(unix.PR_CAPBSET_DROP, capability, 0, 0, 0))
		}
	}
	if !compiles {
		err = errors.Join(err, unix.Prctl(unix.PR_SET_MDWE, unix.PR_MDWE_REFUSE_EXEC_GAIN, 0, 0, 0))
	}
	return err
}
