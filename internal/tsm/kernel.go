package tsm

import (
	"errors"
	"io"
	"io/fs"
	"os"

	"github.com/claviger/claviger/internal/durable"
)

// Kernel is what guests use of their kernel: files, and requests to devices. Errors wrap a syscall.Errno. A device that cannot be opened
// gives an *fs.PathError with its path.
type Kernel interface {
	Mkdir(path string) error
	Remove(path string) error // an entry, with the files that the kernel put there
	Write(path string, data []byte) error
	Read(path string, limit int) ([]byte, error) // at most limit bytes
	// Open opens a device that is read and written.
	Open(device string) (io.ReadWriteCloser, error)
	// Ioctl makes a request to a device, which reads and changes the buffer. Pointers are filled in first, and what they lead to
	// is the device's to change, too.
	Ioctl(device string, request uintptr, buffer []byte, pointers ...Pointer) error
}

// Pointer is an address in what a device gets: 8 bytes at At lead to the beginning of To.
type Pointer struct{ At, To []byte }

// Linux is the kernel that this process runs on.
type Linux struct{}

// Mkdir implements Kernel.
func (Linux) Mkdir(path string) error { return os.Mkdir(path, 0o700) }

// Remove implements Kernel.
func (Linux) Remove(path string) error { return os.Remove(path) }

// Write writes to a file that is there. The kernel takes the data when it is closed.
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
	// Fd makes the file block. A TPM then answers before the write returns, and no signal interrupts go-tpm's poll for the answer.
	_ = f.Fd()
	return f, nil
}

// Read implements Kernel.
func (Linux) Read(path string, limit int) ([]byte, error) {
	return durable.ReadStart(path, int64(limit))
}
