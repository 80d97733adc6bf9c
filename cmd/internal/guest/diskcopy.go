//go:build linux

package guest

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/claviger/claviger/cmd/internal/luks"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/remedy"
)

const copyAdvice = "copy it to a new disk, as docs/reference/guest.md describes under 'Replacing a disk'"

// diskContent is what a new disk gets. Unless it is a copy, only sectorSize is set.
type diskContent struct {
	sectorSize int
	data       io.ReaderAt // the decrypted previous disk
	size       int64       // of the data, in bytes
	uuid       string
	binding    luks.Binding
}

// isAttached reports whether a device may exist. One of 0 bytes does not count: a TDX VM keeps it as a placeholder, because another
// disk would change its RTMR0.
func isAttached(device string) bool {
	f, err := os.Open(device)
	if err != nil {
		return !errors.Is(err, os.ErrNotExist)
	}
	defer f.Close()
	size, err := f.Seek(0, io.SeekEnd)
	return err != nil || size > 0
}

// checkWasCopied refuses a data disk that is in use, unless it is the copy of the previous disk. Otherwise the guest would run on
// the earlier disk, or without its data. It needs no key, because the previous disk's version may be disabled by now.
func (d *newDisk) checkWasCopied(ctx context.Context, data diskState) error {
	previous, err := inspectDisk(ctx, d.previous)
	switch {
	case err != nil && !errors.Is(err, luks.ErrNotEmpty):
		return fmt.Errorf("the previous disk: %w", err)
	case data.origin != "" && data.origin == previous.uuid:
		d.warn(fmt.Sprintf("%s was copied from %s earlier, so %[2]s is not used: detach it", d.device, d.previous))
		return nil
	case previous.origin != "" && previous.origin == data.uuid:
		return fmt.Errorf("the disks are swapped: %s is the copy of %s. Attach the copy as the data disk", d.previous, d.device)
	}
	return fmt.Errorf("%s already has a volume that is not a copy of %s, so nothing was copied. "+
		"Attach the disk with your data as the previous one, and an empty data disk. If you want no copy, detach %[2]s", d.device, d.previous)
}

// copyPrevious opens the previous disk read-only, and formats the new disk with its data.
func (d *newDisk) copyPrevious(ctx context.Context) (err error) {
	name := d.mapped + ".previous"
	content, err := d.openPrevious(ctx, name)
	if err != nil {
		return fmt.Errorf("the previous disk: %w", err)
	}
	defer func() { err = errors.Join(err, luks.Close(context.WithoutCancel(ctx), name)) }()
	f, err := os.Open(mappedPath(name))
	if err != nil {
		return err
	}
	defer f.Close()
	if err := content.setData(f); err != nil {
		return fmt.Errorf("reading %s: %w", d.previous, err)
	}
	if err := d.format(ctx, content); err != nil {
		return err
	}
	d.warn(fmt.Sprintf("%s: copied from %s, which you can now detach", d.device, d.previous))
	return nil
}

// openPrevious maps the previous disk under a name, after the same checks as for a data disk. The result has no data yet.
func (d *newDisk) openPrevious(ctx context.Context, name string) (*diskContent, error) {
	if err := closeLeftover(ctx, d.previous, name); err != nil {
		return nil, err
	}
	d.from = d.previousFrom
	var c diskContent
	err := withVolume(ctx, d.previous, func(v *luks.Volume) (err error) {
		c.sectorSize = v.SectorSize()
		c.uuid, err = v.UUID()
		if err := errors.Join(err, requireIntegrity(d.integrity, v, d.previous)); err != nil {
			return err
		}
		return d.withSlotKey(ctx, v, d.keyName, d.previousFrom, func(s luks.Slot, key secret.Key) error {
			c.binding = s.Binding
			d.warnIfDiskWasCopied(ctx, v, &s.Binding)
			return v.Open(ctx, s, key, name, luks.ReadOnly)
		})
	})
	if errors.Is(err, luks.ErrNoVolume) { // without the usual advice to format it
		return nil, fmt.Errorf("%s: %w", d.previous, luks.ErrNoVolume)
	}
	if other, ok := errors.AsType[*OtherPolicyError](err); ok {
		return nil, fmt.Errorf("%w\nTo copy a disk that you trust, pass --from %s", err, remedy.Word(other.Disk))
	}
	return &c, err
}

