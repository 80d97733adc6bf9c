package snpguest

import (
	"encoding/binary"
	"errors"
	"strings"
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

// Kernels before 6.7 have no configfs-tsm, so Quote uses /dev/sev-guest. Its buffer for certificates must stay within Linux's limit.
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
	f.verifyEvidence(t, raw)
}

// failingDevice is /dev/sev-guest after Linux has erased its key.
type failingDevice struct {
	*fake
	err *error
}

func (d failingDevice) Ioctl(name string, request uintptr, buffer []byte, pointers ...tsm.Pointer) error {
	if *d.err != nil {
		return *d.err
	}
	return d.fake.Ioctl(name, request, buffer, pointers...)
}

// After a minute of throttling Linux answers ETIMEDOUT once, and ENOTTY until the next boot.
func TestThrottledGuestIsToldToRestart(t *testing.T) {
	t.Parallel()
	f := newFake(t)
	f.configfs = false
	var failure error
	config := Config{Kernel: failingDevice{f, &failure}}
	tee, err := Open(config)
	if err != nil {
		t.Fatal(err)
	}
	for _, failure = range []error{syscall.ETIMEDOUT, syscall.ENOTTY} {
		_, running := tee.Quote(t.Context(), [64]byte{1})
		_, starting := Open(config)
		for _, err := range []error{running, starting} {
			if !errors.Is(err, failure) || !strings.Contains(err.Error(), "restart this guest") {
				t.Errorf("after %v: got %v, want that error and advice to restart the guest", failure, err)
			}
		}
	}
}
