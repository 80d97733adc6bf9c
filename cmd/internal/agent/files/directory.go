//go:build linux

package files

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/claviger/claviger/internal/durable"
)

// The entries of the directory. The agent does not touch any others.
const (
	secretsDir = "secrets"
	tlsLink    = "tls"
	// ownDir contains the targets of tlsLink, and files that are still being written. Its presence shows that an agent created
	// the other two entries.
	ownDir = ".claviger"
)

// directory is the directory that --files names. One goroutine may change the secrets while another changes the certificate.
type directory struct {
	root              *os.Root
	lock              *os.File
	group             int // the group ID for all entries, or -1 for none
	fileMode, dirMode fs.FileMode
	generation        int // counts the certificates that were written
}

// openDirectory creates or opens a directory on an in-memory file system, and locks it for this agent. It removes the files
// that a killed agent has left behind.
func openDirectory(name string, group int) (*directory, error) {
	if err := makeInMemory(name); err != nil {
		return nil, err
	}
	root, err := os.OpenRoot(name)
	if err != nil {
		return nil, err
	}
	d := &directory{root: root, group: group, fileMode: 0o400, dirMode: 0o700}
	if group >= 0 {
		d.fileMode = 0o440
		d.dirMode = 0o750
	}
	if err := d.claim(); err != nil {
		durable.UnlockAndClose(d.lock) // safe if lock is nil
		return nil, errors.Join(err, root.Close())
	}
	return d, nil
}

// makeInMemory creates a directory and its parents if they are missing. It refuses a path that is not on an in-memory file
// system, or that other users can change.
func makeInMemory(name string) error {
	var stat unix.Statfs_t
	err := unix.Statfs(name, &stat)
	parent := filepath.Dir(filepath.Clean(name))
	if errors.Is(err, fs.ErrNotExist) && parent != name {
		if err := makeInMemory(parent); err != nil {
			return err
		}
		if err := os.Mkdir(name, 0o755); err != nil {
			return err
		}
		return os.Chmod(name, 0o755) // overrides the umask; the entries have stricter modes of their own
	}
	if err != nil {
		return &fs.PathError{Op: "statfs", Path: name, Err: err}
	}
	if err := checkInMemory(name, &stat); err != nil {
		return err
	}
	return checkPath(name)
}

// checkPath refuses a path that another user could redirect. Programs would then read that user's secrets and CAs.
func checkPath(name string) error {
	name, err := filepath.Abs(name)
	if err != nil {
		return err
	}
	var stat unix.Stat_t
	if err := unix.Lstat(name, &stat); err != nil {
		return &fs.PathError{Op: "lstat", Path: name, Err: err}
	}
	isLink := stat.Mode&unix.S_IFMT == unix.S_IFLNK
	ownedByOther := stat.Uid != 0 && int(stat.Uid) != os.Geteuid()
	isSticky := stat.Mode&unix.S_ISVTX != 0
	writableByOthers := !isLink && stat.Mode&0o022 != 0 && !isSticky
	if ownedByOther || writableByOthers {
		return writableByOthersError(name, &stat)
	}
	if isLink {
		if err := checkLinkTarget(name); err != nil {
			return err
		}
	}
	if name == "/" {
		return nil
	}
	return checkPath(filepath.Dir(name))
}

// checkLinkTarget checks each path element on the way to a link's target. An element can be another user's link, which points
// to a safe place now, but could be changed later.
func checkLinkTarget(link string) error {
	target, err := os.Readlink(link)
	if err != nil {
		return err
	}
	at := filepath.Dir(link)
	if filepath.IsAbs(target) {
		at = "/"
	}
	for step := range strings.SplitSeq(target, "/") {
		// Resolve links first, so that ".." has the same meaning as for the kernel.
		at, err = filepath.EvalSymlinks(at)
		if err != nil {
			return err
		}
		at = filepath.Join(at, step)
		if _, err := os.Stat(at); err != nil { // also fails for a loop of links
			return err
		}
		if err := checkPath(at); err != nil {
			return err
		}
	}
	return nil
}

func writableByOthersError(name string, stat *unix.Stat_t) error {
	return fmt.Errorf("other users can change %s (owner %d, mode %o): choose a directory that only the agent's user can write",
		name, stat.Uid, stat.Mode&0o7777)
}

func checkInMemory(name string, stat *unix.Statfs_t) error {
	if kind := uint32(stat.Type); kind != unix.TMPFS_MAGIC && kind != unix.RAMFS_MAGIC {
		return fmt.Errorf("%s is not in memory, and the host can read disks: choose a directory on a tmpfs, such as /run/claviger-agent/files", name)
	}
	return nil
}