// recordCopy tells the cluster that the previous disk was copied. A failure is no reason to repeat a long copy.
func (d *newDisk) recordCopy(ctx context.Context, c *diskContent) {
	record := func(ctx context.Context) error {
		return d.lowerHoldOf(ctx, copiedHolder(&c.binding, c.uuid), &c.binding)
	}
	if err := d.withTimeout(ctx, record); err != nil {
		d.warn(fmt.Sprintf("a guest that starts on %s will not know of this copy: %v", d.previous, err))
	}
}

// setData makes an open disk the content. The copy keeps the disk's sector size, because many file systems cannot be mounted with
// larger sectors. It gets the usual size if the disk has an ext4 whose blocks allow that.
func (c *diskContent) setData(f *os.File) (err error) {
	c.data = f
	if c.size, err = f.Seek(0, io.SeekEnd); err != nil {
		return err
	}
	blockSize, blocks, err := readExt4Size(f)
	if err != nil || blocks == 0 {
		return err
	}
	if blockSize >= sectorSize {
		c.sectorSize = sectorSize
	}
	// An enlarged disk has no tags at its end. And the copy of a truncated disk must fail, instead of having zeros for the rest.
	if _, err := f.ReadAt(make([]byte, 1), c.size-1); err != nil || c.size < blocks*blockSize {
		c.size = blocks * blockSize
	}
	return nil
}

// readExt4Size reads the superblock of an ext4 file system. It returns zeros if the device has none.
func readExt4Size(device io.ReaderAt) (blockSize, blocks int64, err error) {
	// See "Super Block" in Linux's Documentation/filesystems/ext4.
	const start, blocksLow, logBlockSize, magicAt, blocksHigh, magic, maxLogBlockSize = 1024, 0x4, 0x18, 0x38, 0x150, 0xef53, 6
	super := make([]byte, 1024)
	if _, err := device.ReadAt(super, start); err != nil {
		return 0, 0, err
	}
	field := func(at int) int64 { return int64(binary.LittleEndian.Uint32(super[at:])) }
	if uint16(field(magicAt)) != magic || field(logBlockSize) > maxLogBlockSize || field(blocksHigh) >= 1<<15 { // the size must not overflow
		return 0, 0, nil
	}
	return 1024 << field(logBlockSize), field(blocksHigh)<<32 | field(blocksLow), nil
}

// fill writes the whole new volume, which is open at a path: first the content, and then zeros. With integrity protection, a sector
// has no tag until it is written, and so cannot be read.
func (d *newDisk) fill(ctx context.Context, path string, c *diskContent) error {
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	size, err := f.Seek(0, io.SeekEnd)
	if err != nil {
		return err
	}
	if size < c.size {
		return fmt.Errorf("%s is too small for a copy of %s: enlarge it to at least %d MiB", d.device, d.previous, c.neededMiB())
	}
	report := d.progressReporter(size)
	buf := make([]byte, 1<<20)
	for at := int64(0); at < size && ctx.Err() == nil; at += int64(len(buf)) {
		report(at)
		buf = buf[:min(int64(len(buf)), size-at)]
		clear(buf)
		if at < c.size {
			if _, err := c.data.ReadAt(buf[:min(int64(len(buf)), c.size-at)], at); err != nil {
				return fmt.Errorf("%s is damaged in the MiB from byte %d of its data, so it was not copied: %w", d.previous, at, err)
			}
		}
		if _, err := f.WriteAt(buf, at); err != nil {
			return err
		}
	}
	if err := errors.Join(ctx.Err(), f.Sync()); err != nil {
		return err
	}
	report(size)
	return nil
}

// neededMiB returns a size of device that has room for the content, its tags, the journal and the header.
func (c *diskContent) neededMiB() int64 {
	const tagSize, journalShare, spareMiB = 32, 100, 16 // the journal takes less than a hundredth
	return (c.size+c.size/int64(c.sectorSize)*tagSize+c.size/journalShare+luks.HeaderSize)>>20 + spareMiB
}

// progressReporter returns a function that logs how many of size bytes are written: at each tenth, and at least every 30 seconds.
func (d *newDisk) progressReporter(size int64) func(written int64) {
	activity := "formatting"
	if d.previous != "" {
		activity = "copying"
	}
	tenths, logged := int64(-1), time.Now()
	return func(written int64) {
		if percent := written * 100 / size; percent/10 > tenths || time.Since(logged) >= 30*time.Second {
			tenths, logged = percent/10, time.Now()
			d.warn(fmt.Sprintf("%s: %s, %d%% done", d.device, activity, percent))
		}
	}
}
