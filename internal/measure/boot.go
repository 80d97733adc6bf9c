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

// Boot describes how a machine boots, as far as that affects its measurement registers.
type Boot struct {
	Kind Kind // of the registers to compute

	// Kernel is a unified kernel image with systemd's stub, or a kernel with an EFI stub.
	Kernel []byte
	// KernelFile, if it is not nil, is read instead of Kernel, so that the image need not be held in memory.
	KernelFile *io.SectionReader
	// Initrd is the initial file system of a plain kernel. A unified kernel image contains its own.
	Initrd []byte
	// InitrdReader, if it is not nil, is read to its end instead of Initrd, so that the file need not be held in memory.
	InitrdReader io.Reader
	// Cmdline is the command line of a plain kernel. For a unified kernel image it is a command line from the host, which
	// replaces the image's own. With Secure Boot, the image ignores it.
	Cmdline string
	// Disk is the first DiskStart bytes of the disk from which the firmware boots a unified kernel image. It is nil if the
	// host passes the kernel to the firmware, as QEMU does with -kernel. An EC2 instance always boots from a disk, so
	// NitroPCR needs this field only for PCR 5.
	Disk []byte
	// Memory is the size of the machine's memory in bytes. Set it only for a plain kernel that QEMU patches before the
	// firmware measures it, which is the case with EDK2 before 2025.05. It is 0 if the firmware gets the kernel unchanged.
	Memory uint64
	// SecureBoot indicates that the firmware checks signatures. systemd's stub then starts its kernel without measuring it
	// a second time.
	SecureBoot bool
	// OldFirmware indicates that the firmware is EDK2 from before 2024.11. In a TDX guest, that firmware measures the
	// separator that ends its stage of the boot into RTMR0 instead of RTMR1.
	OldFirmware bool
}

// DiskStart is the number of bytes at the start of a disk that hold its partition table.
const DiskStart = 1 << 20

// step is one expected measurement. It names a PCR even for a TDX guest; buildLog maps PCRs to RTMRs.
type step struct {
	pcr       int
	eventType EventType
	data      []byte // the data that is hashed
	digest    []byte // if set, it is used instead of the hash of data
	subject   string // what the event is about

	cmdline string // set if the event measures the kernel's command line
}

// Log returns the events that a boot with EDK2's firmware is expected to measure. It covers only the registers that can
// be computed from the files: PCR 4, 5, 9, 11 and 12 of a TPM, and RTMR1 and RTMR2 of a TDX guest. For NitroPCR it also
// covers PCR 2, assuming that the firmware runs no driver.
func (b *Boot) Log() (*Log, error) {
	initrd, err := hashInitrd(b.Kind, b.Initrd, b.InitrdReader)
	if err != nil {
		return nil, err
	}
	file := cmp.Or(b.KernelFile, inMemory(b.Kernel))
	if b.Memory > 0 {
		file, err = b.patchKernel(file, initrd)
		if err != nil {
			return nil, err
		}
	}
	kernel, err := openProgram(file)
	if err != nil {
		return nil, err
	}
	digest, err := kernel.authenticodeDigest(b.Kind)
	if err != nil {
		return nil, err
	}
	var gpt []byte
	if b.Disk != nil {
		gpt, err = gptEventData(b.Disk)
		if err != nil {
			return nil, err
		}
	}

	loadImage := step{pcr: 4, eventType: evApplication, digest: digest, subject: "the image"}
	var steps []step
	if !b.bootsFromDisk() { // the firmware loads the host's kernel before it goes through its boot options
		steps = append(steps, loadImage)
	}
	steps = append(steps, firmwareSteps(b.Kind, b.OldFirmware)...)
	if gpt != nil {
		steps = append(steps, step{pcr: 5, eventType: evGPT, data: gpt})
	}
	if b.bootsFromDisk() {
		steps = append(steps, loadImage)
	}
	imageSteps, err := b.imageSteps(kernel, initrd)
	if err != nil {
		return nil, err
	}
	steps = slices.Concat(steps, imageSteps, exitBootServicesSteps())
	if gpt == nil && b.bootsFromDisk() { // PCR 5 cannot be computed without the partition table
		steps = slices.DeleteFunc(steps, func(s step) bool { return s.pcr == 5 })
	}

	l := buildLog(b.Kind, steps)
	if version := kernel.stubVersion(); version >= ownLoaderStub {
		l.Unchecked = append(l.Unchecked,
			fmt.Sprintf("the measurements of systemd-stub %d are derived from its source code, and were not confirmed by a boot log", version))
	}
	return l, nil
}

