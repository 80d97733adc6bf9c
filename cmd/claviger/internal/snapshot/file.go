package snapshot

import (
	"bufio"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/kds/api"
)

// zipMagic begins every snapshot.
const zipMagic = "PK\x03\x04"

const (
	scratchPattern = ".restore-*"
	copyName       = "snapshot.zip"
)

// File is a private, temporary copy of a snapshot. A copy is needed because the input may be a pipe, or a file that its
// storage provider changes after it was hashed.
type File struct {
	Name     string // as the user has given it
	SHA256   api.ID
	Position Position // set by Unpack

	scratch  string   // a temporary folder
	content  *os.File // the copy in scratch, which stays locked while it is in use
	size     int64
	unpacked bool
}

// Read copies a snapshot into a temporary folder below parent. The caller must close the result.
func Read(s *cli.Streams, name, parent string) (*File, error) {
	input, _, err := s.Open(name, MaxSize)
	if err != nil {
		return nil, err
	}
	defer input.Close()
	buffered := bufio.NewReader(input)
	start, err := buffered.Peek(len(zipMagic))
	if err != nil && !errors.Is(err, io.EOF) {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	if len(start) == 0 {
		return nil, fmt.Errorf("%s is empty. If it is a pipe, check the command that writes to it", name)
	}
	if string(start) != zipMagic {
		return nil, fmt.Errorf("%s is not a snapshot. If you have encrypted or compressed it, undo that first", name)
	}
	if err := durable.MkdirAll(parent, 0o700); err != nil {
		return nil, err
	}
	RemoveLeftovers(parent)
	scratch, err := os.MkdirTemp(parent, scratchPattern)
	if err != nil {
		return nil, err
	}
	f := &File{Name: name, scratch: scratch}
	if err := f.copyFrom(buffered); err != nil {
		f.Close()
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	return f, nil
}

// RemoveLeftovers removes the temporary folders that killed commands have left below parent. They contain encrypted shares,
// which would otherwise outlive the snapshots that the operators destroy.
func RemoveLeftovers(parent string) {
	names, _ := fs.Glob(os.DirFS(parent), scratchPattern)
	for _, name := range names {
		if dir := filepath.Join(parent, name); isAbandoned(filepath.Join(dir, copyName)) {
			_ = os.RemoveAll(dir) // the next command tries again
		}
	}
}

// isAbandoned reports whether no command uses a copy any more. An empty copy may be about to be locked.
func isAbandoned(name string) bool {
	file, err := os.OpenFile(name, os.O_RDWR, 0)
	if err != nil {
		return false
	}
	defer durable.UnlockAndClose(file)
	info, err := file.Stat()
	return err == nil && info.Size() > 0 && durable.Lock(file, false) == nil
}

func (f *File) copyFrom(input io.Reader) (err error) {
	f.content, err = os.Create(filepath.Join(f.scratch, copyName))
	if err != nil {
		return err
	}
	_ = durable.Lock(f.content, false) // on a file system without locks, no copy counts as abandoned
	hash := sha256.New()
	f.size, err = io.Copy(io.MultiWriter(f.content, hash), input)
	f.SHA256 = api.ID(hash.Sum(nil))
	return err
}

// Unpack verifies the snapshot's members, and returns a temporary folder with them.
func (f *File) Unpack() (dir string, err error) {
	dir = filepath.Join(f.scratch, "content")
	if f.unpacked {
		return dir, nil
	}
	f.Position, err = Unpack(f.content, f.size, manageapi.Folder(dir))
	if err != nil {
		return "", fmt.Errorf("%s: %w", f.Name, err)
	}
	f.unpacked = true
	return dir, nil
}

// Close removes the temporary files.
func (f *File) Close() {
	if f.content != nil {
		_ = durable.UnlockAndClose(f.content)
	}
	_ = os.RemoveAll(f.scratch)
}
