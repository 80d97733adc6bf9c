//go:build linux

package images

import (
	"bytes"
	"crypto/aes"
	"encoding/binary"
	"os"
	"testing"

	"golang.org/x/crypto/xts"
)

const (
	integrityMagic = "integrt\x00"
	luksHeaderSize = 16 << 20
	blockSize      = 4096 // of ext4, and of a sector with integrity
	xtsKeySize     = 64   // the rest of a volume key is for the tags
)

// rawDisk is the host's view of an encrypted disk.
type rawDisk struct {
	t      *testing.T
	file   *os.File
	blocks int64

	// With integrity, a journal comes first. Then runs of tags alternate with runs of blocks.
	journalSize, tagsPerRun, blocksPerRun int64
}

// openRawDisk reads the layout from the superblock of dm-integrity, if the disk has one. See dm-integrity.rst in the kernel.
func openRawDisk(t *testing.T, name string) *rawDisk {
	t.Helper()
	file, err := os.OpenFile(name, os.O_RDWR, 0)
	must(t, err)
	t.Cleanup(func() { file.Close() })
	info, err := file.Stat()
	must(t, err)
	d := &rawDisk{t: t, file: file, blocks: (info.Size() - luksHeaderSize) / blockSize}
	d.blocksPerRun = d.blocks

	var super struct {
		Magic               [8]byte
		Version, Interleave uint8
		TagSize             uint16
		JournalSections     uint32
		DataSectors         uint64
		Flags               uint32
		Log2SectorsPerBlock uint8
	}
	_, err = binary.Decode(readAt(t, name, luksHeaderSize, 512), binary.LittleEndian, &super)
	must(t, err)
	if string(super.Magic[:]) != integrityMagic {
		return d
	}
	if super.TagSize != 32 || 512<<super.Log2SectorsPerBlock != blockSize {
		t.Fatalf("%s has the superblock %+v, want tags of 32 bytes for sectors of %d", name, super, blockSize)
	}
	const sectionSize = 33 * blockSize // one block describes 32 others
	d.blocks = int64(super.DataSectors) * 512 / blockSize
	d.journalSize = blockSize + int64(super.JournalSections)*sectionSize
	d.blocksPerRun = int64(512<<super.Interleave) / blockSize
	d.tagsPerRun = d.blocksPerRun * int64(super.TagSize)
	return d
}

func (d *rawDisk) offsetOf(block int64) int64 {
	return luksHeaderSize + d.journalSize + (block/d.blocksPerRun+1)*d.tagsPerRun + block*blockSize
}

// readStart returns the first 16 bytes of a block's ciphertext.
func (d *rawDisk) readStart(block int64) []byte {
	start := make([]byte, aes.BlockSize)
	_, err := d.file.ReadAt(start, d.offsetOf(block))
	must(d.t, err)
	return start
}

// flipBit inverts the first bit of a block.
func (d *rawDisk) flipBit(block int64) {
	_, err := d.file.WriteAt([]byte{d.readStart(block)[0] ^ 1}, d.offsetOf(block))
	must(d.t, err)
}

// plaintext returns the first 16 bytes of a block.
type plaintext func(block int64) []byte

// decryptWith decrypts as aes-xts-plain64 does in LUKS2, which counts in units of 512 bytes for any size of sector.
func (d *rawDisk) decryptWith(volumeKey []byte) plaintext {
	cipher, err := xts.NewCipher(aes.NewCipher, volumeKey[:xtsKeySize])
	must(d.t, err)
	return func(block int64) []byte {
		start := d.readStart(block)
		cipher.Decrypt(start, start, uint64(block)*blockSize/512)
		return start
	}
}

func countEqualBlocks(blocks int64, a, b plaintext) (equal int64) {
	for block := range blocks {
		if bytes.Equal(a(block), b(block)) {
			equal++
		}
	}
	return equal
}
