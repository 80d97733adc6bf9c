package measure

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"unicode/utf16"
)

// Errors of Boot.
var (
	ErrDisk = errors.New("measure: no GPT partition table at the start of the disk")
	ErrBoot = errors.New("measure: these files do not boot together")
)

// Boot is how a machine starts, as far as its registers depend on it.
type Boot struct {
	Kind Kind // of the registers to compute

	// Kernel is a unified kernel image with systemd's stub, or a kernel with an EFI stub.
	Kernel []byte
	// KernelFile is read in place of Kernel, if it is not nil. The image then takes no memory.
	KernelFile *io.SectionReader
	// Initrd is the initial file system of a kernel alone.
	Initrd []byte
	// InitrdReader is read to its end in place of Initrd, if it is not nil. The file then takes no memory.
	InitrdReader io.Reader
	// Cmdline is the command line of a kernel alone, or one that the host gives to a unified kernel image in place of its own. With Secure Boot
	// such an image ignores it.
	Cmdline string
	// Disk is the start of the disk that the firmware boots a unified kernel image from: DiskStart bytes. It is nil if the host hands the kernel to
	// the firmware, as QEMU does with -kernel. An EC2 instance always boots from a disk, so NitroPCR needs it only for PCR 5.
	Disk []byte
	// Memory is the size of the machine's memory in bytes, for a kernel alone that QEMU changes before the firmware sees it: with EDK2 before
	// 2025.05. It is 0 if the firmware gets the kernel as it is.
	Memory uint64
	// SecureBoot says that the firmware checks signatures. systemd's stub then starts its kernel without measuring it once more.
	SecureBoot bool
	// OldFirmware says that the firmware is EDK2's from before 2024.11. In a TDX guest it measures the end of its part into RTMR0 in place of RTMR1.
	OldFirmware bool
}

// DiskStart is how many bytes of a disk hold its partition table.
const DiskStart = 1 << 20

// step is a measurement in terms of a TPM's registers.
type step struct {
	pcr  int
	kind EventType
	data []byte // what is hashed
	hash []byte // in place of the data
	text string // what the event is about

	cmdline string // if the event is the kernel's command line
}

// Log returns the events to be expected of a boot. It has those registers alone that follow from the files: PCR 4, 5, 9, 11 and 12 of a TPM, and
// RTMR1 and RTMR2 of a TDX guest. NitroPCR also has PCR 2, for a firmware that runs no driver. Firmware is that of EDK2.
func (b *Boot) Log() (*Log, error) {
	initrd, err := hashInitrd(b.Kind, b.Initrd, b.InitrdReader)
	if err != nil {
		return nil, err
	}
	file := cmp.Or(b.KernelFile, inMemory(b.Kernel))
	if b.Memory > 0 {
		if file, err = b.patched(file, initrd); err != nil {
			return nil, err
		}
	}
	kernel, err := openProgram(file)
	if err != nil {
		return nil, err
	}
	digest, err := kernel.digest(b.Kind)
	if err != nil {
		return nil, err
	}
	var gpt []byte
	if b.Disk != nil {
		if gpt, err = partitions(b.Disk); err != nil {
			return nil, err
		}
	}
	started := step{pcr: 4, kind: evApplication, hash: digest, text: "the image"}
	var steps []step
	if !b.bootsFromDisk() { // the firmware loads what the host gives it before it goes through its boot options
		steps = append(steps, started)
	}
	steps = append(steps, firmwareSteps(b.Kind, b.OldFirmware)...)
	if gpt != nil {
		steps = append(steps, step{pcr: 5, kind: evGPT, data: gpt})
	}
	if b.bootsFromDisk() {
		steps = append(steps, started)
	}
	inner, err := b.inner(kernel, initrd)
	if err != nil {
		return nil, err
	}
	steps = slices.Concat(steps, inner, leavingSteps())
	if gpt == nil && b.bootsFromDisk() { // PCR 5 would lack the partition table
		steps = slices.DeleteFunc(steps, func(s step) bool { return s.pcr == 5 })
	}
	l := logOf(b.Kind, steps)
	if version := kernel.stubVersion(); version >= ownLoaderStub {
		l.Unchecked = append(l.Unchecked, fmt.Sprintf("the measurements of systemd-stub %d are derived from its source code, and were not confirmed by a boot log", version))
	}
	return l, nil
}

func (b *Boot) bootsFromDisk() bool { return b.Disk != nil || b.Kind == NitroPCR }

