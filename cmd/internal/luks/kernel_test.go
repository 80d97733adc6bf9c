//go:build linux

package luks

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"testing"

	"golang.org/x/sys/unix"
)

// attachLoopDevice attaches a file to a loop device. It skips the test without a device mapper; cmd/internal/luks/vm then runs it in a VM.
func attachLoopDevice(t *testing.T, file string) string {
	t.Helper()
	if f, err := os.OpenFile("/dev/mapper/control", os.O_RDWR, 0); err != nil {
		t.Skipf("SKIPPED: this kernel opens no volumes for this user: %v", err)
	} else {
		f.Close()
	}
	control, err := os.OpenFile("/dev/loop-control", os.O_RDWR, 0)
	if err != nil {
		t.Skipf("SKIPPED: no loop devices: %v", err)
	}
	defer control.Close()
	back, err := os.OpenFile(file, os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer back.Close()
	var device *os.File
	for range 100 { // another process may take the free device first
		device, err = attachFreeLoop(control, back)
		if !errors.Is(err, unix.EBUSY) {
			break
		}
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = unix.IoctlSetInt(int(device.Fd()), unix.LOOP_CLR_FD, 0)
		device.Close()
	})
	return device.Name()
}

func attachFreeLoop(control, back *os.File) (*os.File, error) {
	n, err := unix.IoctlRetInt(int(control.Fd()), unix.LOOP_CTL_GET_FREE)
	if err != nil {
		return nil, err
	}
	device, err := os.OpenFile(fmt.Sprint("/dev/loop", n), os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	if err := unix.IoctlSetInt(int(device.Fd()), unix.LOOP_SET_FD, int(back.Fd())); err != nil {
		return nil, errors.Join(err, device.Close())
	}
	return device, nil
}

// Data written through dm-crypt is encrypted on the disk, and can be read after the volume is reopened.
func TestKernelOpens(t *testing.T) {
	disk := newDiskFile(t)
	at, k, data := attachLoopDevice(t, disk), randomKey(t), []byte("4 apples, 2 pears")
	const name = "claviger-luks-test"
	use := func(do func(f *os.File) error) {
		t.Helper()
		v := loadVolume(t, at)
		if err := v.Open(t.Context(), v.Slots[0], k, name, ""); err != nil {
			t.Fatal(err)
		}
		if names, err := Mapped(at); err != nil || !slices.Equal(names, []string{name}) {
			t.Errorf("open as %q (%v); want %s", names, err, name)
		}
		if err := Empty(t.Context(), at); !errors.Is(err, ErrInUse) {
			t.Errorf("an open disk counts as free: %v", err)
		}
		f, err := os.OpenFile("/dev/mapper/"+name, os.O_RDWR, 0)
		if err != nil {
			t.Fatal(err)
		}
		if err := errors.Join(do(f), f.Sync(), f.Close()); err != nil {
			t.Error(err)
		}
		if err := Close(t.Context(), name); err != nil {
			t.Fatal(err)
		}
	}
	formatVolume(t, at, k)
	use(func(f *os.File) error { _, err := f.Write(data); return err })
	if raw, err := os.ReadFile(disk); err != nil || bytes.Contains(raw, data) {
		t.Errorf("the data are on the disk in plain (%v)", err)
	}
	use(func(f *os.File) error {
		got := make([]byte, len(data))
		_, err := f.Read(got)
		if !bytes.Equal(got, data) {
			t.Errorf("read %q; want %q", got, data)
		}
		return err
	})
}

// With integrity enabled, the kernel refuses to read blocks that the host has modified.
func TestKernelNoticesChanges(t *testing.T) {
	disk := newDiskFile(t)
	at, k := attachLoopDevice(t, disk), randomKey(t)
	h, err := Format(t.Context(), at, bindingAt(1), k, Layout{Integrity: true, SectorSize: 4096})
	if err != nil {
		t.Fatal(err)
	}
	defer h.Close()
	const name = "claviger-luks-test"
	open := func() *os.File {
		t.Helper()
		v := loadVolume(t, at)
		if err := v.Open(t.Context(), v.Slots[0], k, name, ""); err != nil {
			t.Fatal(err)
		}
		f, err := os.OpenFile("/dev/mapper/"+name, os.O_RDWR, 0)
		if err != nil {
			t.Fatal(err)
		}
		return f
	}
	// refused writes or reads all blocks, and counts those that the kernel refuses.
	refused := func(each func(f *os.File, offset int64) error) (blocks, bad int) {
		t.Helper()
		f := open()
		size, err := f.Seek(0, io.SeekEnd)
		if err != nil {
			t.Fatal(err)
		}
		for ; int64(blocks)*4096 < size; blocks++ {
			if err := each(f, int64(blocks)*4096); errors.Is(err, unix.EIO) {
				bad++
			} else if err != nil {
				t.Fatal(err)
			}
		}
		if err := errors.Join(f.Sync(), f.Close(), Close(t.Context(), name)); err != nil {
			t.Fatal(err)
		}
		return blocks, bad
	}
	block := bytes.Repeat([]byte("pear"), 1024)
	read := func(f *os.File, offset int64) error {
		got := make([]byte, len(block))
		_, err := f.ReadAt(got, offset)
		if err == nil && !bytes.Equal(got, block) {
			t.Errorf("other data at %d", offset)
		}
		return err
	}
	refused(func(f *os.File, offset int64) error { _, err := f.WriteAt(block, offset); return err })
	if blocks, bad := refused(read); blocks < 1000 || bad > 0 {
		t.Fatalf("of %d blocks %d are refused before anybody has changed them", blocks, bad)
	}
	host, err := os.OpenFile(at, os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	// The journal is at the beginning, and data are at the end.
	if _, err := host.WriteAt(bytes.Repeat([]byte{1}, 1<<20), 22<<20); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(host.Sync(), host.Close()); err != nil {
		t.Fatal(err)
	}
	_, bad := refused(read)
	t.Logf("%d blocks are refused", bad)
	if bad < 200 {
		t.Error("the kernel has not noticed the change")
	}
}
