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

// This file reads the directory of a ZIP file (APPNOTE 6.3.10, section 4.3) entry by entry. Package zip keeps some 500 bytes for each member.

// maxMembers bounds the directory in bytes.
const maxMembers = 64 << 20

var (
	errMembers = fmt.Errorf("%w: the archive has too many entries", ErrDamaged)
	errNoEnd   = fmt.Errorf("%w: it is truncated, because creating or copying it was interrupted", ErrDamaged)
)

// nameKey stands for a name in maps with an entry for each store.
type nameKey [16]byte

func keyOf(name string) nameKey {
	sum := sha256.Sum256([]byte(name))
	return nameKey(sum[:])
}

// member is the place of an uncompressed member in the file.
type member struct {
	header, size int64
	crc          uint32
}

var little = binary.LittleEndian

// findDirectory returns the directory of a file, and how many entries it has.
func findDirectory(f *io.SectionReader) (*io.SectionReader, uint64, error) {
	const endSize, locatorSize, end64Size = 22, 20, 56
	tail := make([]byte, min(f.Size(), locatorSize+endSize+math.MaxUint16))
	if _, err := f.ReadAt(tail, f.Size()-int64(len(tail))); err != nil {
		return nil, 0, err
	}
	at := bytes.LastIndex(tail[:max(len(tail)-endSize+4, 0)], []byte("PK\x05\x06"))
	if at < 0 {
		return nil, 0, errNoEnd
	}
	count, size, start := uint64(little.Uint16(tail[at+10:])), uint64(little.Uint32(tail[at+12:])), uint64(little.Uint32(tail[at+16:]))
	if at >= locatorSize && bytes.HasPrefix(tail[at-locatorSize:], []byte("PK\x06\x07")) {
		end := make([]byte, end64Size)
		if _, err := f.ReadAt(end, int64(little.Uint64(tail[at-locatorSize+8:]))); err != nil || !bytes.HasPrefix(end, []byte("PK\x06\x06")) {
			return nil, 0, errNoEnd
		}
		count, size, start = little.Uint64(end[32:]), little.Uint64(end[40:]), little.Uint64(end[48:])
	}
	if whole := uint64(f.Size()); start > whole || size > whole-start {
		return nil, 0, errNoEnd
	}
	if size > maxMembers || count > 2*MaxStores+1 { // copied stores, stores that were left out, and the manifest
		return nil, 0, errMembers
	}
	return io.NewSectionReader(f, int64(start), int64(size)), count, nil
}

// eachMember calls use for each entry of the directory.
func eachMember(f *io.SectionReader, use func(name string, m member) error) error {
	directory, count, err := findDirectory(f)
	if err != nil {
		return err
	}
	in := bufio.NewReader(directory)
	fixed, rest := make([]byte, 46), make([]byte, 3*math.MaxUint16)
	for range count {
		if _, err := io.ReadFull(in, fixed); err != nil || !bytes.HasPrefix(fixed, []byte("PK\x01\x02")) {
			return errNoEnd
		}
		nameSize, extraSize, commentSize := int(little.Uint16(fixed[28:])), int(little.Uint16(fixed[30:])), int(little.Uint16(fixed[32:]))
		if _, err := io.ReadFull(in, rest[:nameSize+extraSize+commentSize]); err != nil {
			return errNoEnd
		}
		name := string(rest[:nameSize])
		size, stored, header := uint64(little.Uint32(fixed[24:])), uint64(little.Uint32(fixed[20:])), uint64(little.Uint32(fixed[42:]))
		widen(rest[nameSize:nameSize+extraSize], &size, &stored, &header)
		if little.Uint16(fixed[10:]) != zip.Store {
			return foreignMember(name)
		}
		if whole := uint64(f.Size()); size != stored || header > whole || size > whole {
			return fmt.Errorf("%w: archive entry %.80q is larger than the file, or has inconsistent sizes", ErrDamaged, name)
		}
		if err := use(name, member{int64(header), int64(size), little.Uint32(fixed[16:])}); err != nil {
			return err
		}
	}
	if _, err := in.ReadByte(); err != io.EOF {
		return errNoEnd
	}
	return nil
}

func foreignMember(name string) error {
	return fmt.Errorf("%w: archive entry %.80q was written by another program", ErrDamaged, name)
}

// widen replaces the numbers that do not fit into 32 bits by those in the ZIP64 field (section 4.5.3).
func widen(extra []byte, numbers ...*uint64) {
	for len(extra) >= 4 {
		tag, field := little.Uint16(extra), extra[4:min(4+int(little.Uint16(extra[2:])), len(extra))]
		extra = extra[4+len(field):]
		for _, n := range numbers {
			if tag == 1 && *n == math.MaxUint32 && len(field) >= 8 {
				*n, field = little.Uint64(field), field[8:]
			}
		}
	}
}

// open returns the content. Its reader ends with zip.ErrChecksum if that is damaged.
func (m member) open(f io.ReaderAt) (io.Reader, error) {
	fixed := make([]byte, 30)
	if _, err := f.ReadAt(fixed, m.header); err != nil || !bytes.HasPrefix(fixed, []byte("PK\x03\x04")) {
		return nil, errors.Join(zip.ErrFormat, err)
	}
	start := m.header + int64(len(fixed)) + int64(little.Uint16(fixed[26:])) + int64(little.Uint16(fixed[28:]))
	return &checked{from: io.NewSectionReader(f, start, m.size), want: m.crc}, nil
}

type checked struct {
	from      io.Reader
	sum, want uint32
}

func (c *checked) Read(p []byte) (int, error) {
	n, err := c.from.Read(p)
	if c.sum = crc32.Update(c.sum, crc32.IEEETable, p[:n]); err == io.EOF && c.sum != c.want {
		err = zip.ErrChecksum
	}
	return n, err
}