// hashedFile is all that measurements need of an initial file system. The digest is nil if there is none.
type hashedFile struct {
	digest []byte
	size   uint64
}

func hashInitrd(kind Kind, data []byte, r io.Reader) (hashedFile, error) {
	if r == nil {
		if data == nil {
			return hashedFile{}, nil
		}
		r = bytes.NewReader(data)
	}
	h := kind.hash()
	n, err := io.Copy(h, r)
	if err != nil {
		return hashedFile{}, fmt.Errorf("measure: read the initial file system: %w", err)
	}
	return hashedFile{h.Sum(nil), uint64(n)}, nil
}

// firmwareSteps is what the firmware measures before it starts the first program of its boot options.
func firmwareSteps(kind Kind, old bool) []step {
	steps := []step{{pcr: 4, kind: evAction, data: []byte("Calling EFI Application from Boot Option")}}
	if kind == RTMR && old {
		return steps
	}
	if kind == NitroPCR {
		steps = append(steps, step{pcr: 2, kind: evSeparator, data: make([]byte, 4)})
	}
	return append(steps, step{pcr: 4, kind: evSeparator, data: make([]byte, 4)}, step{pcr: 5, kind: evSeparator, data: make([]byte, 4)})
}

// leavingSteps is what the firmware measures when Linux takes over.
func leavingSteps() []step {
	return []step{
		{pcr: 5, kind: evAction, data: []byte("Exit Boot Services Invocation")},
		{pcr: 5, kind: evAction, data: []byte("Exit Boot Services Returned with Success")},
	}
}

// patched is the kernel with what QEMU writes into the header that Linux has for boot loaders (Documentation/arch/x86/boot.rst): where it puts
// command line and initial file system.
func (b *Boot) patched(kernel *io.SectionReader, initrd hashedFile) (*io.SectionReader, error) {
	k := make([]byte, min(kernel.Size(), 0x1000))
	if n, err := kernel.ReadAt(k, 0); n < len(k) {
		return nil, fmt.Errorf("measure: read the image: %w", err)
	}
	changed := io.NewSectionReader(newStart{k, kernel}, 0, kernel.Size())
	if len(k) < 0x1000 || !bytes.Equal(k[0x202:0x206], []byte("HdrS")) || binary.LittleEndian.Uint16(k[0x206:]) < 0x20C || k[0x211]&1 == 0 {
		return nil, fmt.Errorf("%w: QEMU would not patch this kernel; leave out the memory size", ErrBoot)
	}
	const loader, heap, kernelAt, cmdlineAt = 0xB0, 0x80, 0x10000, 0x20000
	k[0x210] = loader
	k[0x211] |= heap
	binary.LittleEndian.PutUint16(k[0x224:], cmdlineAt-kernelAt-0x200)
	binary.LittleEndian.PutUint32(k[0x228:], cmdlineAt)
	if initrd.digest == nil {
		return changed, nil
	}
	const acpi = 0x28000 // what QEMU keeps free for ACPI tables
	low := lowMemory(b.Memory)
	limit := uint64(binary.LittleEndian.Uint32(k[0x22C:]))
	if k[0x236]&2 != 0 { // the kernel takes it above 4 GiB
		limit = 1<<32 - 1
	}
	if low < acpi+initrd.size+1 {
		return nil, fmt.Errorf("%w: the initial file system does not fit into %d bytes of memory", ErrBoot, b.Memory)
	}
	limit = min(limit, low-acpi-1)
	binary.LittleEndian.PutUint32(k[0x218:], uint32(limit-initrd.size)&^4095)
	binary.LittleEndian.PutUint32(k[0x21C:], uint32(initrd.size))
	return changed, nil
}

// newStart is a file with other bytes at its start.
type newStart struct {
	start []byte
	file  io.ReaderAt
}

func (f newStart) ReadAt(p []byte, at int64) (int, error) {
	n, err := f.file.ReadAt(p, at)
	if n > 0 && at < int64(len(f.start)) {
		copy(p[:n], f.start[at:])
	}
	return n, err
}

