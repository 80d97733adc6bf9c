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

// The init runs the daemon in the same way as the units in deploy/systemd do. These values mirror theirs.
const (
	daemonUser   = 900 // the daemon's user ID and group ID
	restartDelay = 30 * time.Second

	nodeStopTimeout = 11 * time.Minute // the longest stop_wait, and a minute for the rest of the stop
	hostStopTimeout = 90 * time.Second // for a function host
)

// daemonDevices are the only devices in the daemon's /dev. It has CAP_DAC_OVERRIDE, so it could open any disk or console
// that it found there.
var daemonDevices = []string{"/dev/null", "/dev/urandom", "/dev/tdx_guest", "/dev/sev-guest", "/dev/tpmrm0", "/dev/tpm0"}

// runDaemon keeps the daemon running until ctx ends. Call it in a goroutine of its own, because it permanently confines
// that goroutine's thread.
func runDaemon(ctx context.Context, p profile) error {
	runtime.LockOSThread()
	console, err := os.OpenFile("/dev/console", os.O_WRONLY|unix.O_NOCTTY, 0)
	if err != nil {
		return fmt.Errorf("the daemon cannot be confined: %w", err)
	}
	if err := errors.Join(confineFiles(p.folder), dropPrivileges(p.usesJIT)); err != nil {
		return fmt.Errorf("the daemon cannot be confined: %w", err)
	}

	superviseDaemon(ctx, p.command[0], func() (int, error) {
		daemon := exec.CommandContext(ctx, p.command[0], p.command[1:]...)
		daemon.Dir = p.folder
		daemon.Stdout = console
		daemon.Stderr = &tracebackFilter{console: console}
		daemon.Env = []string{"GOTRACEBACK=crash"} // without this, a crash exits with code 2, after which superviseDaemon does not restart
		daemon.SysProcAttr = &syscall.SysProcAttr{
			Setsid:      true,
			Credential:  &syscall.Credential{Uid: daemonUser, Gid: daemonUser},
			AmbientCaps: []uintptr{unix.CAP_DAC_OVERRIDE}, // the kernel's interface for quotes is accessible to root only
		}
		daemon.Cancel = func() error { return daemon.Process.Signal(unix.SIGTERM) }
		daemon.WaitDelay = p.stopTimeout
		err := daemon.Run()
		reapOrphans()
		return daemon.ProcessState.ExitCode(), err
	})
	return nil
}

// superviseDaemon calls run, and calls it again after each failure that may be temporary. It returns when ctx has ended
// and run has returned.
func superviseDaemon(ctx context.Context, name string, run func() (exitCode int, err error)) {
	finalExits := map[int]string{
		0: "it has finished",
		2: "its configuration is invalid",
		3: "the node is no longer a member of the cluster",
	}
	for ctx.Err() == nil {
		log.Printf("starting %s", name)
		code, err := run()
		reason, isFinal := finalExits[code]
		switch {
		case ctx.Err() != nil:
			log.Printf("%s has stopped, with exit code %d", name, code)
		case isFinal:
			log.Printf("%s exited with code %d: %s. Reboot the machine to start it again", name, code, reason)
			<-ctx.Done()
		default:
			log.Printf("%s has failed: %v. Restarting it in %v", name, err, restartDelay)
			_ = pause.For(ctx, restartDelay)
		}
	}
}

// reapOrphans kills all other processes of the machine, and waits for them. Only the daemon can have left any behind.
func reapOrphans() {
	err := unix.Kill(-1, unix.SIGKILL)    // -1 means every process except the init
	for err == nil || err == unix.EINTR { // ends when no child is left
		_, err = unix.Wait4(-1, nil, 0, nil)
	}
}

// confineFiles moves this thread into its own mount namespace. There, /dev contains only daemonDevices, and only the data
// folder, /tmp and configfs (for quotes) are writable.
func confineFiles(folder string) error {
	devices := map[string]uint64{}
	for _, name := range daemonDevices {
		var stat unix.Stat_t
		if err := unix.Stat(name, &stat); err == nil {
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
		mount("tmpfs", "/tmp", "tmpfs", noExecMountFlags, ""))
}

// dropPrivileges limits the privileges that the children of this thread can ever gain. Unless usesJIT is set, they also
// cannot make writable memory executable.
func dropPrivileges(usesJIT bool) error {
	err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
	for capability := range uintptr(unix.CAP_LAST_CAP + 1) {
		if capability != unix.CAP_DAC_OVERRIDE {
			err = errors.Join(err, unix.Prctl(unix.PR_CAPBSET_DROP, capability, 0, 0, 0))
		}
	}
	if !usesJIT {
		err = errors.Join(err, unix.Prctl(unix.PR_SET_MDWE, unix.PR_MDWE_REFUSE_EXEC_GAIN, 0, 0, 0))
	}
	return err
}