func (b *Boot) bootsFromDisk() bool { return b.Disk != nil || b.Kind == NitroPCR }

// hashedFile holds the digest and size of an initial file system, which is all that the measurements depend on. The
// digest is nil if the boot has no initial file system.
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
	h := kind.newHash()
	n, err := io.Copy(h, r)
	if err != nil {
		return hashedFile{}, fmt.Errorf("measure: read the initial file system: %w", err)
	}
	return hashedFile{h.Sum(nil), uint64(n)}, nil
}

// firmwareSteps returns what the firmware measures before it starts the first program of its boot options. For oldFirmware,
// see Boot.OldFirmware.
func firmwareSteps(kind Kind, oldFirmware bool) []step {
	steps := []step{{pcr: 4, eventType: evAction, data: []byte("Calling EFI Application from Boot Option")}}
	if kind == RTMR && oldFirmware {
		return steps
	}
	if kind == NitroPCR {
		steps = append(steps, step{pcr: 2, eventType: evSeparator, data: make([]byte, 4)})
	}
	return append(steps,
		step{pcr: 4, eventType: evSeparator, data: make([]byte, 4)},
		step{pcr: 5, eventType: evSeparator, data: make([]byte, 4)})
}

// exitBootServicesSteps returns what the firmware measures when Linux takes over.
func exitBootServicesSteps() []step {
	return []step{
		{pcr: 5, eventType: evAction, data: []byte("Exit Boot Services Invocation")},
		{pcr: 5, eventType: evAction, data: []byte("Exit Boot Services Returned with Success")},
	}
}

// Offsets of fields in the setup header of Linux (Documentation/arch/x86/boot.rst).
const (
	setupMagic         = 0x202
	setupVersion       = 0x206
	setupTypeOfLoader  = 0x210
	setupLoadFlags     = 0x211
	setupRamdiskImage  = 0x218
	setupRamdiskSize   = 0x21C
	setupHeapEnd       = 0x224
	setupCmdlinePtr    = 0x228
	setupInitrdAddrMax = 0x22C
	setupXLoadFlags    = 0x236
)