// logOf puts the steps into the registers of the kind.
func logOf(kind Kind, steps []step) *Log {
	l := &Log{Kind: kind}
	for _, s := range steps {
		l.NoPhases = l.NoPhases || slices.Contains(strings.Fields(s.cmdline), "efi=noruntime")
		register := s.pcr
		if kind == RTMR { // UEFI 2.10, section 38.4.1
			if s.kind == evSeparator && s.pcr == 5 {
				continue // one for the whole register
			}
			register = 1
			if s.pcr >= 8 {
				register = 2
			}
		}
		e := Event{Number: len(l.Events) + 1, Register: register, Type: s.kind, Digest: s.hash, Data: s.data}
		if e.Digest == nil {
			e.Digest = kind.sum(s.data)
		}
		if s.text != "" {
			e.Data, e.subject = nil, s.text
		}
		l.Events = append(l.Events, e)
	}
	return l
}

// inner is what the program itself measures once it runs.
func (b *Boot) inner(image *program, initrd hashedFile) ([]step, error) {
	linux, err := image.openSection(".linux")
	if err != nil {
		return nil, err
	}
	if linux == nil {
		if b.bootsFromDisk() {
			return nil, fmt.Errorf("%w: a kernel alone gets its command line from a boot loader, whose events cannot be predicted from the files", ErrBoot)
		}
		cmdline := b.Cmdline
		if initrd.digest != nil {
			cmdline = strings.TrimSpace(cmdline + " initrd=initrd") // EDK2 adds it
		}
		return linuxSteps(cmdline, initrd.digest), nil
	}
	if initrd.digest != nil {
		return nil, fmt.Errorf("%w: a unified kernel image already contains its initial file system", ErrBoot)
	}
	return b.stub(image, linux)
}

// linuxSteps is what the EFI stub of Linux measures, in TDX guests from Linux 6.9 on.
func linuxSteps(cmdline string, initrdDigest []byte) []step {
	steps := []step{{pcr: 9, kind: evEventTag, data: utf16Bytes(cmdline), text: "command line of the kernel", cmdline: cmdline}}
	if initrdDigest != nil {
		steps = append(steps, step{pcr: 9, kind: evEventTag, hash: initrdDigest, text: "initial file system"})
	}
	return steps
}

func utf16Bytes(text string) []byte {
	var b []byte
	for _, unit := range utf16.Encode([]rune(text + "\x00")) {
		b = binary.LittleEndian.AppendUint16(b, unit)
	}
	return b
}

// Versions of systemd's stub whose measurements are known.
const (
	firstStub    = 252
	firstStubTDX = 256
	lastStub     = 260
	// ownLoaderStub is the first that loads its kernel without the firmware, which would measure it.
	ownLoaderStub = 258
)

// stubSections are the sections that systemd's stub measures, in its order, and the version from which on it does.
var stubSections = []struct {
	name  string
	since int
}{
	{".linux", 252}, {".osrel", 252}, {".cmdline", 252}, {".initrd", 252}, {".ucode", 256}, {".splash", 252}, {".dtb", 252}, {".uname", 253},
	{".sbat", 254}, {".pcrpkey", 252}, {".profile", 257}, {".dtbauto", 257}, {".hwids", 257},
	{".efifw", 258},
}

