package snapshot

import (
	"bufio"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/kds/api"
)

// zipMagic begins every snapshot.
const zipMagic = "PK\x03\x04"

// File is a private, temporary copy of a snapshot. A copy is needed because the input may be a pipe, or a file that its
// storage provider changes after it was hashed.
type File struct {
	Name   string // as the user has given it
	SHA256 api.ID

	scratch  string // a temporary folder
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
	scratch, err := os.MkdirTemp(parent, ".restore-")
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

func (f *File) copyPath() string { return filepath.Join(f.scratch, "snapshot.zip") }

func (f *File) copyFrom(input io.Reader) error {
	output, err := os.Create(f.copyPath())
	if err != nil {
		return err
	}
	hash := sha256.New()
	f.size, err = io.Copy(io.MultiWriter(output, hash), input)
	f.SHA256 = api.ID(hash.Sum(nil))
	return errors.Join(err, output.Close())
}

// Unpack verifies the snapshot's members, and returns a temporary folder with them.
func (f *File) Unpack() (dir string, err error) {
	dir = filepath.Join(f.scratch, "content")
	if f.unpacked {
		return dir, nil
	}
	file, err := os.Open(f.copyPath())
	if err != nil {
		return "", err
	}
	defer file.Close()
	if err := Unpack(file, f.size, manageapi.Folder(dir)); err != nil {
		return "", fmt.Errorf("%s: %w", f.Name, err)
	}
	f.unpacked = true
	return dir, nil
}

// Close removes the temporary files.
func (f *File) Close() { _ = os.RemoveAll(f.scratch) }