// patchKernel returns the kernel as QEMU passes it to the firmware. QEMU writes the addresses of the command line and
// of the initial file system into the kernel's setup header.
func (b *Boot) patchKernel(kernel *io.SectionReader, initrd hashedFile) (*io.SectionReader, error) {
	const (
		minProtocol      = 0x20C // version 2.12 of the boot protocol
		loadedHigh       = 0x01  // in loadflags
		canUseHeap       = 0x80  // in loadflags
		canLoadAbove4GiB = 0x02  // in xloadflags

		qemuLoaderID = 0xB0
		kernelAt     = 0x10000
		cmdlineAt    = 0x20000
		acpiReserved = 0x28000 // what QEMU keeps free for ACPI tables
	)
	header := make([]byte, min(kernel.Size(), pageSize))
	if n, err := kernel.ReadAt(header, 0); n < len(header) {
		return nil, fmt.Errorf("measure: read the image: %w", err)
	}
	hasHeader := len(header) == pageSize && bytes.HasPrefix(header[setupMagic:], []byte("HdrS"))
	if !hasHeader || binary.LittleEndian.Uint16(header[setupVersion:]) < minProtocol || header[setupLoadFlags]&loadedHigh == 0 {
		return nil, fmt.Errorf("%w: QEMU would not patch this kernel; leave out the memory size", ErrBoot)
	}

	// The result reads from header, so it reflects all the changes below.
	patched := io.NewSectionReader(patchedFile{header, kernel}, 0, kernel.Size())
	header[setupTypeOfLoader] = qemuLoaderID
	header[setupLoadFlags] |= canUseHeap
	// The boot protocol stores the offset of the heap's end minus heapEndBias.
	const heapEndBias = 0x200
	binary.LittleEndian.PutUint16(header[setupHeapEnd:], cmdlineAt-kernelAt-heapEndBias) // the heap ends at the command line
	binary.LittleEndian.PutUint32(header[setupCmdlinePtr:], cmdlineAt)
	if initrd.digest == nil {
		return patched, nil
	}

	// QEMU puts the initial file system at the highest page where it fits.
	low := lowMemory(b.Memory)                                               // the size of the memory below 4 GiB
	limit := uint64(binary.LittleEndian.Uint32(header[setupInitrdAddrMax:])) // the highest address that the initrd may occupy
	if header[setupXLoadFlags]&canLoadAbove4GiB != 0 {
		limit = fourGiB - 1
	}
	if low < acpiReserved+initrd.size+1 { // also keeps low-acpiReserved-1 from underflowing
		return nil, fmt.Errorf("%w: the initial file system does not fit into %d bytes of memory", ErrBoot, b.Memory)
	}
	limit = min(limit, low-acpiReserved-1)
	initrdAt := uint32(limit-initrd.size) &^ (pageSize - 1) // rounded down to the start of a page
	binary.LittleEndian.PutUint32(header[setupRamdiskImage:], initrdAt)
	binary.LittleEndian.PutUint32(header[setupRamdiskSize:], uint32(initrd.size))
	return patched, nil
}

// patchedFile reads a file as if its first bytes were those in the field start.
type patchedFile struct {
	start []byte
	file  io.ReaderAt
}

func (f patchedFile) ReadAt(p []byte, at int64) (int, error) {
	n, err := f.file.ReadAt(p, at)
	if n > 0 && at < int64(len(f.start)) {
		copy(p[:n], f.start[at:])
	}
	return n, err
}

// buildLog converts steps into the events of a log. For a TDX guest it maps each PCR to its RTMR.
func buildLog(kind Kind, steps []step) *Log {
	l := &Log{Kind: kind}
	for _, s := range steps {
		l.NoPhases = l.NoPhases || slices.Contains(strings.Fields(s.cmdline), "efi=noruntime")
		register := s.pcr
		if kind == RTMR { // UEFI 2.10, section 38.4.1
			if s.eventType == evSeparator && s.pcr == 5 {
				continue // PCR 4 and 5 share RTMR1, which gets only one separator
			}
			register = 1
			if s.pcr >= 8 {
				register = 2
			}
		}
		e := Event{Number: len(l.Events) + 1, Register: register, Type: s.eventType, Digest: s.digest, Data: s.data}
		if e.Digest == nil {
			e.Digest = kind.sum(s.data)
		}
		if s.subject != "" {
			e.Data = nil
			e.subject = s.subject
		}
		l.Events = append(l.Events, e)
	}
	return l
}

// imageSteps returns what the image itself measures once it runs.
func (b *Boot) imageSteps(image *program, initrd hashedFile) ([]step, error) {
	linux, err := image.openSection(".linux")
	if err != nil {
		return nil, err
	}
	if linux == nil { // a plain kernel; only a unified kernel image has this section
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
	return b.stubSteps(image, linux)
}

// linuxSteps returns what the EFI stub of Linux measures. In TDX guests, the stub does so from Linux 6.9 on.
func linuxSteps(cmdline string, initrdDigest []byte) []step {
	steps := []step{{pcr: 9, eventType: evEventTag, data: utf16Bytes(cmdline), subject: "command line of the kernel", cmdline: cmdline}}
	if initrdDigest != nil {
		steps = append(steps, step{pcr: 9, eventType: evEventTag, digest: initrdDigest, subject: "initial file system"})
	}
	return steps
}

// utf16Bytes encodes text as little-endian UTF-16, with a terminating zero.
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
	// ownLoaderStub is the first version that loads its kernel itself, so that the firmware does not measure the kernel.
	ownLoaderStub = 258
)

