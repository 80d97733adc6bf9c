package manageapi

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/claviger/claviger/internal/durable"
)

// Folder has a node's files, or copies of them. Names have slashes, and must be checked by the caller. No method follows a link.
type Folder string

// Path returns where a file is or will be.
func (f Folder) Path(name string) (string, error) {
	path := string(f)
	for part := range strings.SplitSeq(name, "/") {
		path = filepath.Join(path, part)
		if at, err := os.Lstat(path); err == nil && !at.IsDir() && !at.Mode().IsRegular() {
			return "", fmt.Errorf("%s is a link or a special file, which is not allowed here", path)
		}
	}
	return path, nil
}

// Has reports whether a name exists. A name that cannot be examined counts as there.
func (f Folder) Has(name string) bool {
	_, err := os.Lstat(filepath.Join(string(f), name))
	return !errors.Is(err, fs.ErrNotExist)
}

// Open opens a file for reading. A link that appears after the check cannot lead out of the folder.
//
// EGo answers EBADF to every openat that is relative to an open directory, so there the file is opened by its path. That loses no
// protection: an enclave's host resolves every path, and can answer with any file.
func (f Folder) Open(name string) (*os.File, error) {
	path, err := f.Path(name)
	if err != nil {
		return nil, err
	}
	file, err := os.OpenInRoot(string(f), name)
	if errors.Is(err, syscall.EBADF) && filepath.IsLocal(name) {
		return os.Open(path)
	}
	return file, err
}

// Read returns the first MaxMessage bytes of a file.
func (f Folder) Read(name string) ([]byte, error) {
	file, err := f.Open(name)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	return io.ReadAll(io.LimitReader(file, MaxMessage))
}

// Write replaces a file as a whole, or not at all.
func (f Folder) Write(name string, content io.Reader) error {
	path, err := f.Path(name)
	if err != nil {
		return err
	}
	if err := durable.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	draft, err := durable.Begin(path, 0o600)
	if err != nil {
		return err
	}
	defer draft.Drop()
	if _, err := io.Copy(draft, content); err != nil {
		return err
	}
	return draft.Replace()
}

// Remove removes a file, if it is there.
func (f Folder) Remove(name string) error { return durable.Remove(filepath.Join(string(f), name)) }

// List returns the files that are Readable.
func (f Folder) List() (list []Entry, err error) {
	err = fs.WalkDir(os.DirFS(string(f)), ".", func(name string, e fs.DirEntry, err error) error {
		if err == nil && e.IsDir() && name != "." && name != DataDir && !strings.HasPrefix(name, DataDir+"/") {
			return fs.SkipDir
		}
		if name != "." && errors.Is(err, fs.ErrNotExist) { // a serving node trims and prunes meanwhile
			return nil
		}
		if err != nil || !Readable.MatchString(name) {
			return err
		}
		info, err := e.Info()
		if err == nil {
			list = append(list, Entry{Name: name, Size: info.Size(), Modified: info.ModTime()})
		} else if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		return err
	})
	return list, err
}
