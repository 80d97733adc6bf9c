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

// ErrImage says that a file is not an EFI program, or none that can be measured.
var ErrImage = errors.New("measure: not an EFI binary")

// program is an EFI program: a PE file.
type program struct {
	file     *io.SectionReader
	raw      []byte // nil unless the whole file is in memory
	sections []*pe.Section

	headers, checksum, certificate int // size of the headers; where the checksum and the entry for signatures are
	signatures                     int // size of the signatures at the end
}

// maxSmallSection bounds the sections that are read into memory, such as a command line or a key, in bytes.
const maxSmallSection = 16 << 20

func inMemory(raw []byte) *io.SectionReader {
	return io.NewSectionReader(bytes.NewReader(raw), 0, int64(len(raw)))
}

// parseProgram is openProgram for a file in memory.
func parseProgram(raw []byte) (*program, error) {
	p, err := openProgram(inMemory(raw))
	if err == nil {
		p.raw = raw
	}
	return p, err
}

// openProgram reads the headers of a PE file.
func openProgram(in *io.SectionReader) (*program, error) {
	if in.Size() > MaxImage {
		return nil, fmt.Errorf("%w: %d bytes, at most %d are read", ErrImage, in.Size(), MaxImage)
	}
	file, err := pe.NewFile(in)
	var start [4]byte
	if err == nil {
		_, err = in.ReadAt(start[:], 0x3C) // pe.NewFile has found the headers there
	}
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrImage, err)
	}
	p, size := &program{file: in, sections: file.Sections}, int(in.Size())
	optional := int(binary.LittleEndian.Uint32(start[:])) + 4 + binary.Size(pe.FileHeader{})
	p.checksum = optional + 64
	var directories []pe.DataDirectory
	switch h := file.OptionalHeader.(type) {
	case *pe.OptionalHeader32:
		p.headers, p.certificate, directories = int(h.SizeOfHeaders), optional+96, h.DataDirectory[:min(h.NumberOfRvaAndSizes, 16)]
	case *pe.OptionalHeader64:
		p.headers, p.certificate, directories = int(h.SizeOfHeaders), optional+112, h.DataDirectory[:min(h.NumberOfRvaAndSizes, 16)]
	default:
		return nil, fmt.Errorf("%w: it has no optional header", ErrImage)
	}
	p.certificate += pe.IMAGE_DIRECTORY_ENTRY_SECURITY * 8
	if len(directories) <= pe.IMAGE_DIRECTORY_ENTRY_SECURITY {
		return nil, fmt.Errorf("%w: it has no certificate table entry", ErrImage)
	}
	p.signatures = int(directories[pe.IMAGE_DIRECTORY_ENTRY_SECURITY].Size)
	if p.headers < p.certificate+8 || p.headers > size || p.signatures > size-p.headers {
		return nil, fmt.Errorf("%w: its headers do not fit its size", ErrImage)
	}
	return p, nil
}

// digest is the Authenticode hash, which firmware measures: of all but the checksum, the signatures and where they are.
func (p *program) digest(kind Kind) ([]byte, error) {
	parts := []*io.SectionReader{p.part(0, p.checksum), p.part(p.checksum+4, p.certificate), p.part(p.certificate+8, p.headers)}
	sections := slices.DeleteFunc(slices.Clone(p.sections), func(s *pe.Section) bool { return s.Size == 0 })
	slices.SortStableFunc(sections, func(a, b *pe.Section) int { return cmp.Compare(a.Offset, b.Offset) })
	end := p.headers
	for _, s := range sections {
		if uint64(s.Offset)+uint64(s.Size) > uint64(p.file.Size()) || int(s.Offset) < end {
			return nil, fmt.Errorf("%w: section %q is out of bounds, or overlaps another", ErrImage, s.Name)
		}
		end = int(s.Offset + s.Size)
		parts = append(parts, p.part(int(s.Offset), end))
	}
	// What follows the sections is hashed too, up to the signatures.
	if rest := int(p.file.Size()) - p.signatures; rest > end {
		parts = append(parts, p.part(end, rest))
	}
	return kind.sumParts(parts...)
}

func (p *program) part(start, end int) *io.SectionReader {
	return io.NewSectionReader(p.file, int64(start), int64(end-start))
}

// sumParts is sum for parts of files. Each is read from its start.
func (k Kind) sumParts(parts ...*io.SectionReader) ([]byte, error) {
	h := k.hash()
	for _, part := range parts {
		if _, err := io.CopyN(h, io.NewSectionReader(part, 0, part.Size()), part.Size()); err != nil {
			return nil, fmt.Errorf("measure: read the image: %w", err)
		}
	}
	return h.Sum(nil), nil
}

// section is openSection for a small section, which it reads.
func (p *program) section(name string) ([]byte, error) {
	in, err := p.openSection(name)
	if in == nil {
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

// openSection returns the data of the one section with a name, as they are in memory; nil if there is none.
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
	start, size := uint64(found.Offset), uint64(found.VirtualSize)
	if size > uint64(found.Size) || start+size > uint64(p.file.Size()) {
		return nil, fmt.Errorf("%w: section %s is larger than its data", ErrImage, name)
	}
	return p.part(int(start), int(start+size)), nil
}

// stubVersion is the version of the systemd-stub that a unified kernel image begins with; 0 for other programs.
func (p *program) stubVersion() (version int) {
	magic, err := p.section(".sdmagic")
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
