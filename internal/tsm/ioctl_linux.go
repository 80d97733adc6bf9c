package tsm

import (
	"encoding/binary"
	"fmt"
	"os"
	"runtime"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Ioctl implements Kernel.
func (Linux) Ioctl(device string, request uintptr, buffer []byte, pointers ...Pointer) error {
	f, err := os.OpenFile(device, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	// The garbage collector does not see addresses that are stored in a byte buffer, so pin their targets.
	var pinned runtime.Pinner
	defer pinned.Unpin()
	for _, p := range pointers {
		to := unsafe.SliceData(p.To)
		pinned.Pin(to)
		binary.NativeEndian.PutUint64(p.At, uint64(uintptr(unsafe.Pointer(to))))
	}
	_, _, errno := unix.Syscall(unix.SYS_IOCTL, f.Fd(), request, uintptr(unsafe.Pointer(unsafe.SliceData(buffer))))
	if errno != 0 {
		return fmt.Errorf("%s: %w", device, errno)
	}
	return nil
}
