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
	"github.com/claviger/claviger/internal/padded"
)

// Folder is a directory with a node's files, or with copies of them. File names are slash-separated, and the caller must
// validate them. The methods refuse to read or write through a symbolic link.
type Folder string

// Path returns the path of a file, which need not exist. It fails if any part of the name is a link or a special file.
func (f Folder) Path(name string) (string, error) {
	path := string(f)
	for part := range strings.SplitSeq(name, "/") {
		path = filepath.Join(path, part)
		if info, err := os.Lstat(path); err == nil && !info.IsDir() && !info.Mode().IsRegular() {
			return "", fmt.Errorf("%s is a link or a special file, which is not allowed here", path)
		}
	}
	return path, nil
}

// Has reports whether a file exists. If that cannot be determined, it reports true.
func (f Folder) Has(name string) bool {
	_, err := os.Lstat(filepath.Join(string(f), name))
	return !errors.Is(err, fs.ErrNotExist)
}

// Open opens a file for reading. A link that is created after the check in Path cannot lead out of the folder.
//
// Under EGo, every openat relative to an open directory fails with EBADF, so Open falls back to the file's path. That
// loses no protection, because an enclave's host resolves every path and can return any file.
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

// Write replaces a file atomically.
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
		isOtherDir := err == nil && e.IsDir() && !mayContainReadable(name)
		if isOtherDir {
			return fs.SkipDir
		}
		if name != "." && errors.Is(err, fs.ErrNotExist) { // a serving node may delete old files during the walk
			return nil
		}
		if err != nil {
			return err
		}
		if !Readable.MatchString(name) {
			return nil
		}
		info, err := e.Info()
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		if err != nil {
			return err
		}
		list = append(list, Entry{Name: name, Size: f.contentLength(name, info.Size()), Modified: info.ModTime()})
		return nil
	})
	return list, err
}

// contentLength returns a file's size, without the padding of an archive segment. Clients of all releases compare sizes to see
// whether their copy is current, and a padded segment gains records without growing.
func (f Folder) contentLength(name string, size int64) int64 {
	if !strings.HasSuffix(name, ".records") {
		return size
	}
	file, err := f.Open(name)
	if err != nil {
		return size // a download reports the error
	}
	defer file.Close()
	// A running node may have extended the segment since its size was taken. That size would then end inside a record.
	const attempts = 8
	for range attempts {
		length := padded.Length(file, size)
		info, err := file.Stat()
		if length < size || err != nil || info.Size() == size {
			return length
		}
		size = info.Size()
	}
	return size
}

// mayContainReadable reports whether a directory is the folder itself, or is in the data directory.
func mayContainReadable(dir string) bool {
	return dir == "." || dir == DataDir || strings.HasPrefix(dir, DataDir+"/")
}
