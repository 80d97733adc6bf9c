package persist

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/padded"
	"github.com/claviger/claviger/internal/threads"
)

// Files is the untrusted file layer: a single directory of named files. An implementation need not be safe for concurrent
// use, because a Map calls it from one goroutine at a time, unless a File is a [ConcurrentFile].
type Files interface {
	// Open opens an existing file for reading and writing. If there is none, the error matches fs.ErrNotExist.
	Open(name string) (File, error)
	// Create creates or truncates a file, and opens it for reading and writing.
	Create(name string) (File, error)
	// Rename atomically renames a file, and replaces any file that has the new name.
	Rename(from, to string) error
	// Sync makes creations and renames durable.
	Sync() error
	// Lock acquires the named lock without waiting, or returns ErrLocked. The lock is released when unlock is called or the
	// process exits.
	Lock(name string) (unlock func() error, err error)
}

// File is one open file. WriteAt and Truncate become durable with Sync.
type File interface {
	io.ReaderAt
	io.WriterAt
	io.Closer
	Truncate(size int64) error
	Sync() error
	Size() (int64, error)
}

// Dir returns the file layer for a host directory. It avoids what an enclave's library OS may not support: memory
// mapping, directory listing and links. All stores of a process share a small number of threads for blocking disk I/O.
func Dir(path string) Files { return dirFiles(path) }

type dirFiles string

// Directory returns the directory's path, for callers that need to list all the stores in it.
func (d dirFiles) Directory() string { return string(d) }

// osFile is a File whose blocking system calls run under the process-wide limit of package threads.
type osFile struct{ *os.File }

// ReadsAtAnyTime implements ConcurrentFile. pread does not use the file offset.
func (f osFile) ReadsAtAnyTime() bool { return true }

func (f osFile) ReadAt(b []byte, at int64) (int, error) {
	return threads.Hold(func() (int, error) { return f.File.ReadAt(b, at) })
}

func (f osFile) WriteAt(b []byte, at int64) (int, error) {
	return threads.Hold(func() (int, error) { return f.File.WriteAt(b, at) })
}

func (f osFile) Sync() error { return threads.HoldFor(func() error { return padded.SyncData(f.File) }) }

func (f osFile) Truncate(size int64) error {
	return threads.HoldFor(func() error { return f.File.Truncate(size) })
}

func (f osFile) Close() error { return threads.HoldFor(f.File.Close) }

func (f osFile) Size() (int64, error) {
	st, err := threads.Hold(f.Stat)
	if err != nil {
		return 0, err
	}
	if !st.Mode().IsRegular() {
		return 0, fmt.Errorf("%s is not a regular file", st.Name())
	}
	return st.Size(), nil
}

func (d dirFiles) path(name string) string { return filepath.Join(string(d), name) }

func (d dirFiles) Open(name string) (File, error) { return d.openWithFlags(name, os.O_RDWR) }

func (d dirFiles) Create(name string) (File, error) {
	return d.openWithFlags(name, os.O_RDWR|os.O_CREATE|os.O_TRUNC)
}

func (d dirFiles) openWithFlags(name string, flags int) (File, error) {
	f, err := threads.Hold(func() (*os.File, error) { return openRenamable(d.path(name), flags) })
	if err != nil {
		return nil, err
	}
	return osFile{f}, nil
}

func (d dirFiles) Rename(from, to string) error {
	return threads.HoldFor(func() error { return renameOpen(string(d), from, to) })
}

func (d dirFiles) Sync() error {
	return threads.HoldFor(func() error { return durable.SyncDir(string(d)) })
}

func (d dirFiles) Lock(name string) (func() error, error) {
	return threads.Hold(func() (func() error, error) { return d.lockExclusive(name) })
}

func (d dirFiles) lockExclusive(name string) (func() error, error) {
	f, err := os.OpenFile(d.path(name), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	const notShared = false
	return lockFile(f, notShared)
}

// openOrNil opens a file, or returns nil when there is none.
func openOrNil(files Files, name string) (File, error) {
	f, err := files.Open(name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return f, err
}
