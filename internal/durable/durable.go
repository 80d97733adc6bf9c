// Package durable keeps files that survive a loss of power. When a function returns without an error, its work is on the disk.
//
//	err := durable.Replace("policy.json", text, 0o644) // readers see the old file or the new one, and never a part
//	err := durable.Create("operator.key", seed, 0o600) // fs.ErrExist if the file exists
//
// [Begin] is for a file that is written in steps, or whose disk should fail before other work begins.
//
// All of this works inside an EGo enclave, which cannot make symbolic links, change modes or use paths relative to an open directory.
package durable

import (
	"bytes"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"syscall"
)

// A Draft is a file that has no name yet. It lies in the directory where it will have one.
type Draft struct {
	*os.File
	name string
}

var draftName = regexp.MustCompile(`^\.tmp-[A-Z2-7]{26,}$`)

// IsDraft reports whether a file name is that of a draft. One that is old was left by a process that died.
func IsDraft(name string) bool { return draftName.MatchString(name) }

// ErrDash refuses to make a file or directory that is called "-". People who write that mean standard output.
var ErrDash = errors.New("standard output (-) is not supported here: give a file or directory")

// Begin makes a draft for a file with a name and a mode. The mode is not subject to the umask. Drop must be called in any case.
func Begin(name string, mode fs.FileMode) (*Draft, error) {
	if name == "-" {
		return nil, ErrDash
	}
	sweep(filepath.Dir(name))
	f, err := os.OpenFile(filepath.Join(filepath.Dir(name), ".tmp-"+rand.Text()), os.O_WRONLY|os.O_CREATE|os.O_EXCL, mode)
	if err != nil {
		return nil, err
	}
	d := &Draft{f, name}
	info, err := f.Stat()
	if err == nil && mode&^info.Mode().Perm() != 0 {
		err = f.Chmod(mode)
	}
	if err != nil && !errors.Is(err, errors.ErrUnsupported) {
		d.Drop()
		return nil, err
	}
	return d, nil
}

// Drop removes the draft, but not the file that it has become.
func (d *Draft) Drop() {
	_ = d.Close()
	_ = os.Remove(d.Name())
}

// Replace makes the draft the file, in place of an old one. A symbolic link of that name is replaced itself.
func (d *Draft) Replace() error { return d.finish(os.Rename) }

// Create makes the draft the file if there is none. Otherwise the error is fs.ErrExist.
func (d *Draft) Create() error { return d.finish(link) }

func (d *Draft) finish(move func(from, to string) error) error {
	defer d.Drop()
	if err := errors.Join(d.Sync(), d.Close()); err != nil {
		return err
	}
	if err := move(d.Name(), d.name); err != nil {
		return explainMount(err, d.name)
	}
	d.Drop() // a link leaves the old name, and a loss of power must not bring it back: many of these files are secret
	return SyncDir(filepath.Dir(d.name))
}

// explainMount says what EBUSY means for a rename.
func explainMount(err error, name string) error {
	if errors.Is(err, syscall.EBUSY) {
		return fmt.Errorf("%s is a mount point, so it cannot be replaced: mount the directory above it: %w", name, err)
	}
	return err
}

// link gives a file a name that must be new, and may leave the old one.
func link(from, to string) error {
	if err := os.Link(from, to); err == nil || errors.Is(err, fs.ErrExist) {
		return err
	}
	return claim(from, to)
}

// claim is link for file systems without hard links, such as those of memory sticks. An empty file takes the name first.
func claim(from, to string) error {
	f, err := os.OpenFile(to, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	if err := errors.Join(f.Close(), os.Rename(from, to)); err != nil {
		return errors.Join(err, os.Remove(to))
	}
	return nil
}

// Replace writes a file as a whole, in place of an old one.
func Replace(name string, data []byte, mode fs.FileMode) error {
	return write(name, data, mode, (*Draft).Replace)
}

// Create writes a file that must not exist yet. Otherwise the error is fs.ErrExist.
func Create(name string, data []byte, mode fs.FileMode) error {
	return write(name, data, mode, (*Draft).Create)
}

func write(name string, data []byte, mode fs.FileMode, finish func(*Draft) error) error {
	d, err := Begin(name, mode)
	if err != nil {
		return err
	}
	defer d.Drop()
	if _, err := d.Write(data); err != nil {
		return err
	}
	return finish(d)
}

// Mkdir makes a directory that must not exist yet. Otherwise the error is fs.ErrExist.
func Mkdir(dir string, mode fs.FileMode) error {
	if err := os.Mkdir(dir, mode); err != nil {
		return err
	}
	return SyncDir(filepath.Dir(dir))
}

// Read reads a file of at most so many bytes.
func Read(name string, most int64) ([]byte, error) {
	raw, err := ReadStart(name, most+1)
	if err == nil && int64(len(raw)) > most {
		return nil, fmt.Errorf("%s: more than %d bytes", name, most)
	}
	return raw, err
}

// ReadStart reads the first n bytes of a file, or all if it has less.
func ReadStart(name string, n int64) ([]byte, error) {
	f, err := os.Open(name)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	var raw bytes.Buffer
	if info, err := f.Stat(); err == nil && info.Mode().IsRegular() { // a buffer that grows takes twice the size
		raw.Grow(int(max(0, min(n, info.Size()))) + bytes.MinRead)
	}
	_, err = raw.ReadFrom(io.LimitReader(f, n))
	return raw.Bytes(), err
}

// MkdirAll makes a directory, with those above it that are missing.
func MkdirAll(dir string, mode fs.FileMode) error {
	var grown []string // directories that get a new entry
	for at := filepath.Clean(dir); filepath.Dir(at) != at; at = filepath.Dir(at) {
		if _, err := os.Stat(at); !errors.Is(err, fs.ErrNotExist) {
			break
		}
		if at == "-" {
			return ErrDash
		}
		grown = append(grown, filepath.Dir(at))
	}
	if err := os.MkdirAll(dir, mode); err != nil {
		return err
	}
	return syncAll(grown...)
}

// Rename moves a file or a directory.
func Rename(from, to string) error {
	if err := os.Rename(from, to); err != nil {
		return explainMount(err, from)
	}
	return syncAll(filepath.Dir(to), filepath.Dir(from)) // in this order it has two names for a moment, and never none
}

// Remove removes a file or an empty directory. It is no error if there is none.
func Remove(name string) error {
	if err := os.Remove(name); errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	return SyncDir(filepath.Dir(name))
}

func syncAll(dirs ...string) error {
	for i, dir := range dirs {
		if i > 0 && dir == dirs[i-1] {
			continue
		}
		if err := SyncDir(dir); err != nil {
			return err
		}
	}
	return nil
}

// SyncDir makes the names in a directory durable: files that were made, renamed or removed there.
//
// Some systems cannot do it: an enclave's runtime may refuse to open directories, some file systems refuse to sync them, Windows has no such call, and a
// directory may be closed to readers. That is no error. A loss of power can then undo the last changes of names, but not harm a file.
func SyncDir(dir string) error {
	if runtime.GOOS == "windows" {
		return nil
	}
	d, err := os.Open(dir)
	if errors.Is(err, fs.ErrPermission) {
		return nil
	}
	if err != nil {
		return unlessUnable(err)
	}
	defer d.Close()
	return unlessUnable(d.Sync())
}

func unlessUnable(err error) error {
	for _, unable := range []error{syscall.EINVAL, syscall.EBADF, syscall.EISDIR, errors.ErrUnsupported} {
		if errors.Is(err, unable) {
			return nil
		}
	}
	return err
}
