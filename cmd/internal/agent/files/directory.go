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
)

// The entries of the directory. The agent touches no others.
const (
	secretsDir = "secrets"
	tlsLink    = "tls"
	ownDir     = ".claviger" // has the targets of tlsLink, and files that are not complete; it marks the other two as the agent's
)

// directory is the place of the files. One goroutine may change the secrets while another changes the certificate.
type directory struct {
	root              *os.Root
	lock              *os.File
	group             int // or -1
	fileMode, dirMode fs.FileMode
	generation        int // of the certificate
}

// openDirectory takes a directory in memory for this agent alone. It removes the files of an agent that was killed.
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
		d.fileMode, d.dirMode = 0o440, 0o750
	}
	if err := d.take(); err != nil {
		d.lock.Close() // it may be nil
		return nil, errors.Join(err, root.Close())
	}
	return d, nil
}

func makeInMemory(name string) error {
	var stat unix.Statfs_t
	err := unix.Statfs(name, &stat)
	if parent := filepath.Dir(filepath.Clean(name)); errors.Is(err, fs.ErrNotExist) && parent != name {
		if err := makeInMemory(parent); err != nil {
			return err
		}
		if err := os.Mkdir(name, 0o755); err != nil {
			return err
		}
		return os.Chmod(name, 0o755) // against the umask; the entries have their own modes
	}
	if err != nil {
		return &fs.PathError{Op: "statfs", Path: name, Err: err}
	}
	if err := inMemory(name, &stat); err != nil {
		return err
	}
	return checkPath(name)
}

// checkPath refuses a path that another user can lead elsewhere. Programs would then read that user's secrets and CAs.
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
	if (stat.Uid != 0 && int(stat.Uid) != os.Geteuid()) || (!isLink && stat.Mode&0o022 != 0 && stat.Mode&unix.S_ISVTX == 0) {
		return othersCanChange(name, &stat)
	}
	if isLink {
		if err := checkTarget(name); err != nil {
			return err
		}
	}
	if name == "/" {
		return nil
	}
	return checkPath(filepath.Dir(name))
}

// checkTarget checks each step to a link's target. A step can be another user's link, which leads to a safe place only for now.
func checkTarget(link string) error {
	target, err := os.Readlink(link)
	if err != nil {
		return err
	}
	at := filepath.Dir(link)
	if filepath.IsAbs(target) {
		at = "/"
	}
	for step := range strings.SplitSeq(target, "/") {
		if at, err = filepath.EvalSymlinks(at); err != nil { // so that ".." means what it means to the kernel
			return err
		}
		at = filepath.Join(at, step)
		if _, err := os.Stat(at); err != nil { // also for a loop of links
			return err
		}
		if err := checkPath(at); err != nil {
			return err
		}
	}
	return nil
}

func othersCanChange(name string, stat *unix.Stat_t) error {
	return fmt.Errorf("other users can change %s (owner %d, mode %o): choose a directory that only the agent's user can write", name, stat.Uid, stat.Mode&0o7777)
}

func inMemory(name string, stat *unix.Statfs_t) error {
	if kind := uint32(stat.Type); kind != unix.TMPFS_MAGIC && kind != unix.RAMFS_MAGIC {
		return fmt.Errorf("%s is not in memory, and the host can read disks: choose a directory on a tmpfs, such as /run/claviger-agent/files", name)
	}
	return nil
}

// take checks the open directory, because its path may lead elsewhere by now.
func (d *directory) take() error {
	name := d.root.Name()
	top, err := d.root.Open(".")
	if err != nil {
		return err
	}
	defer top.Close()
	var system unix.Statfs_t
	var stat unix.Stat_t
	if err := errors.Join(unix.Fstatfs(int(top.Fd()), &system), unix.Fstat(int(top.Fd()), &stat), inMemory(name, &system)); err != nil {
		return err
	}
	if int(stat.Uid) != os.Geteuid() || stat.Mode&0o022 != 0 {
		return othersCanChange(name, &stat)
	}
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
	// Only the agent's user can open this file. Any reader could lock a directory, and keep the agent from starting.
	if d.lock, err = d.root.OpenFile(ownDir+"/lock", os.O_RDWR|os.O_CREATE, 0o600); err != nil {
		return err
	}
	if err := unix.Flock(int(d.lock.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		return fmt.Errorf("another agent uses %s: %w", name, err)
	}
	return d.empty()
}

// empty removes all secrets and keys.
func (d *directory) empty() error {
	return errors.Join(d.setTLS(nil), d.root.RemoveAll(secretsDir), d.root.RemoveAll(ownDir+"/secret"))
}

func (d *directory) close() error { return errors.Join(d.empty(), d.lock.Close(), d.root.Close()) }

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
	if d.group >= 0 { // the unit for systemd forbids chown, unless it is changed for a group
		if err := d.root.Chown(name, -1, d.group); err != nil {
			return err
		}
	}
	return d.root.Chmod(name, d.dirMode)
}

// write makes a file, or writes over it in place. No reader may have it open.
func (d *directory) write(name string, content []byte) error {
	_ = d.root.Chmod(name, 0o600) // if the file exists, OpenFile reports the failure
	f, err := d.root.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o400)
	if err != nil {
		return err
	}
	if _, err = f.Write(content); err == nil && d.group >= 0 {
		err = f.Chown(-1, d.group)
	}
	if err == nil {
		err = f.Chmod(d.fileMode)
	}
	return errors.Join(err, f.Close())
}

func (d *directory) putSecret(name string, value []byte) error {
	name = path.Join(secretsDir, name)
	if err := errors.Join(d.mkdir(path.Dir(name)), d.write(ownDir+"/secret", value)); err != nil {
		return err
	}
	return d.root.Rename(ownDir+"/secret", name)
}

// removeSecret also removes the folders that become empty, because a secret may need the name of one.
func (d *directory) removeSecret(name string) error {
	for ; name != "."; name = path.Dir(name) {
		if err := d.root.Remove(path.Join(secretsDir, name)); errors.Is(err, syscall.ENOTEMPTY) {
			break
		} else if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}

// inTheWay reports whether a secret's path needs a file where a folder is, or a folder where a file is.
func (d *directory) inTheWay(name string) bool {
	info, err := d.root.Lstat(path.Join(secretsDir, name))
	return errors.Is(err, syscall.ENOTDIR) || (err == nil && info.IsDir())
}

// setTLS replaces all files below tlsLink in one step. Nil removes all. Two folders take turns, so the files before stay until the next
// change, for a reader that has followed the link already.
//
// A watch of inotify follows the link once, and then sticks to that folder or file. So both folders keep their files, and all are touched.
func (d *directory) setTLS(files map[string][]byte) error {
	const all = ownDir + "/tls"
	if files == nil {
		return errors.Join(d.root.RemoveAll(tlsLink), d.root.RemoveAll(all))
	}
	before := fmt.Sprint(all, "/", d.generation%2)
	d.generation++
	next := fmt.Sprint(all, "/", d.generation%2)
	if err := d.mkdir(next); err != nil {
		return err
	}
	for name, content := range files {
		if err := d.write(next+"/"+name, content); err != nil {
			return err
		}
	}
	if err := d.root.Symlink(next, all+"/link"); err != nil {
		return err
	}
	err := d.root.Rename(all+"/link", tlsLink)
	for name := range files {
		err = errors.Join(err, d.touch(before+"/"+name), d.touch(next+"/"+name))
	}
	return err
}

// touch sets only the time of modification, which inotify reports as a write. The file may be missing.
func (d *directory) touch(name string) error {
	if err := d.root.Chtimes(name, time.Time{}, time.Now()); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}
