//go:build linux

package guest

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"os/user"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/interrupt"
)

// keysDir is where a program of root finds its keys. Each program sees its own.
const keysDir = "/run/claviger/keys"

// account is a user that a program runs as.
type account struct {
	uid, gid int
	groups   []uint32
	home     string
	name     string
}

// lookUp reads USER or USER:GROUP, each a name or a number. It returns nil for an empty text.
func lookUp(text string) (*account, error) {
	if text == "" {
		return nil, nil
	}
	name, group, hasGroup := strings.Cut(text, ":")
	a, err := lookUpUser(name)
	if err != nil || !hasGroup {
		return a, err
	}
	if g, err := user.LookupGroup(group); err == nil {
		group = g.Gid
	}
	id, err := strconv.ParseUint(group, 10, 31)
	if err != nil {
		return nil, cli.Usagef("--user: /etc/group has no group %q; write a name or a number", group)
	}
	a.gid, a.groups = int(id), nil
	return a, nil
}

// lookUpUser gives a number without an account the group of the same number. Docker would give it root's group.
func lookUpUser(name string) (*account, error) {
	u, err := user.Lookup(name)
	if err != nil {
		id, invalid := strconv.ParseUint(name, 10, 31)
		if invalid != nil {
			return nil, cli.Usagef("--user: %w; write a name from /etc/passwd or a number, as USER or USER:GROUP", err)
		}
		if u, err = user.LookupId(name); err != nil {
			return &account{uid: int(id), gid: int(id), home: "/", name: name}, nil
		}
	}
	a := &account{home: u.HomeDir, name: u.Username}
	if a.uid, err = strconv.Atoi(u.Uid); err != nil {
		return nil, err
	}
	if a.gid, err = strconv.Atoi(u.Gid); err != nil {
		return nil, err
	}
	groups, err := u.GroupIds()
	if err != nil {
		return nil, err
	}
	for _, text := range groups {
		if id, err := strconv.ParseUint(text, 10, 32); err == nil {
			a.groups = append(a.groups, uint32(id))
		}
	}
	return a, nil
}

// start hands over to the program. With the rights for it, this process becomes the program, so signals, exit code and process id are
// the program's, and the kernel removes the keys after it. Without them, this process stays to do so.
func (d *delivery) start() error {
	runtime.LockOSThread() // the file system of this thread alone changes, until it becomes the program's
	err := private(keysDir)
	if errors.Is(err, unix.EPERM) || errors.Is(err, unix.EACCES) || errors.Is(err, unix.EROFS) {
		return d.supervise() // from this thread: it may have left the others' mounts
	}
	if err != nil {
		return fmt.Errorf("cannot mount an in-memory directory for the keys: %w", err)
	}
	if err := d.write(keysDir); err != nil {
		return err
	}
	if err := unix.Mount("", keysDir, "", unix.MS_REMOUNT|unix.MS_BIND|unix.MS_RDONLY|unix.MS_NOSUID|unix.MS_NODEV|unix.MS_NOEXEC, ""); err != nil {
		return err
	}
	if u := d.user; u != nil {
		groups := make([]int, len(u.groups))
		for i, id := range u.groups {
			groups[i] = int(id)
		}
		if err := errors.Join(syscall.Setgroups(groups), syscall.Setgid(u.gid), syscall.Setuid(u.uid)); err != nil {
			return fmt.Errorf("--user %s: %w", u.name, err)
		}
	}
	return fmt.Errorf("%s: %w", d.program, syscall.Exec(d.program, d.args, d.env))
}

// private mounts memory that is never swapped on a directory, for this thread and what it becomes.
func private(dir string) error {
	if os.Geteuid() != 0 {
		return unix.EPERM
	}
	if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
		return err
	}
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_SLAVE, ""); err != nil {
		return err
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	return unix.Mount("claviger", dir, "ramfs", unix.MS_NOSUID|unix.MS_NODEV|unix.MS_NOEXEC, "mode=0500")
}

// supervise runs the program as a child and removes the keys after it.
func (d *delivery) supervise() (err error) {
	dir, err := memory()
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	if err := d.write(dir); err != nil {
		return err
	}
	cmd := &exec.Cmd{Path: d.program, Args: d.args, Env: d.env, Stdin: os.Stdin, Stdout: os.Stdout, Stderr: os.Stderr}
	cmd.SysProcAttr = &syscall.SysProcAttr{}
	if u := d.user; u != nil {
		cmd.SysProcAttr.Credential = &syscall.Credential{Uid: uint32(u.uid), Gid: uint32(u.gid), Groups: u.groups}
	}
	defer interrupt.Hold()()
	signals := make(chan os.Signal, 16)
	signal.Notify(signals)
	defer signal.Stop(signals)
	if err := cmd.Start(); err != nil {
		return err
	}
	ended := make(chan error, 1)
	defer cmd.Process.Release()
	go func() { ended <- waitForProgram(cmd.Process.Pid, os.Getpid() == 1) }()
	for {
		select {
		case sig := <-signals:
			if forwarded(sig) {
				_ = cmd.Process.Signal(sig) // it may have ended
			}
		case err := <-ended:
			return err
		}
	}
}

// forwarded leaves out signals that are about this process, and those that a terminal sends to the program, too.
func forwarded(sig os.Signal) bool {
	switch sig {
	case syscall.SIGCHLD, syscall.SIGURG, syscall.SIGPIPE:
		return false
	case syscall.SIGINT, syscall.SIGQUIT, syscall.SIGTSTP, syscall.SIGWINCH:
		group, err := unix.IoctlGetInt(0, unix.TIOCGPGRP)
		return err != nil || group != unix.Getpgrp()
	}
	return true
}

// waitForProgram returns the program's exit code as an error. The first process of a container inherits all orphans, so it reaps them too.
func waitForProgram(program int, reapOrphans bool) error {
	children := program
	if reapOrphans {
		children = -1
	}
	for {
		var status syscall.WaitStatus
		switch pid, err := syscall.Wait4(children, &status, 0, nil); {
		case err != nil && err != syscall.EINTR:
			return err
		case pid != program:
		case status.Signaled():
			return cli.Ended(128 + int(status.Signal()))
		case status.ExitStatus() != 0:
			return cli.Ended(status.ExitStatus())
		default:
			return nil
		}
	}
}

// memory makes a directory that is on no disk.
func memory() (string, error) {
	for _, parent := range []string{os.Getenv("XDG_RUNTIME_DIR"), "/dev/shm", "/run"} {
		var fs unix.Statfs_t
		if parent == "" || unix.Statfs(parent, &fs) != nil || (fs.Type != unix.TMPFS_MAGIC && fs.Type != unix.RAMFS_MAGIC) {
			continue
		}
		if dir, err := os.MkdirTemp(parent, "claviger-keys-"); err == nil {
			return filepath.Clean(dir), nil
		}
	}
	return "", errors.New("no writable in-memory directory for the keys: run as root, or with XDG_RUNTIME_DIR on a tmpfs")
}
