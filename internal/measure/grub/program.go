package grub

import (
	"bytes"
	"debug/elf"
	"debug/pe"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"
)

// ErrProgram says that a file is not GRUB's program for UEFI.
var ErrProgram = errors.New("grub: not a GRUB binary for UEFI")

// Program is what GRUB's own program decides.
type Program struct {
	Prefix  string   // directory of its configuration
	Modules []string // that it has inside
	// Twice says that it opens its first configuration file once to see whether it is there, and again to run it. GRUB measures both. Versions that look
	// for it on other partitions do so.
	Twice bool
	Disk  bool // it has files inside
}

func (p *Program) has(module string) bool { return slices.Contains(p.Modules, module) }

// Stub reports whether GRUB starts Linux by its EFI stub, which then measures command line and initial file system once more.
func (p *Program) Stub() bool { return p.has("peimage") }

// Types of what is in the section of modules (include/grub/kernel.h).
const (
	objectELF    = 0
	objectDisk   = 1
	objectConfig = 2
	objectPrefix = 3
)

// ParseProgram reads the modules and the directory that the program was built with.
func ParseProgram(raw []byte) (*Program, error) {
	file, err := pe.NewFile(bytes.NewReader(raw))
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrProgram, err)
	}
	section := file.Section("mods")
	if section == nil {
		return nil, fmt.Errorf("%w: it has no modules", ErrProgram)
	}
	data, err := section.Data()
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrProgram, err)
	}
	// Magic number and padding, 4 bytes each, then offset and size, 8 bytes each.
	const head, magic = 24, "mimg"
	if len(data) < head || string(data[:4]) != magic {
		return nil, fmt.Errorf("%w: its modules are not for 64 bits", ErrProgram)
	}
	start, size := binary.LittleEndian.Uint64(data[8:]), binary.LittleEndian.Uint64(data[16:])
	if start < head || size < start || size > uint64(len(data)) {
		return nil, fmt.Errorf("%w: its modules do not fit into their section", ErrProgram)
	}
	p := &Program{}
	for data = data[start:size]; len(data) > 0; {
		const object = 8 // type and size
		if len(data) < object {
			return nil, fmt.Errorf("%w: truncated module", ErrProgram)
		}
		n := binary.LittleEndian.Uint32(data[4:])
		if n < object || uint64(n) > uint64(len(data)) {
			return nil, fmt.Errorf("%w: a module of %d bytes", ErrProgram, n)
		}
		if err := p.add(binary.LittleEndian.Uint32(data), data[object:n]); err != nil {
			return nil, err
		}
		data = data[n:]
	}
	if p.Prefix == "" || !p.has("normal") || !p.has("tpm") {
		return nil, fmt.Errorf("%w: it lacks the directory of its configuration, or one of the modules normal and tpm", ErrProgram)
	}
	return p, nil
}

func (p *Program) add(kind uint32, data []byte) error {
	switch kind {
	case objectPrefix:
		p.Prefix, _, _ = strings.Cut(string(data), "\x00")
		if !strings.HasPrefix(p.Prefix, "/") {
			return fmt.Errorf("%w: its configuration is in %q, which is not a directory of its own partition", ErrUnsupported, p.Prefix)
		}
	case objectDisk:
		p.Disk = true
	case objectConfig:
		return fmt.Errorf("%w: a configuration embedded in the GRUB binary", ErrUnsupported)
	case objectELF:
		file, err := elf.NewFile(bytes.NewReader(data))
		if err != nil {
			return fmt.Errorf("%w: %w", ErrProgram, err)
		}
		if slices.ContainsFunc(file.Sections, func(s *elf.Section) bool { return s.Flags&elf.SHF_COMPRESSED != 0 }) {
			return fmt.Errorf("%w: a compressed module", ErrProgram) // GRUB has none, and it could take any amount of memory
		}
		section := file.Section(".modname")
		if section == nil {
			return fmt.Errorf("%w: a module without a name", ErrProgram)
		}
		name, err := section.Data()
		if err != nil {
			return fmt.Errorf("%w: %w", ErrProgram, err)
		}
		module, _, _ := strings.Cut(string(name), "\x00")
		p.Modules = append(p.Modules, module)
		if module == "normal" {
			symbols, err := file.Symbols()
			if err != nil && !errors.Is(err, elf.ErrNoSymbols) {
				return fmt.Errorf("%w: %w", ErrProgram, err)
			}
			p.Twice = slices.ContainsFunc(symbols, func(s elf.Symbol) bool { return s.Name == "grub_device_iterate" })
		}
	}
	return nil
}
