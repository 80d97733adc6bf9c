package tsm

import (
	"errors"
	"io"
	"io/fs"
	"os"

	"github.com/claviger/claviger/internal/durable"
)

// Kernel is the part of a guest's kernel that is needed for attestation: access to files, and requests to devices. Errors wrap a
// syscall.Errno. If a device cannot be opened, the error is an *fs.PathError with its path.
type Kernel interface {
	Mkdir(path string) error
	Remove(path string) error // removes a configfs entry, with the files that the kernel has created in it
	Write(path string, data []byte) error
	Read(path string, limit int) ([]byte, error) // at most limit bytes
	// Open opens a device for reading and writing.
	Open(device string) (io.ReadWriteCloser, error)
	// Ioctl sends a request to a device, which may read and modify buffer. Before that, it fills in the address for each [Pointer]. The
	// device may also modify the memory at those addresses.
	Ioctl(device string, request uintptr, buffer []byte, pointers ...Pointer) error
}

// Pointer describes an address in an ioctl request. Ioctl writes the address of To into the first 8 bytes of At.
type Pointer struct{ At, To []byte }

// Linux is the kernel that this process runs on.
type Linux struct{}

// Mkdir implements Kernel.
func (Linux) Mkdir(path string) error { return os.Mkdir(path, 0o700) }

// Remove implements Kernel.
func (Linux) Remove(path string) error { return os.Remove(path) }

// Write writes to an existing file. configfs processes the data when the file is closed.
func (Linux) Write(path string, data []byte) error {
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = f.Write(data)
	return errors.Join(err, f.Close())
}

// Open implements Kernel.
func (Linux) Open(device string) (io.ReadWriteCloser, error) {
	f, err := os.OpenFile(device, os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	if info, err := f.Stat(); err != nil || info.Mode()&os.ModeDevice == 0 {
		return nil, errors.Join(&fs.PathError{Op: "open", Path: device, Err: errors.New("not a device")}, err, f.Close())
	}
	// Fd puts the file into blocking mode. A TPM then has its response ready before the write returns, so no signal can interrupt go-tpm's
	// poll for the response.
	_ = f.Fd()
	return f, nil
}

// Read implements Kernel.
func (Linux) Read(path string, limit int) ([]byte, error) {
	return durable.ReadStart(path, int64(limit))
}