// stub is what systemd's stub and then its kernel measure.
func (b *Boot) stub(image *program, linux *io.SectionReader) ([]step, error) {
	version := image.stubVersion()
	if version > lastStub {
		return nil, fmt.Errorf("%w: it begins with systemd-stub %d. From version %d on the stub gives each machine a random secret in its initial file system, so PCR 9 and RTMR2 are different on each. Build the image with one up to version %d",
			ErrImage, version, lastStub+1, lastStub)
	}
	if version < firstStub || (b.Kind == RTMR && version < firstStubTDX) {
		return nil, fmt.Errorf("%w: it begins with systemd-stub %d. Versions %d to %d are supported (%d or later in TDX guests). For other versions, read the measurement registers from the log of a first boot",
			ErrImage, version, firstStub, lastStub, firstStubTDX)
	}
	var steps []step
	parts := make(map[string]*io.SectionReader)
	for _, s := range stubSections {
		data, err := image.openSection(s.name)
		if err != nil {
			return nil, err
		}
		if data == nil || version < s.since {
			continue
		}
		parts[s.name] = data
		digest, err := b.Kind.sumParts(data)
		if err != nil {
			return nil, err
		}
		steps = append(steps,
			step{pcr: 11, kind: evIPL, data: []byte(s.name + "\x00"), text: "name of section " + s.name},
			step{pcr: 11, kind: evIPL, hash: digest, text: "section " + s.name})
	}
	own, err := image.section(".cmdline")
	if err != nil {
		return nil, err
	}
	cmdline := string(bytes.TrimRight(own, "\x00"))
	if b.Cmdline != "" && !b.SecureBoot {
		cmdline = b.Cmdline
		steps = append(steps, step{pcr: 12, kind: evIPL, data: utf16Bytes(strings.TrimSpace(cmdline)), text: "command line from the host"})
	}
	if !b.SecureBoot && version < ownLoaderStub { // the firmware loads the kernel, and measures it again
		inner, err := openProgram(linux)
		if err != nil {
			return nil, err
		}
		digest, err := inner.digest(b.Kind)
		if err != nil {
			return nil, err
		}
		steps = append(steps, step{pcr: 4, kind: evApplication, hash: digest, text: "the kernel in the image"})
	}
	// The stub adds files to the initial file system, each in an archive of its own.
	var initrds []*io.SectionReader
	for _, name := range []string{".ucode", ".initrd"} {
		if parts[name] != nil {
			initrds = append(initrds, parts[name])
		}
	}
	for _, file := range []struct {
		name, section string
		since         int
	}{
		{"tpm2-pcr-signature.json", ".pcrsig", 252}, {"tpm2-pcr-public-key.pem", ".pcrpkey", 252},
		{"os-release", ".osrel", 257}, {"profile", ".profile", 257},
	} {
		data, err := image.section(file.section)
		if err != nil {
			return nil, err
		}
		if data != nil && version >= file.since {
			initrds = append(initrds, inMemory(archive(file.name, data)))
		}
	}
	joined, err := joinedDigest(b.Kind, initrds)
	if err != nil {
		return nil, err
	}
	return append(steps, linuxSteps(strings.TrimSpace(cmdline), joined)...), nil
}

// joinedDigest is the hash of the initial file system that the kernel gets, or nil. The stub pads the parts only if there are several.
func joinedDigest(kind Kind, parts []*io.SectionReader) ([]byte, error) {
	if len(parts) == 0 {
		return nil, nil
	}
	var padded []*io.SectionReader
	for _, part := range parts {
		if padded = append(padded, part); len(parts) > 1 {
			padded = append(padded, inMemory(make([]byte, -part.Size()&3)))
		}
	}
	return kind.sumParts(padded...)
}

func aligned(b []byte) []byte { return append(b, make([]byte, -len(b)&3)...) }

// archive is a cpio archive with one file in the directory /.extra, as systemd's stub writes it.
func archive(name string, data []byte) []byte {
	var b []byte
	entry := func(inode, mode, links int, name string, data []byte) {
		b = fmt.Appendf(b, "070701%08x%08x%08x%08x%08x%08x%08x%08x%08x%08x%08x%08x%08x", inode, mode, 0, 0, links, 0, len(data), 0, 0, 0, 0, len(name)+1, 0)
		b = aligned(append(b, name+"\x00"...))
		b = aligned(append(b, data...))
	}
	entry(1, 0o040555, 1, ".extra", nil)
	entry(2, 0o100444, 1, ".extra/"+name, data)
	end := len(b)
	entry(0, 0, 1, "TRAILER!!!", nil)
	copy(b[end:], bytes.ToUpper(b[end:])) // the stub writes this one in capitals
	return b
}

// partitions returns what firmware measures of a disk: the header of the partition table, and the partitions in use.
func partitions(disk []byte) ([]byte, error) {
	const sector, headerSize = 512, 92
	if len(disk) < sector+headerSize || !bytes.HasPrefix(disk[sector:], []byte("EFI PART")) {
		return nil, ErrDisk
	}
	header := disk[sector : sector+headerSize]
	start, count, size := binary.LittleEndian.Uint64(header[72:]), binary.LittleEndian.Uint32(header[80:]), binary.LittleEndian.Uint32(header[84:])
	if size < 128 || size > sector || count > 1024 || start > DiskStart/sector || start*sector+uint64(count)*uint64(size) > uint64(len(disk)) {
		return nil, fmt.Errorf("%w: %d partitions of %d bytes from sector %d on", ErrDisk, count, size, start)
	}
	var used []byte
	n := 0
	for i := range int(count) {
		entry := disk[int(start)*sector+i*int(size):][:size]
		if !bytes.Equal(entry[:16], make([]byte, 16)) {
			used, n = append(used, entry...), n+1
		}
	}
	return append(binary.LittleEndian.AppendUint64(bytes.Clone(header), uint64(n)), used...), nil
}
