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
	// ErrNotEmpty means that a device contains data, and therefore must not be formatted.
	ErrNotEmpty = errors.New("this device is not empty, so it was not formatted")
	// ErrInUse means that a device is mounted, or that another program has opened it exclusively.
	ErrInUse = errors.New("this device is in use")
)

// Only some regions of a device are read to decide whether it is empty. Sizes are in bytes.
const (
	// edgeSize is read at both ends, where file systems, partition tables, volumes and RAID put their signatures.
	edgeSize = HeaderSize
	// Samples are spread over the device. They find data without a signature, such as a raw database or an older encryption.
	sampleSize  = 4 << 10
	sampleCount = 1024
)

// Empty returns nil if both ends of a device, and samples in between, contain only zeros. An error other than ErrNotEmpty
// and ErrInUse means that the device could not be read or is too small.
func Empty(ctx context.Context, device string) error { return checkEmptyFrom(ctx, device, 0) }

// Torn reports whether a device is empty apart from the metadata of a header, so that it has no key slots. A power loss
// during Format leaves this state, and such a device cannot contain data.
func Torn(ctx context.Context, device string) bool {
	return checkEmptyFrom(ctx, device, 2*metadataSize) == nil // skips both copies of the metadata
}

// checkEmptyFrom is like Empty, but ignores the bytes before the start offset.
func checkEmptyFrom(ctx context.Context, device string, start int64) error {
	flags := os.O_RDONLY
	if info, err := os.Stat(device); err == nil && info.Mode()&os.ModeDevice != 0 {
		flags |= unix.O_EXCL // fails with EBUSY if the device is mounted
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

	for _, r := range regionsToCheck(size) {
		skip := max(0, min(start-r.offset, r.length)) // how much of the region lies before start
		at, err := findNonZero(f, r.offset+skip, r.length-skip)
		if err != nil {
			return err
		}
		if at >= 0 { // -1 means that the region has only zeros
			return fmt.Errorf("%s: %w: %s. If you do not need that data, erase it with 'blkdiscard --zeroout %s'",
				device, ErrNotEmpty, describeContent(ctx, device, at), remedy.Path(device))
		}
	}
	return nil
}

// region is a range of bytes on a device.
type region struct{ offset, length int64 }

// regionsToCheck returns both ends of a device of the given size, and evenly spaced samples.
func regionsToCheck(size int64) []region {
	regions := []region{
		{offset: 0, length: min(edgeSize, size)},
		{offset: max(0, size-edgeSize), length: min(edgeSize, size)},
	}
	for i := range int64(sampleCount) {
		offset := size / sampleCount * i
		offset -= offset % sampleSize
		regions = append(regions, region{offset: offset, length: min(sampleSize, size-offset)})
	}
	return regions
}

// findNonZero returns the offset of the first non-zero byte in a range, or -1 if there is none.
func findNonZero(f io.ReaderAt, from, length int64) (int64, error) {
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

// describeContent describes what blkid finds on a device. If blkid recognizes nothing, the description names the given offset,
// where data was found.
func describeContent(ctx context.Context, device string, offset int64) string {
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
	return fmt.Sprintf("it contains unrecognized data at byte %d", offset)
}

// Mapped returns the names in /dev/mapper under which a device is open.
func Mapped(device string) ([]string, error) {
	info, err := os.Stat(device)
	if err != nil || info.Mode()&os.ModeDevice == 0 {
		return nil, err
	}
	var st unix.Stat_t
	if err := unix.Stat(device, &st); err != nil {
		return nil, err
	}
	const maxLayers = 2
	return mappedNames(fmt.Sprintf("/sys/dev/block/%d:%d", unix.Major(st.Rdev), unix.Minor(st.Rdev)), maxLayers), nil
}

// mappedNames takes the sysfs folder of a device, and returns the names of the topmost device-mapper devices that are stacked
// on it. It follows at most depth layers. Mapped passes 2, because with integrity protection there is one layer between the
// disk and the decrypted device. Further layers, such as LVM, are not followed.
func mappedNames(dir string, depth int) (names []string) {
	above, _ := filepath.Glob(filepath.Join(dir, "holders", "*"))
	for _, holder := range above {
		if depth > 1 {
			if higher := mappedNames(holder, depth-1); len(higher) > 0 {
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