// claim checks, locks and empties the directory. It repeats the checks on the open directory, because the path may have been
// redirected since makeInMemory checked it.
func (d *directory) claim() error {
	name := d.root.Name()
	top, err := d.root.Open(".")
	if err != nil {
		return err
	}
	defer top.Close()
	var fsStat unix.Statfs_t
	var stat unix.Stat_t
	statfsErr := unix.Fstatfs(int(top.Fd()), &fsStat)
	statErr := unix.Fstat(int(top.Fd()), &stat)
	if err := errors.Join(statfsErr, statErr, checkInMemory(name, &fsStat)); err != nil {
		return err
	}
	if int(stat.Uid) != os.Geteuid() || stat.Mode&0o022 != 0 {
		return writableByOthersError(name, &stat)
	}

	// Without ownDir, no agent has used this directory. Entries with the agent's names then belong to another program,
	// and must not be removed.
	if _, err := d.root.Lstat(ownDir); err != nil {
		for _, entry := range []string{secretsDir, tlsLink} {
			if _, err := d.root.Lstat(entry); err == nil {
				return fmt.Errorf("%s exists and was not created by an agent: choose another directory", filepath.Join(name, entry))
			}
		}
	}
	if err := d.mkdir(ownDir); err != nil {
		return err
	}

	// Lock a file that only the agent's user can open. If the lock were on the directory, any reader could take it, and so keep
	// the agent from starting.
	d.lock, err = d.root.OpenFile(ownDir+"/lock", os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	const notShared = false
	if err := durable.Lock(d.lock, notShared); err != nil {
		return fmt.Errorf("another agent uses %s: %w", name, err)
	}
	return d.removeAllFiles()
}

// removeAllFiles removes all secrets and keys.
func (d *directory) removeAllFiles() error {
	return errors.Join(d.setTLS(nil), d.root.RemoveAll(secretsDir), d.root.RemoveAll(ownDir+"/secret"))
}

func (d *directory) close() error {
	return errors.Join(d.removeAllFiles(), durable.UnlockAndClose(d.lock), d.root.Close())
}

// mkdir makes a directory and its parents, and sets their group and mode.
func (d *directory) mkdir(name string) error {
	if parent := path.Dir(name); parent != "." {
		if err := d.mkdir(parent); err != nil {
			return err
		}
	}
	if err := d.root.Mkdir(name, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	if d.group >= 0 { // the systemd unit forbids chown, unless the operator allows it in order to use a group
		if err := d.root.Chown(name, -1, d.group); err != nil {
			return err
		}
	}
	return d.root.Chmod(name, d.dirMode)
}

// writeFile creates a file, or overwrites it in place. That is not atomic, so no reader may have the file open.
func (d *directory) writeFile(name string, content []byte) error {
	_ = d.root.Chmod(name, 0o600) // make an existing file writable; if that fails, OpenFile reports it
	f, err := d.root.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o400)
	if err != nil {
		return err
	}
	err = d.setContentAndAccess(f, content)
	return errors.Join(err, f.Close())
}

// setContentAndAccess writes an open file, and then sets its group and mode.
func (d *directory) setContentAndAccess(f *os.File, content []byte) error {
	if _, err := f.Write(content); err != nil {
		return err
	}
	if d.group >= 0 {
		if err := f.Chown(-1, d.group); err != nil {
			return err
		}
	}
	return f.Chmod(d.fileMode)
}

// putSecret atomically creates or replaces a secret's file. It writes a temporary file in ownDir, and renames it.
func (d *directory) putSecret(name string, value []byte) error {
	name = path.Join(secretsDir, name)
	if err := errors.Join(d.mkdir(path.Dir(name)), d.writeFile(ownDir+"/secret", value)); err != nil {
		return err
	}
	return d.root.Rename(ownDir+"/secret", name)
}

// removeSecret removes a secret's file. It also removes the folders that become empty, because a new secret may need the name
// of such a folder.
func (d *directory) removeSecret(name string) error {
	for ; name != "."; name = path.Dir(name) {
		err := d.root.Remove(path.Join(secretsDir, name))
		if errors.Is(err, syscall.ENOTEMPTY) {
			break
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}

// hasPathConflict reports whether a secret's path is an existing folder, or leads through an existing file.
func (d *directory) hasPathConflict(name string) bool {
	info, err := d.root.Lstat(path.Join(secretsDir, name))
	return errors.Is(err, syscall.ENOTDIR) || (err == nil && info.IsDir())
}

// setTLS atomically replaces all files below tlsLink, or removes them if files is nil. The link alternates between two
// folders. The previous files therefore remain until the next change, for a reader that has already followed the link.
//
// An inotify watch resolves the link only once, and then stays on that folder or file. To keep such watches working,
// setTLS overwrites the files in place, which preserves their inodes, and touches the files of both folders at each change.
func (d *directory) setTLS(files map[string][]byte) error {
	const tlsDir = ownDir + "/tls"
	if files == nil {
		return errors.Join(d.root.RemoveAll(tlsLink), d.root.RemoveAll(tlsDir))
	}
	previous := fmt.Sprint(tlsDir, "/", d.generation%2)
	d.generation++
	next := fmt.Sprint(tlsDir, "/", d.generation%2)
	if err := d.mkdir(next); err != nil {
		return err
	}
	for name, content := range files {
		if err := d.writeFile(next+"/"+name, content); err != nil {
			return err
		}
	}
	if err := d.root.Symlink(next, tlsDir+"/link"); err != nil {
		return err
	}
	err := d.root.Rename(tlsDir+"/link", tlsLink)
	for name := range files {
		err = errors.Join(err, d.touch(previous+"/"+name), d.touch(next+"/"+name))
	}
	return err
}

// touch updates only a file's modification time, which inotify reports as a write. A missing file is not an error.
func (d *directory) touch(name string) error {
	if err := d.root.Chtimes(name, time.Time{}, time.Now()); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}
