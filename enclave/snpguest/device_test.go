package snpguest

import (
	"encoding/binary"
	"syscall"
	"testing"

	"github.com/claviger/claviger/internal/tsm"
)

// boundedDevice is /dev/sev-guest with the limit that Linux has for the table of certificates: whole pages, and at most four.
type boundedDevice struct{ *fake }

func (d boundedDevice) Ioctl(name string, request uintptr, buffer []byte, pointers ...tsm.Pointer) error {
	if size := binary.LittleEndian.Uint32(pointers[0].To[104:]); size > 16<<10 || size%4096 != 0 {
		return syscall.EINVAL
	}
	return d.fake.Ioctl(name, request, buffer, pointers...)
}

// Kernels before 6.7 have the device alone.
func TestDeviceTakesFourPagesOfCertificates(t *testing.T) {
	t.Parallel()
	f := newFake(t)
	f.configfs = false
	tee, err := Open(Config{Kernel: boundedDevice{f}})
	if err != nil {
		t.Fatal(err)
	}
	raw, err := tee.Quote(t.Context(), [64]byte{1})
	if err != nil {
		t.Fatal(err)
	}
	f.verify(t, raw)
}
