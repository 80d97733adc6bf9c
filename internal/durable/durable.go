// Package durable writes files that survive a power loss. When a function returns nil, its changes are on the disk.
//
//	err := durable.Replace("policy.json", text, 0o644) // readers see the old file or the new one, never a partial file
//	err := durable.Create("operator.key", seed, 0o600) // fs.ErrExist if the file exists
//
// Use [Begin] to write a file in several steps, or to find out that it cannot be created before other work begins.
//
// The package works inside an EGo enclave, which cannot create symbolic links, change modes or use paths relative to an
// open directory.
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
	"runtime"
	"syscall"

	"github.com/claviger/claviger/internal/lazyregexp"
)

// A Draft is a temporary file in the directory of its destination. Replace or Create gives it its final name.
type Draft struct {
	*os.File
	name string // the final name
}

var draftName = lazyregexp.New(`^\.tmp-[A-Z2-7]{26,}$`)

// IsDraft reports whether name is the file name of a draft. If such a file is old, a process that died has left it behind.
func IsDraft(name string) bool { return draftName.MatchString(name) }

// ErrDash is returned for a file or directory named "-", because a user who writes that means standard output.
var ErrDash = errors.New("standard output (-) is not supported here: give a file or directory")

// Begin creates a draft for the file with the given name and mode. The mode is not subject to the umask. The caller must
// always call Drop.
func Begin(name string, mode fs.FileMode) (*Draft, error) {
	if name == "-" {
		return nil, ErrDash
	}
	removeAbandonedDrafts(filepath.Dir(name))
	f, err := os.OpenFile(filepath.Join(filepath.Dir(name), ".tmp-"+rand.Text()), os.O_WRONLY|os.O_CREATE|os.O_EXCL, mode)
	if err != nil {
		return nil, err
	}
	d := &Draft{File: f, name: name}
	if err := undoUmask(f, mode); err != nil && !errors.Is(err, errors.ErrUnsupported) {
		d.Drop()
		return nil, err
	}
	return d, nil
}

// undoUmask sets the mode of a new file if the umask has removed any of its bits.
func undoUmask(f *os.File, mode fs.FileMode) error {
	info, err := f.Stat()
	if err != nil {
		return err
	}
	missingBits := mode &^ info.Mode().Perm()
	if missingBits == 0 {
		return nil
	}
	return f.Chmod(mode)
}

// Drop closes and removes the temporary file. After Replace or Create, it does not affect the final file.
func (d *Draft) Drop() {
	_ = d.Close()
	_ = os.Remove(d.Name())
}

// Replace gives the draft its final name, replacing any existing file. It replaces a symbolic link instead of following it.
func (d *Draft) Replace() error { return d.finish(os.Rename) }

// Create gives the draft its final name. It returns fs.ErrExist if a file of that name exists.
func (d *Draft) Create() error { return d.finish(linkExclusive) }

func (d *Draft) finish(move func(from, to string) error) error {
	defer d.Drop()
	if err := errors.Join(d.Sync(), d.Close()); err != nil {
		return err
	}
	if err := move(d.Name(), d.name); err != nil {
		return explainMount(err, d.name)
	}
	// A hard link leaves the temporary name in place. Remove it before the sync, so that a power loss cannot bring it
	// back: many of these files are secret.
	d.Drop()
	return SyncDir(filepath.Dir(d.name))
}

// explainMount adds an explanation to the EBUSY error of a rename. It returns other errors unchanged.
func explainMount(err error, name string) error {
	if errors.Is(err, syscall.EBUSY) {
		return fmt.Errorf("%s is a mount point, so it cannot be replaced: mount the directory above it: %w", name, err)
	}
	return err
}

// linkExclusive gives a file a new name, which must not exist yet. The old name may remain.
func linkExclusive(from, to string) error {
	if err := os.Link(from, to); err == nil || errors.Is(err, fs.ErrExist) {
		return err
	}
	return renameExclusive(from, to)
}

