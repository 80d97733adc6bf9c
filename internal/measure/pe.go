package measure

import (
	"bytes"
	"cmp"
	"debug/pe"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
)

// MaxImage is the size of the largest kernel, unified kernel image or initial file system in bytes.
const MaxImage = 1 << 30

// ErrImage means that a file is not an EFI program, or that the program cannot be measured.
var ErrImage = errors.New("measure: not an EFI binary")

// program is an EFI program: a PE file.
type program struct {
	file     *io.SectionReader
	raw      []byte // nil unless the whole file is in memory
	sections []*pe.Section

	headersSize     int
	checksumOffset  int
	certEntryOffset int // of the data directory entry that locates the signatures
	signaturesSize  int // the signatures are at the end of the file
}

// Sizes in bytes of the two header fields that the Authenticode hash skips.
const (
	checksumSize       = 4
	directoryEntrySize = 8
)

// maxSmallSection bounds the sections that are read into memory, such as a command line or a key, in bytes.
const maxSmallSection = 16 << 20

func inMemory(raw []byte) *io.SectionReader {
	return io.NewSectionReader(bytes.NewReader(raw), 0, int64(len(raw)))
}

// parseProgram is openProgram for a file in memory.
func parseProgram(raw []byte) (*program, error) {
	p, err := openProgram(inMemory(raw))
	if err != nil {
		return nil, err
	}
	p.raw = raw
	return p, nil
}

// openProgram reads the headers of a PE file.
func openProgram(in *io.SectionReader) (*program, error) {
	if in.Size() > MaxImage {
		return nil, fmt.Errorf("%w: %d bytes, at most %d are read", ErrImage, in.Size(), MaxImage)
	}
	file, err := pe.NewFile(in)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrImage, err)
	}
	var peOffset [4]byte // the field of the DOS header through which pe.NewFile has found the PE signature
	if _, err := in.ReadAt(peOffset[:], 0x3C); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrImage, err)
	}

	// The optional header follows the 4-byte signature and the file header. It holds the checksum at offset 64, and the table
	// of up to 16 data directories at offset 96 (PE32) or 112 (PE32+).
	optionalAt := int(binary.LittleEndian.Uint32(peOffset[:])) + 4 + binary.Size(pe.FileHeader{})
	p := &program{file: in, sections: file.Sections, checksumOffset: optionalAt + 64}
	var directoriesOffset int
	var directories []pe.DataDirectory
	switch h := file.OptionalHeader.(type) {
	case *pe.OptionalHeader32:
		p.headersSize = int(h.SizeOfHeaders)
		directoriesOffset = optionalAt + 96
		directories = h.DataDirectory[:min(h.NumberOfRvaAndSizes, 16)]
	case *pe.OptionalHeader64:
		p.headersSize = int(h.SizeOfHeaders)
		directoriesOffset = optionalAt + 112
		directories = h.DataDirectory[:min(h.NumberOfRvaAndSizes, 16)]
	default:
		return nil, fmt.Errorf("%w: it has no optional header", ErrImage)
	}
	p.certEntryOffset = directoriesOffset + pe.IMAGE_DIRECTORY_ENTRY_SECURITY*directoryEntrySize
	if len(directories) <= pe.IMAGE_DIRECTORY_ENTRY_SECURITY {
		return nil, fmt.Errorf("%w: it has no certificate table entry", ErrImage)
	}
	p.signaturesSize = int(directories[pe.IMAGE_DIRECTORY_ENTRY_SECURITY].Size)

	size := int(in.Size())
	if p.headersSize < p.certEntryOffset+directoryEntrySize || p.headersSize > size || p.signaturesSize > size-p.headersSize {
		return nil, fmt.Errorf("%w: its headers do not fit its size", ErrImage)
	}
	return p, nil
}