// stubSections lists the sections that systemd's stub measures, in its order, each with the first version that does so.
var stubSections = []struct {
	name  string
	since int
}{
	{".linux", 252},
	{".osrel", 252},
	{".cmdline", 252},
	{".initrd", 252},
	{".ucode", 256},
	{".splash", 252},
	{".dtb", 252},
	{".uname", 253},
	{".sbat", 254},
	{".pcrpkey", 252},
	{".profile", 257},
	{".dtbauto", 257},
	{".hwids", 257},
	{".efifw", 258},
}

// checkStubVersion returns an error if the measurements of this version of systemd's stub cannot be predicted.
func (b *Boot) checkStubVersion(version int) error {
	if version > lastStub {
		return fmt.Errorf("%w: it begins with systemd-stub %d. From version %d on the stub gives each machine a random secret in its initial file system, so PCR 9 and RTMR2 are different on each. Build the image with one up to version %d",
			ErrImage, version, lastStub+1, lastStub)
	}
	if version < firstStub || (b.Kind == RTMR && version < firstStubTDX) {
		return fmt.Errorf("%w: it begins with systemd-stub %d. Versions %d to %d are supported (%d or later in TDX guests). For other versions, read the measurement registers from the log of a first boot",
			ErrImage, version, firstStub, lastStub, firstStubTDX)
	}
	return nil
}

// stubSteps returns what systemd's stub measures, followed by what its kernel measures.
func (b *Boot) stubSteps(image *program, linux *io.SectionReader) ([]step, error) {
	version := image.stubVersion()
	if err := b.checkStubVersion(version); err != nil {
		return nil, err
	}

	var steps []step
	measured := make(map[string]*io.SectionReader)
	for _, s := range stubSections {
		data, err := image.openSection(s.name)
		if err != nil {
			return nil, err
		}
		if data == nil || version < s.since {
			continue
		}
		measured[s.name] = data
		digest, err := b.Kind.sumParts(data)
		if err != nil {
			return nil, err
		}
		steps = append(steps,
			step{pcr: 11, eventType: evIPL, data: []byte(s.name + "\x00"), subject: "name of section " + s.name},
			step{pcr: 11, eventType: evIPL, digest: digest, subject: "section " + s.name})
	}

	embedded, err := image.readSection(".cmdline")
	if err != nil {
		return nil, err
	}
	cmdline := string(bytes.TrimRight(embedded, "\x00"))
	if b.Cmdline != "" && !b.SecureBoot {
		cmdline = b.Cmdline
		steps = append(steps, step{pcr: 12, eventType: evIPL, data: utf16Bytes(strings.TrimSpace(cmdline)), subject: "command line from the host"})
	}

	if !b.SecureBoot && version < ownLoaderStub { // the firmware loads the kernel, and measures it again
		kernel, err := openProgram(linux)
		if err != nil {
			return nil, err
		}
		digest, err := kernel.authenticodeDigest(b.Kind)
		if err != nil {
			return nil, err
		}
		steps = append(steps, step{pcr: 4, eventType: evApplication, digest: digest, subject: "the kernel in the image"})
	}

	initrdDigest, err := b.stubInitrdDigest(image, version, measured)
	if err != nil {
		return nil, err
	}
	return append(steps, linuxSteps(strings.TrimSpace(cmdline), initrdDigest)...), nil
}

// stubExtraFiles lists the files that systemd's stub adds to the initial file system, each in an archive of its own.
var stubExtraFiles = []struct {
	name, section string
	since         int // the first version that adds the file
}{
	{"tpm2-pcr-signature.json", ".pcrsig", 252},
	{"tpm2-pcr-public-key.pem", ".pcrpkey", 252},
	{"os-release", ".osrel", 257},
	{"profile", ".profile", 257},
}

