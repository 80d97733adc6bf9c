package backup

import (
	"archive/zip"
	"bufio"
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"math"
)

// This file reads the central directory of a ZIP file one entry at a time. Package archive/zip is not used for reading,
// because it keeps about 500 bytes in memory for each member. Section numbers refer to the ZIP specification, APPNOTE
// 6.3.10.

// maxDirectoryBytes bounds the size of the central directory.
const maxDirectoryBytes = 64 << 20

// Signatures and fixed sizes of the records in a ZIP file.
const (
	localHeaderSignature = "PK\x03\x04" // local file header, section 4.3.7
	localHeaderSize      = 30

	entrySignature = "PK\x01\x02" // entry of the central directory, section 4.3.12
	entrySize      = 46

	end64Signature = "PK\x06\x06" // ZIP64 end of central directory record, section 4.3.14
	end64Size      = 56

	locatorSignature = "PK\x06\x07" // locator of that record, section 4.3.15
	locatorSize      = 20

	endSignature = "PK\x05\x06" // end of central directory record, section 4.3.16
	endSize      = 22
)

var (
	errTooManyMembers = fmt.Errorf("%w: the archive has too many entries", ErrDamaged)
	errTruncated      = fmt.Errorf("%w: it is truncated, because creating or copying it was interrupted", ErrDamaged)
)

// nameKey is a truncated hash of a name. Maps with an entry for every store use it as their key, to save memory.
type nameKey [16]byte

func keyOf(name string) nameKey {
	sum := sha256.Sum256([]byte(name))
	return nameKey(sum[:])
}

// member locates an uncompressed member in the archive.
type member struct {
	headerOffset int64 // position of its local file header
	size         int64
	crc          uint32
}

var littleEndian = binary.LittleEndian

// findDirectory returns the archive's central directory, and the number of entries in it.
func findDirectory(f *io.SectionReader) (*io.SectionReader, uint64, error) {
	// The end record is followed only by a comment of up to 65,535 bytes, and may be preceded by a ZIP64 locator.
	tail := make([]byte, min(f.Size(), locatorSize+endSize+math.MaxUint16))
	if _, err := f.ReadAt(tail, f.Size()-int64(len(tail))); err != nil {
		return nil, 0, err
	}
	searchLimit := max(len(tail)-endSize+len(endSignature), 0) // leaves room for a complete record
	at := bytes.LastIndex(tail[:searchLimit], []byte(endSignature))
	if at < 0 {
		return nil, 0, errTruncated
	}
	end := tail[at:]
	count := uint64(littleEndian.Uint16(end[10:]))
	size := uint64(littleEndian.Uint32(end[12:]))
	start := uint64(littleEndian.Uint32(end[16:]))

	if at >= locatorSize && bytes.HasPrefix(tail[at-locatorSize:], []byte(locatorSignature)) {
		locator := tail[at-locatorSize:]
		end64Offset := int64(littleEndian.Uint64(locator[8:]))
		end64 := make([]byte, end64Size)
		if _, err := f.ReadAt(end64, end64Offset); err != nil || !bytes.HasPrefix(end64, []byte(end64Signature)) {
			return nil, 0, errTruncated
		}
		count = littleEndian.Uint64(end64[32:])
		size = littleEndian.Uint64(end64[40:])
		start = littleEndian.Uint64(end64[48:])
	}

	if fileSize := uint64(f.Size()); start > fileSize || size > fileSize-start {
		return nil, 0, errTruncated
	}
	const maxMembers = 2*MaxStores + 1 // copied stores, stores that were left out, and the manifest
	if size > maxDirectoryBytes || count > maxMembers {
		return nil, 0, errTooManyMembers
	}
	return io.NewSectionReader(f, int64(start), int64(size)), count, nil
}

