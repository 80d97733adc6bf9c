//go:build linux

package main

import (
	"bytes"
	"compress/gzip"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"log"
	"os"
	"unsafe"

	"golang.org/x/sys/unix"
)

// The image has no mkfs. Instead, the init writes a small empty file system, the template, and the kernel grows it to the
// size of the disk.

// readTemplate reads and decompresses the template.
func readTemplate(name string) ([]byte, error) {
	packed, err := os.ReadFile(name)
	if err != nil {
		return nil, err
	}
	reader, err := gzip.NewReader(bytes.NewReader(packed))
	if err != nil {
		return nil, err
	}
	template := make([]byte, binary.LittleEndian.Uint32(packed[len(packed)-4:])) // gzip's last 4 bytes are the uncompressed size
	if _, err := io.ReadFull(reader, template); err != nil {
		return nil, err
	}
	return template, nil
}

// checkEmpty reads a whole disk, and returns errNotEmpty unless each sector either contains only zeros or equals the
// template's sector at that offset. A power cut during formatDisk leaves such a mix.
func checkEmpty(ctx context.Context, d disk, template []byte) error {
	if d.size < minDiskSize {
		return fmt.Errorf("has less than %d MiB", minDiskSize>>20)
	}
	device, err := os.Open(d.path)
	if err != nil {
		return fmt.Errorf("cannot be read: %w", err)
	}
	defer device.Close()
	log.Printf("reading %s (%d MiB) to see whether it is empty", d.path, d.size>>20)
	// Direct I/O is faster, but optional. It needs a page-aligned buffer, and Go aligns an allocation of this size.
	_, _ = unix.FcntlInt(device.Fd(), unix.F_SETFL, unix.O_DIRECT)
	buffer := make([]byte, 1<<20)
	zeros := make([]byte, 1<<20)
	for offset := int64(0); offset < d.size && ctx.Err() == nil; offset += int64(len(buffer)) {
		chunk := buffer[:min(int64(len(buffer)), d.size-offset)]
		if _, err := device.ReadAt(chunk, offset); err != nil {
			return fmt.Errorf("cannot be read: %w", err)
		}
		if bytes.Equal(chunk, zeros[:len(chunk)]) {
			continue
		}
		for i := 0; i < len(chunk); i += sectorSize {
			sector := chunk[i:min(i+sectorSize, len(chunk))]
			templateOffset := min(offset+int64(i), int64(len(template))) // beyond the template's end, only zeros match
			if !bytes.HasPrefix(zeros, sector) && !bytes.HasPrefix(template[templateOffset:], sector) {
				return errNotEmpty
			}
		}
	}
	return ctx.Err()
}

func formatDisk(path string, template []byte) error {
	device, err := os.OpenFile(path, os.O_WRONLY|unix.O_EXCL, 0)
	if err != nil {
		return fmt.Errorf("%s cannot be formatted: %w", path, err)
	}
	defer device.Close()
	if err := writeTemplate(device, template); err != nil {
		return fmt.Errorf("%s cannot be formatted: %w", path, err)
	}
	log.Printf("%s was empty, and has a file system now", path)
	return nil
}

type syncWriter interface {
	io.WriterAt
	Sync() error
}

// writeTemplate writes the template to a disk that checkEmpty has accepted. It writes the sector with the label last, so
// a disk that has the label also has the whole template.
func writeTemplate(device syncWriter, template []byte) error {
	zeros := make([]byte, sectorSize)
	for offset := 0; offset < len(template); offset += sectorSize {
		sector := template[offset:][:sectorSize]
		if offset == superblockOffset || bytes.Equal(sector, zeros) {
			continue
		}
		if _, err := device.WriteAt(sector, int64(offset)); err != nil {
			return err
		}
	}
	if err := device.Sync(); err != nil {
		return err
	}
	if _, err := device.WriteAt(template[superblockOffset:][:sectorSize], superblockOffset); err != nil {
		return err
	}
	return device.Sync()
}

// growFileSystem grows a mounted ext4 file system to the size of its disk. The journal protects it against a power cut,
// and the next boot continues the resize.
func growFileSystem(folder string, size int64) error {
	const resizeFS = 0x40086610 // EXT4_IOC_RESIZE_FS
	root, err := os.Open(folder)
	if err != nil {
		return err
	}
	defer root.Close()
	var stat unix.Statfs_t
	if err := unix.Statfs(folder, &stat); err != nil {
		return err
	}
	blocks := uint64(size) / uint64(stat.Bsize)
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, root.Fd(), resizeFS, uintptr(unsafe.Pointer(&blocks))); errno != 0 {
		return errno
	}
	return nil
}