// stubInitrdDigest returns the digest of the initial file system that the stub passes to its kernel, or nil if there is
// none. The map measured holds the contents of each section that the stub has measured, by name.
func (b *Boot) stubInitrdDigest(image *program, version int, measured map[string]*io.SectionReader) ([]byte, error) {
	var initrds []*io.SectionReader
	for _, name := range []string{".ucode", ".initrd"} {
		if measured[name] != nil {
			initrds = append(initrds, measured[name])
		}
	}
	for _, file := range stubExtraFiles {
		data, err := image.readSection(file.section)
		if err != nil {
			return nil, err
		}
		if data != nil && version >= file.since {
			initrds = append(initrds, inMemory(cpioArchive(file.name, data)))
		}
	}
	return joinedDigest(b.Kind, initrds)
}

// joinedDigest returns the hash of the concatenated parts of an initial file system, or nil if there are none. If there
// are several parts, the stub pads each to a multiple of 4 bytes.
func joinedDigest(kind Kind, parts []*io.SectionReader) ([]byte, error) {
	if len(parts) == 0 {
		return nil, nil
	}
	var padded []*io.SectionReader
	for _, part := range parts {
		padded = append(padded, part)
		if len(parts) > 1 {
			padding := -part.Size() & 3 // the distance to the next multiple of 4
			padded = append(padded, inMemory(make([]byte, padding)))
		}
	}
	return kind.sumParts(padded...)
}

// padTo4Bytes appends zeros to b until its length is a multiple of 4.
func padTo4Bytes(b []byte) []byte { return append(b, make([]byte, -len(b)&3)...) }

// cpioArchive returns an archive with one file in the directory /.extra, byte for byte as systemd's stub writes it.
func cpioArchive(name string, data []byte) []byte {
	var b []byte
	entry := func(inode, mode, links int, name string, data []byte) {
		// The fields are inode, mode, user, group, links, time, size, four device numbers, length of the name, and checksum.
		b = fmt.Appendf(b, "070701%08x%08x%08x%08x%08x%08x%08x%08x%08x%08x%08x%08x%08x",
			inode, mode, 0, 0, links, 0, len(data), 0, 0, 0, 0, len(name)+1, 0)
		b = padTo4Bytes(append(b, name+"\x00"...))
		b = padTo4Bytes(append(b, data...))
	}
	entry(1, 0o040555, 1, ".extra", nil)
	entry(2, 0o100444, 1, ".extra/"+name, data)
	trailerAt := len(b)
	entry(0, 0, 1, "TRAILER!!!", nil)
	copy(b[trailerAt:], bytes.ToUpper(b[trailerAt:])) // the stub writes the trailer's hex digits in upper case
	return b
}

// gptEventData returns what firmware measures of a disk: the header of the partition table, the number of partitions in
// use, and their entries.
func gptEventData(disk []byte) ([]byte, error) {
	const sector, headerSize = 512, 92
	if len(disk) < sector+headerSize || !bytes.HasPrefix(disk[sector:], []byte("EFI PART")) {
		return nil, ErrDisk
	}
	header := disk[sector : sector+headerSize]
	start := binary.LittleEndian.Uint64(header[72:]) // the sector of the first entry
	count := binary.LittleEndian.Uint32(header[80:])
	size := binary.LittleEndian.Uint32(header[84:]) // of one entry
	plausible := size >= 128 && size <= sector && count <= 1024
	inBounds := start <= DiskStart/sector && start*sector+uint64(count)*uint64(size) <= uint64(len(disk))
	if !plausible || !inBounds {
		return nil, fmt.Errorf("%w: %d partitions of %d bytes from sector %d on", ErrDisk, count, size, start)
	}
	var used []byte
	n := 0
	for i := range int(count) {
		entryAt := int(start)*sector + i*int(size)
		entry := disk[entryAt:][:size]
		if !bytes.Equal(entry[:16], make([]byte, 16)) { // the type GUID of an unused entry is zero
			used = append(used, entry...)
			n++
		}
	}
	data := binary.LittleEndian.AppendUint64(bytes.Clone(header), uint64(n))
	return append(data, used...), nil
}
