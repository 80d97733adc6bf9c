//go:build linux

package luks

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/claviger/claviger/internal/remedy"
)

var (
	// ErrNotEmpty says that a device holds something, so that it is not formatted.
	ErrNotEmpty = errors.New("this device is not empty, so it was not formatted")
	// ErrInUse says that somebody has mounted or opened a device.
	ErrInUse = errors.New("this device is in use")
)

// Parts of a device that are read to see whether it is empty, in bytes.
const (
	edge    = HeaderSize // at either end: file systems, partitions, volumes and RAID have their marks there
	sample  = 4 << 10    // in between: data that nothing marks, such as a database's or an older encryption's
	samples = 1024
)

// Empty returns nil if a device has nothing but zeros where it was looked at. Other errors than ErrNotEmpty and ErrInUse say that it
// could not be read.
func Empty(ctx context.Context, device string) error { return empty(ctx, device, 0) }

// Torn reports whether a header is all that a device has, and one without key slots. A loss of power leaves that while Format writes, and
// nobody can have data there.
func Torn(ctx context.Context, device string) bool { return empty(ctx, device, 2*metadataSize) == nil }

// empty looks from an offset on.
func empty(ctx context.Context, device string, from int64) error {
	flags := os.O_RDONLY
	if at, err := os.Stat(device); err == nil && at.Mode()&os.ModeDevice != 0 {
		flags |= unix.O_EXCL // which a mounted device refuses
	}
	f, err := os.OpenFile(device, flags, 0)
	if errors.Is(err, unix.EBUSY) {
		return fmt.Errorf("%s: %w: see 'lsblk %s'", device, ErrInUse, device)
	}
	if err != nil {
		return err
	}
	defer f.Close()
	size, err := f.Seek(0, io.SeekEnd)
	if err != nil {
		return err
	}
	if size <= HeaderSize {
		return fmt.Errorf("%s has %d bytes: a volume must be larger than its header of %d bytes", device, size, HeaderSize)
	}
	for _, p := range places(size) {
		skip := max(0, min(from-p[0], p[1]))
		at, err := filled(f, p[0]+skip, p[1]-skip)
		if err != nil {
			return err
		}
		if at >= 0 {
			return fmt.Errorf("%s: %w: %s. If you do not need that data, erase it with 'blkdiscard --zeroout %s'", device, ErrNotEmpty, content(ctx, device, at), remedy.Path(device))
		}
	}
	return nil
}

// places lists where to look, as offsets and lengths.
func places(size int64) [][2]int64 {
	all := [][2]int64{{0, min(edge, size)}, {max(0, size-edge), min(edge, size)}}
	for i := range int64(samples) {
		at := size / samples * i / sample * sample
		all = append(all, [2]int64{at, min(sample, size-at)})
	}
	return all
}

// filled returns where the first byte is that is not zero, or -1.
func filled(f io.ReaderAt, from, length int64) (int64, error) {
	buf := make([]byte, min(length, 1<<20))
	for at := from; at < from+length; at += int64(len(buf)) {
		n, err := f.ReadAt(buf[:min(int64(len(buf)), from+length-at)], at)
		if err != nil && err != io.EOF {
			return 0, err
		}
		if i := slices.IndexFunc(buf[:n], func(b byte) bool { return b != 0 }); i >= 0 {
			return at + int64(i), nil
		}
	}
	return -1, nil
}

// content says in words what is on a device, as far as blkid knows it.
func content(ctx context.Context, device string, at int64) string {
	out, err := exec.CommandContext(ctx, "blkid", "--probe", "--output", "export", "--", device).Output()
	if err == nil {
		for line := range bytes.Lines(out) {
			key, value, _ := strings.Cut(strings.TrimSpace(string(line)), "=")
			switch key {
			case "TYPE":
				return "it holds " + value
			case "PTTYPE":
				return "it has partitions (" + value + ")"
			}
		}
	}
	return fmt.Sprintf("it contains unrecognized data at byte %d", at)
}

// Mapped returns the names below /dev/mapper that a device is open as.
func Mapped(device string) ([]string, error) {
	at, err := os.Stat(device)
	if err != nil || at.Mode()&os.ModeDevice == 0 {
		return nil, err
	}
	var st unix.Stat_t
	if err := unix.Stat(device, &st); err != nil {
		return nil, err
	}
	return holders(fmt.Sprintf("/sys/dev/block/%d:%d", unix.Major(st.Rdev), unix.Minor(st.Rdev)), 2), nil
}

// holders lists what is on top of a device, up to depth layers above it: with integrity, there is one between the disk and the data.
// What is itself on top of the data, such as LVM, is not followed.
func holders(dir string, depth int) (names []string) {
	above, _ := filepath.Glob(filepath.Join(dir, "holders", "*"))
	for _, holder := range above {
		if depth > 1 {
			if higher := holders(holder, depth-1); len(higher) > 0 {
				names = append(names, higher...)
				continue
			}
		}
		if name, err := os.ReadFile(filepath.Join(holder, "dm", "name")); err == nil {
			names = append(names, strings.TrimSpace(string(name)))
		}
	}
	return names
}