// authenticodeDigest returns the Authenticode hash of the program, which is what firmware measures. It covers everything
// except the checksum, the signatures, and the directory entry that locates the signatures.
func (p *program) authenticodeDigest(kind Kind) ([]byte, error) {
	parts := []*io.SectionReader{
		p.byteRange(0, p.checksumOffset),
		p.byteRange(p.checksumOffset+checksumSize, p.certEntryOffset),
		p.byteRange(p.certEntryOffset+directoryEntrySize, p.headersSize),
	}
	sections := slices.DeleteFunc(slices.Clone(p.sections), func(s *pe.Section) bool { return s.Size == 0 })
	slices.SortStableFunc(sections, func(a, b *pe.Section) int { return cmp.Compare(a.Offset, b.Offset) })
	end := p.headersSize
	for _, s := range sections {
		if uint64(s.Offset)+uint64(s.Size) > uint64(p.file.Size()) || int(s.Offset) < end {
			return nil, fmt.Errorf("%w: section %q is out of bounds, or overlaps another", ErrImage, s.Name)
		}
		end = int(s.Offset + s.Size)
		parts = append(parts, p.byteRange(int(s.Offset), end))
	}
	// What follows the sections is hashed too, up to the signatures.
	if signaturesStart := int(p.file.Size()) - p.signaturesSize; signaturesStart > end {
		parts = append(parts, p.byteRange(end, signaturesStart))
	}
	return kind.sumParts(parts...)
}

func (p *program) byteRange(start, end int) *io.SectionReader {
	return io.NewSectionReader(p.file, int64(start), int64(end-start))
}

// sumParts is like sum, but hashes parts of files. It reads each part from its start.
func (k Kind) sumParts(parts ...*io.SectionReader) ([]byte, error) {
	h := k.newHash()
	for _, part := range parts {
		if _, err := io.CopyN(h, io.NewSectionReader(part, 0, part.Size()), part.Size()); err != nil {
			return nil, fmt.Errorf("measure: read the image: %w", err)
		}
	}
	return h.Sum(nil), nil
}

// readSection returns the contents of a small section, or nil if the program has no such section.
func (p *program) readSection(name string) ([]byte, error) {
	in, err := p.openSection(name)
	if in == nil { // err is nil too if the section is missing
		return nil, err
	}
	if in.Size() > maxSmallSection {
		return nil, fmt.Errorf("%w: section %s has %d bytes, at most %d are read", ErrImage, name, in.Size(), maxSmallSection)
	}
	data := make([]byte, in.Size())
	if _, err := io.ReadFull(in, data); err != nil {
		return nil, fmt.Errorf("measure: read the image: %w", err)
	}
	return data, nil
}

// openSection returns a reader for the named section as it is loaded into memory, or nil if the section is missing or
// empty. Several sections with that name are an error.
func (p *program) openSection(name string) (*io.SectionReader, error) {
	var found *pe.Section
	for _, s := range p.sections {
		if s.Name != name {
			continue
		}
		if found != nil {
			return nil, fmt.Errorf("%w: it has several sections %s, so several ways to boot", ErrImage, name)
		}
		found = s
	}
	if found == nil || found.VirtualSize == 0 {
		return nil, nil
	}
	start := uint64(found.Offset)
	size := uint64(found.VirtualSize)
	if size > uint64(found.Size) || start+size > uint64(p.file.Size()) {
		return nil, fmt.Errorf("%w: section %s is larger than its data", ErrImage, name)
	}
	return p.byteRange(int(start), int(start+size)), nil
}

// stubVersion returns the version of systemd-stub in a unified kernel image, or 0 for other programs.
func (p *program) stubVersion() (version int) {
	magic, err := p.readSection(".sdmagic")
	if err != nil {
		return 0
	}
	_, text, found := strings.Cut(string(magic), "systemd-stub ")
	if !found {
		return 0
	}
	if _, err := fmt.Fscanf(io.LimitReader(strings.NewReader(text), 8), "%d", &version); err != nil {
		return 0
	}
	return version
}