// eachMember calls visit for each entry of the central directory. It rejects compressed members.
func eachMember(f *io.SectionReader, visit func(name string, m member) error) error {
	directory, count, err := findDirectory(f)
	if err != nil {
		return err
	}
	in := bufio.NewReader(directory)
	fixed := make([]byte, entrySize)
	variable := make([]byte, 3*math.MaxUint16) // name, extra fields and comment
	for range count {
		if _, err := io.ReadFull(in, fixed); err != nil || !bytes.HasPrefix(fixed, []byte(entrySignature)) {
			return errTruncated
		}
		method := littleEndian.Uint16(fixed[10:])
		crc := littleEndian.Uint32(fixed[16:])
		compressedSize := uint64(littleEndian.Uint32(fixed[20:]))
		size := uint64(littleEndian.Uint32(fixed[24:]))
		nameSize := int(littleEndian.Uint16(fixed[28:]))
		extraSize := int(littleEndian.Uint16(fixed[30:]))
		commentSize := int(littleEndian.Uint16(fixed[32:]))
		headerOffset := uint64(littleEndian.Uint32(fixed[42:]))

		if _, err := io.ReadFull(in, variable[:nameSize+extraSize+commentSize]); err != nil {
			return errTruncated
		}
		name := string(variable[:nameSize])
		applyZip64Extra(variable[nameSize:nameSize+extraSize], &size, &compressedSize, &headerOffset)

		if method != zip.Store {
			return foreignMemberError(name)
		}
		if fileSize := uint64(f.Size()); size != compressedSize || headerOffset > fileSize || size > fileSize {
			return fmt.Errorf("%w: archive entry %.80q is larger than the file, or has inconsistent sizes", ErrDamaged, name)
		}
		if err := visit(name, member{headerOffset: int64(headerOffset), size: int64(size), crc: crc}); err != nil {
			return err
		}
	}
	if _, err := in.ReadByte(); err != io.EOF {
		return errTruncated
	}
	return nil
}

func foreignMemberError(name string) error {
	return fmt.Errorf("%w: archive entry %.80q was written by another program", ErrDamaged, name)
}

// applyZip64Extra reads the values that do not fit into 32 bits from the ZIP64 extra field (section 4.5.3). Each element
// of numbers that points to the placeholder 0xffffffff receives the field's next value, so the caller must pass the
// pointers in the order in which the field stores the values.
func applyZip64Extra(extra []byte, numbers ...*uint64) {
	const (
		fieldHeaderSize = 4 // tag and size
		zip64Tag        = 1
	)
	for len(extra) >= fieldHeaderSize {
		tag := littleEndian.Uint16(extra)
		fieldSize := int(littleEndian.Uint16(extra[2:]))
		end := min(fieldHeaderSize+fieldSize, len(extra))
		field := extra[fieldHeaderSize:end]
		extra = extra[end:]
		if tag != zip64Tag {
			continue
		}
		for _, n := range numbers {
			if *n == math.MaxUint32 && len(field) >= 8 {
				*n = littleEndian.Uint64(field)
				field = field[8:]
			}
		}
	}
}

// open returns a reader for the member's content. If the content is damaged, the reader ends with zip.ErrChecksum.
func (m member) open(f io.ReaderAt) (io.Reader, error) {
	fixed := make([]byte, localHeaderSize)
	if _, err := f.ReadAt(fixed, m.headerOffset); err != nil || !bytes.HasPrefix(fixed, []byte(localHeaderSignature)) {
		return nil, errors.Join(zip.ErrFormat, err)
	}
	nameSize := int64(littleEndian.Uint16(fixed[26:]))
	extraSize := int64(littleEndian.Uint16(fixed[28:]))
	start := m.headerOffset + localHeaderSize + nameSize + extraSize
	return &crcReader{from: io.NewSectionReader(f, start, m.size), want: m.crc}, nil
}

// crcReader computes the CRC-32 of what it reads, and returns zip.ErrChecksum instead of io.EOF if that differs from want.
type crcReader struct {
	from      io.Reader
	sum, want uint32
}

func (c *crcReader) Read(p []byte) (int, error) {
	n, err := c.from.Read(p)
	c.sum = crc32.Update(c.sum, crc32.IEEETable, p[:n])
	if err == io.EOF && c.sum != c.want {
		err = zip.ErrChecksum
	}
	return n, err
}
