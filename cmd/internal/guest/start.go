//go:build linux

package guest

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/claviger/claviger/cmd/internal/cli"
)

// keysDir is where a program finds its keys if root has started it. Each program has its own mount there.
const keysDir = "/run/claviger/keys"

// account is a user that a program runs as.
type account struct {
	uid, gid int
	groups   []uint32
	home     string
	name     string
}

// lookUpAccount resolves USER or USER:GROUP, where each is a name or a number. It returns nil for an empty text.
func lookUpAccount(text string) (*account, error) {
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
	id, err := strconv.ParseUint(group, 10, 31) // 31 bits, so that the ID fits an int everywhere
	if err != nil {
		return nil, cli.Usagef("--user: /etc/group has no group %q; write a name or a number", group)
	}
	a.gid = int(id)
	a.groups = nil // an explicit group also drops the user's supplementary groups
	return a, nil
}

// lookUpUser resolves a user's name or number. A number without an account gets the group with the same number. (Docker would
// give it root's group.)
func lookUpUser(name string) (*account, error) {
	u, err := user.Lookup(name)
	if err != nil {
		id, parseErr := strconv.ParseUint(name, 10, 31)
		if parseErr != nil {
			return nil, cli.Usagef("--user: %w; write a name from /etc/passwd or a number, as USER or USER:GROUP", err)
		}
		u, err = user.LookupId(name)
		if err != nil {
			return &account{uid: int(id), gid: int(id), home: "/", name: name}, nil
		}
	}

	a := &account{home: u.HomeDir, name: u.Username}
	a.uid, err = strconv.Atoi(u.Uid)
	if err != nil {
		return nil, err
	}
	a.gid, err = strconv.Atoi(u.Gid)
	if err != nil {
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

// start runs the program. If this process may mount file systems, it replaces itself with the program. The program then keeps the
// process ID and receives signals directly, and the kernel frees the keys when it exits. Otherwise this process stays as the parent,
// in order to remove the keys afterwards.
func (d *delivery) start() error {
	runtime.LockOSThread() // the new mount namespace applies only to this thread, until the exec
	err := mountPrivateRamfs(keysDir)
	// If this process may not mount, or cannot create the mount point, fall back to a temporary directory.
	if errors.Is(err, unix.EPERM) || errors.Is(err, unix.EACCES) || errors.Is(err, unix.EROFS) {
		return d.runAsChild() // on this thread, which may already be in its own mount namespace
	}
	if err != nil {
		return fmt.Errorf("cannot mount an in-memory directory for the keys: %w", err)
	}
	if err := d.writeFiles(keysDir); err != nil {
		return err
	}
	// Make the mount read-only, now that the files are written.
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
	err = syscall.Exec(d.program, d.args, d.env) // returns only on failure
	return fmt.Errorf("%s: %w", d.program, err)
}

// mountPrivateRamfs mounts a ramfs, which is never swapped, on dir. The mount is in a new namespace, so only this thread and the
// program that it executes can see it.
func mountPrivateRamfs(dir string) error {
	if os.Geteuid() != 0 {
		return unix.EPERM
	}
	if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
		return err
	}
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_SLAVE, ""); err != nil { // keep the new mount from propagating to other namespaces
		return err
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	return unix.Mount("claviger", dir, "ramfs", unix.MS_NOSUID|unix.MS_NODEV|unix.MS_NOEXEC, "mode=0500")
}

// runAsChild runs the program as a child process, forwards signals to it, and removes the keys when it has exited.
func (d *delivery) runAsChild() (err error) {
	dir, err := makeMemoryDir()
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	if err := d.writeFiles(dir); err != nil {
		return err
	}
	return d.runUntilParentEnds()
}

func (d *delivery) command() *exec.Cmd {
	cmd := &exec.Cmd{Path: d.program, Args: d.args, Env: d.env, Stdin: os.Stdin, Stdout: os.Stdout, Stderr: os.Stderr}
	cmd.SysProcAttr = &syscall.SysProcAttr{}
	if u := d.user; u != nil {
		cmd.SysProcAttr.Credential = &syscall.Credential{Uid: uint32(u.uid), Gid: uint32(u.gid), Groups: u.groups}
	}
	return cmd
}

// makeMemoryDir creates a temporary directory on an in-memory file system.
func makeMemoryDir() (string, error) {
	for _, parent := range []string{os.Getenv("XDG_RUNTIME_DIR"), "/dev/shm", "/run"} {
		if parent == "" || !isInMemory(parent) {
			continue
		}
		if dir, err := os.MkdirTemp(parent, "claviger-keys-"); err == nil {
			return filepath.Clean(dir), nil
		}
	}
	return "", errors.New("no writable in-memory directory for the keys: run as root, or with XDG_RUNTIME_DIR on a tmpfs")
}

// isInMemory reports whether a directory exists on a tmpfs or a ramfs.
func isInMemory(dir string) bool {
	var fs unix.Statfs_t
	if err := unix.Statfs(dir, &fs); err != nil {
		return false
	}
	return fs.Type == unix.TMPFS_MAGIC || fs.Type == unix.RAMFS_MAGIC
}