// renameExclusive is the fallback of linkExclusive for file systems without hard links, such as those of USB sticks. It
// reserves the new name with an empty file, and then replaces that file.
func renameExclusive(from, to string) error {
	f, err := os.OpenFile(to, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	if err := errors.Join(f.Close(), os.Rename(from, to)); err != nil {
		return errors.Join(err, os.Remove(to))
	}
	return nil
}

// Replace writes a file atomically, replacing any existing file.
func Replace(name string, data []byte, mode fs.FileMode) error {
	return writeWhole(name, data, mode, (*Draft).Replace)
}

// Create writes a new file. It returns fs.ErrExist if the file exists.
func Create(name string, data []byte, mode fs.FileMode) error {
	return writeWhole(name, data, mode, (*Draft).Create)
}

func writeWhole(name string, data []byte, mode fs.FileMode, finish func(*Draft) error) error {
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

// Mkdir creates a new directory. It returns fs.ErrExist if the directory exists.
func Mkdir(dir string, mode fs.FileMode) error {
	if err := os.Mkdir(dir, mode); err != nil {
		return err
	}
	return SyncDir(filepath.Dir(dir))
}

// Read reads a whole file. It returns an error if the file has more than limit bytes.
func Read(name string, limit int64) ([]byte, error) {
	raw, err := ReadStart(name, limit+1)
	if err == nil && int64(len(raw)) > limit {
		return nil, fmt.Errorf("%s: more than %d bytes", name, limit)
	}
	return raw, err
}

// ReadStart reads the first n bytes of a file, or the whole file if it is shorter.
func ReadStart(name string, n int64) ([]byte, error) {
	f, err := os.Open(name)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	var raw bytes.Buffer
	// Allocate the buffer once, because growing it step by step would use twice the memory.
	if info, err := f.Stat(); err == nil && info.Mode().IsRegular() {
		// ReadFrom grows the buffer unless MinRead bytes are free, even for the read that finds the end of the file.
		raw.Grow(int(max(0, min(n, info.Size()))) + bytes.MinRead)
	}
	_, err = raw.ReadFrom(io.LimitReader(f, n))
	return raw.Bytes(), err
}

// MkdirAll creates a directory and any missing parents.
func MkdirAll(dir string, mode fs.FileMode) error {
	var parents []string // directories that get a new entry
	// Walk up from dir to the first directory that exists, or to the root.
	for at := filepath.Clean(dir); filepath.Dir(at) != at; at = filepath.Dir(at) {
		if _, err := os.Stat(at); !errors.Is(err, fs.ErrNotExist) {
			break
		}
		if at == "-" {
			return ErrDash
		}
		parents = append(parents, filepath.Dir(at))
	}
	if err := os.MkdirAll(dir, mode); err != nil {
		return err
	}
	return syncAll(parents...)
}

// Rename moves a file or a directory.
func Rename(from, to string) error {
	if err := os.Rename(from, to); err != nil {
		return explainMount(err, from)
	}
	// Sync the destination first. A power loss can then leave the file with two names, but never with none.
	return syncAll(filepath.Dir(to), filepath.Dir(from))
}

// Remove removes a file or an empty directory. It returns nil if the name does not exist.
func Remove(name string) error {
	err := os.Remove(name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	return SyncDir(filepath.Dir(name))
}

// syncAll syncs the directories in order. It skips a directory that is the same as the one before it.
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

// SyncDir makes the creation, renaming and removal of files in a directory durable.
//
// It returns nil where that is impossible: an enclave's runtime may refuse to open directories, some file systems refuse to
// sync them, Windows has no such call, and a directory may be unreadable. A power loss can then undo the latest changes to
// the directory, but cannot damage a file.
func SyncDir(dir string) error {
	if runtime.GOOS == "windows" {
		return nil
	}
	d, err := os.Open(dir)
	if errors.Is(err, fs.ErrPermission) {
		return nil
	}
	if err != nil {
		return ignoreUnsupported(err)
	}
	defer d.Close()
	return ignoreUnsupported(d.Sync())
}

// ignoreUnsupported returns nil if err means that the system cannot open or sync a directory. Otherwise it returns err.
func ignoreUnsupported(err error) error {
	for _, unsupported := range []error{syscall.EINVAL, syscall.EBADF, syscall.EISDIR, errors.ErrUnsupported} {
		if errors.Is(err, unsupported) {
			return nil
		}
	}
	return err
}
