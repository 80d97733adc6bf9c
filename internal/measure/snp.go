package measure

import (
	"cmp"
	"crypto/sha256"
	"crypto/sha512"
	"encoding/binary"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
)

// Hypervisor identifies the software that launches an SEV-SNP guest. The initial values of the processors' registers are
// measured, and differ between hypervisors.
type Hypervisor string

// The hypervisors whose values are known.
const (
	QEMU Hypervisor = "qemu" // with KVM
	EC2  Hypervisor = "ec2"  // Amazon's
	GCE  Hypervisor = "gce"  // Google's
)

// MaxCPUs is the largest number of virtual processors that a guest may have.
const MaxCPUs = 4096

// SNPGuest holds the inputs that determine the launch measurement of an SEV-SNP guest.
type SNPGuest struct {
	Firmware   []byte // OVMF with SEV metadata
	Hypervisor Hypervisor
	CPUs       int
	CPU        string // a model from the function CPUs; it affects the measurement only under QEMU
	Features   uint64 // SEV_FEATURES of the guest; 1 is SEV-SNP alone. KVM adds 0x20, debug swap, in some versions

	// Hashes indicates that QEMU adds the hashes of kernel, initial file system and command line (kernel-hashes=on).
	Hashes         bool
	Kernel, Initrd []byte
	KernelFile     *io.SectionReader // as in Boot
	InitrdReader   io.Reader         // as in Boot
	Cmdline        string
}

// cpuSignatures maps QEMU's processor names to their family, model and stepping, as CPUID leaf 1 returns them in EAX.
var cpuSignatures = map[string]uint32{
	"EPYC":       0x800F12,
	"EPYC-IBPB":  0x800F12,
	"EPYC-Rome":  0x830F10,
	"EPYC-Milan": 0xA00F11,
	"EPYC-Genoa": 0xA10F10,
	"EPYC-Turin": 0xB00F00,
}

// CPUs returns QEMU's names for the supported processor models. All versions of a model, such as EPYC-v4, have the same
// measurement.
func CPUs() []string { return slices.Sorted(maps.Keys(cpuSignatures)) }

// launchDigest is a launch measurement in progress.
type launchDigest [sha512.Size384]byte

// Types of pages in the PAGE_INFO structure (AMD 56860, SNP_LAUNCH_UPDATE).
const (
	pageNormal     = 1
	pageVMSA       = 2
	pageZero       = 3
	pageUnmeasured = 4
	pageSecrets    = 5
	pageCPUID      = 6
)

// addPage extends the measurement by one page. It hashes a PAGE_INFO structure, which contains the measurement so far, the
// hash of the page's contents, and the page's type and address.
func (d *launchDigest) addPage(kind byte, address uint64, contents []byte) {
	info := make([]byte, 0x70) // the size of PAGE_INFO
	copy(info, d[:])
	if contents != nil {
		sum := sha512.Sum384(contents)
		copy(info[48:], sum[:])
	}
	binary.LittleEndian.PutUint16(info[96:], uint16(len(info)))
	info[98] = kind
	binary.LittleEndian.PutUint64(info[104:], address)
	*d = sha512.Sum384(info)
}

// addEmptyPages extends the measurement by a range of pages whose contents are not hashed. The size is in bytes.
func (d *launchDigest) addEmptyPages(kind byte, address, size uint64) {
	for at := uint64(0); at < size; at += pageSize {
		d.addPage(kind, address+at, nil)
	}
}

// Types of sections in the SEV metadata of the firmware (OvmfPkg/ResetVector/X64/OvmfSevMetadata.asm).
const (
	sevMemory  = 1
	sevSecrets = 2
	sevCPUID   = 3
	sevSVSM    = 4
	sevHashes  = 0x10
)

// maxMeasured limits the total size of a firmware's sections, in bytes. Real firmware declares less than 1 MiB in addition
// to its own image.
const maxMeasured = 256 << 20

// resetVector is the address at which the first processor starts.
const resetVector = 0xFFFFFFF0

// Measurement returns the expected value of MEASUREMENT in the guest's attestation reports.
func (g *SNPGuest) Measurement() ([]byte, error) {
	f, err := parseFirmware(g.Firmware)
	if err != nil {
		return nil, err
	}
	if g.CPUs < 1 || g.CPUs > MaxCPUs {
		return nil, fmt.Errorf("%w: %d processors", ErrBoot, g.CPUs)
	}

	var digest launchDigest
	start := fourGiB - uint64(len(f.raw)) // the firmware is mapped so that it ends at 4 GiB
	for at := 0; at < len(f.raw); at += pageSize {
		digest.addPage(pageNormal, start+uint64(at), f.raw[at:at+pageSize])
	}
	if err := g.addSections(&digest, f); err != nil {
		return nil, err
	}

	// Each processor adds one VMSA page. All but the first begin to execute at an address from the firmware's table.
	othersStart, ok := f.tableUint32(guidReset)
	if !ok && g.CPUs > 1 {
		return nil, fmt.Errorf("%w: it has no reset vector for additional processors", ErrUnsupported)
	}
	first, err := g.initialVMSA(resetVector)
	if err != nil {
		return nil, err
	}
	const vmsaAddress = 0xFFFFFFFFF000
	digest.addPage(pageVMSA, vmsaAddress, first)
	if g.CPUs > 1 {
		others, err := g.initialVMSA(othersStart)
		if err != nil {
			return nil, err
		}
		for range g.CPUs - 1 {
			digest.addPage(pageVMSA, vmsaAddress, others)
		}
	}
	return digest[:], nil
}

// addSections measures the pages that the firmware's SEV metadata declares in addition to the firmware image.
func (g *SNPGuest) addSections(digest *launchDigest, f *firmware) error {
	sections, err := f.metadataSections(guidSEV, "ASEV", sevDescriptorSize)
	if err != nil {
		return err
	}
	var hashes []byte
	var total uint64
	var deferredCPUID []uint64
	for _, s := range sections {
		address := uint64(binary.LittleEndian.Uint32(s))
		size := uint64(binary.LittleEndian.Uint32(s[4:]))
		kind := binary.LittleEndian.Uint32(s[8:])
		total += size
		if size%pageSize != 0 || total > maxMeasured {
			return fmt.Errorf("%w: a section of %d bytes", ErrFirmware, size)
		}

		switch kind {
		case sevMemory:
			if g.Hypervisor == GCE {
				digest.addEmptyPages(pageUnmeasured, address, size)
			} else {
				digest.addEmptyPages(pageZero, address, size)
			}
		case sevSecrets:
			digest.addPage(pageSecrets, address, nil)
		case sevCPUID:
			if g.Hypervisor == EC2 { // EC2 adds the CPUID pages after all others
				deferredCPUID = append(deferredCPUID, address)
			} else {
				digest.addPage(pageCPUID, address, nil)
			}
		case sevSVSM:
			digest.addEmptyPages(pageZero, address, size)
		case sevHashes:
			if !g.Hashes {
				digest.addEmptyPages(pageZero, address, size)
				break
			}
			if hashes == nil { // InitrdReader can be read only once
				hashes, err = g.kernelHashesPage(f)
				if err != nil {
					return err
				}
			}
			if size != pageSize {
				return fmt.Errorf("%w: %d bytes for the hashes of the kernel", ErrFirmware, size)
			}
			digest.addPage(pageNormal, address, hashes)
		default:
			return fmt.Errorf("%w: a section of the unknown type %d", ErrFirmware, kind)
		}
	}
	for _, address := range deferredCPUID {
		digest.addPage(pageCPUID, address, nil)
	}
	if g.Hashes && hashes == nil {
		return fmt.Errorf("%w: it has no section for kernel hashes, so any kernel could run under this measurement. Use the build for AMD SEV (EDK2's AmdSevX64)", ErrUnsupported)
	}
	return nil
}

// kernelHashesPage returns the page into which QEMU writes the hashes of command line, initial file system and kernel.
func (g *SNPGuest) kernelHashesPage(f *firmware) ([]byte, error) {
	at, ok := f.tableUint32(guidHashes)
	if !ok {
		return nil, fmt.Errorf("%w: it has no address for the kernel hashes", ErrUnsupported)
	}
	initrd, err := hashInitrd(PCR, g.Initrd, g.InitrdReader) // no TPM is involved: here and below, PCR only selects SHA-256
	if err != nil {
		return nil, err
	}
	if initrd.digest == nil {
		initrd.digest = PCR.sum() // the hash of no bytes
	}
	kernel, err := PCR.sumParts(cmp.Or(g.KernelFile, inMemory(g.Kernel)))
	if err != nil {
		return nil, err
	}

	// The table and each of its entries begin with a GUID and a 2-byte length.
	const headerSize = 16 + 2
	const entrySize = headerSize + sha256.Size
	entries := []struct {
		name guid
		sum  []byte
	}{
		{kernelHashes.cmdline, PCR.sum([]byte(g.Cmdline + "\x00"))},
		{kernelHashes.initrd, initrd.digest},
		{kernelHashes.kernel, kernel},
	}
	table := slices.Clone(kernelHashes.table[:])
	const tableSize = headerSize + 3*entrySize
	table = binary.LittleEndian.AppendUint16(table, tableSize)
	for _, part := range entries {
		table = append(table, part.name[:]...)
		table = binary.LittleEndian.AppendUint16(table, entrySize)
		table = append(table, part.sum...)
	}

	page := make([]byte, pageSize)
	offset := int(at % pageSize)
	if offset+len(table) > len(page) {
		return nil, fmt.Errorf("%w: the hashes of the kernel do not fit into their page", ErrFirmware)
	}
	copy(page[offset:], table)
	return page, nil
}

// initialVMSA returns the VMSA page, which holds the registers, of a virtual processor that begins to execute at the given
// address (AMD APM, volume 2, table B-4).
func (g *SNPGuest) initialVMSA(start uint32) ([]byte, error) {
	// These values differ between hypervisors.
	var (
		code  = uint16(0x9B) // attributes of CS
		stack = uint16(0x93) // attributes of SS
		task  = uint16(0x8B) // attributes of TR
		pat   = uint64(0x0007040600070406)
		rdx   = uint64(0x600)
		mxcsr uint32
		fcw   uint16 // the x87 control word
	)
	switch g.Hypervisor {
	case QEMU:
		signature, ok := cpuSignatures[trimCPUVersion(g.CPU)]
		if !ok {
			return nil, fmt.Errorf("%w: unknown processor %q; use one of %v", ErrBoot, g.CPU, CPUs())
		}
		rdx = uint64(signature)
		mxcsr = 0x1F80
		fcw = 0x37F
	case EC2:
		stack = 0x92
		task = 0x83
		if start == resetVector {
			code = 0x9A
		}
	case GCE:
		pat = 0x00070106
	default:
		return nil, fmt.Errorf("%w: unknown hypervisor %q", ErrBoot, g.Hypervisor)
	}

	page := make([]byte, pageSize)
	segment := func(at int, selector, attributes uint16, base uint64) {
		binary.LittleEndian.PutUint16(page[at:], selector)
		binary.LittleEndian.PutUint16(page[at+2:], attributes)
		binary.LittleEndian.PutUint32(page[at+4:], 0xFFFF) // the segment's limit
		binary.LittleEndian.PutUint64(page[at+8:], base)
	}
	segment(0x00, 0, 0x93, 0)                             // ES
	segment(0x10, 0xF000, code, uint64(start&0xFFFF0000)) // CS
	segment(0x20, 0, stack, 0)                            // SS
	segment(0x30, 0, 0x93, 0)                             // DS
	segment(0x40, 0, 0x93, 0)                             // FS
	segment(0x50, 0, 0x93, 0)                             // GS
	segment(0x60, 0, 0, 0)                                // GDTR
	segment(0x70, 0, 0x82, 0)                             // LDTR
	segment(0x80, 0, 0, 0)                                // IDTR
	segment(0x90, 0, task, 0)                             // TR

	registers := map[int]uint64{ // by offset in the page
		0x0D0: 0x1000,                 // EFER: SVME
		0x148: 0x40,                   // CR4: MCE
		0x158: 0x10,                   // CR0
		0x160: 0x400,                  // DR7
		0x168: 0xFFFF0FF0,             // DR6
		0x170: 0x2,                    // RFLAGS
		0x178: uint64(start & 0xFFFF), // RIP
		0x268: pat,
		0x310: rdx,
		0x3B0: g.Features,
		0x3E8: 1, // XCR0
	}
	for at, value := range registers {
		binary.LittleEndian.PutUint64(page[at:], value)
	}
	binary.LittleEndian.PutUint32(page[0x408:], mxcsr)
	binary.LittleEndian.PutUint16(page[0x410:], fcw)
	return page, nil
}

// trimCPUVersion removes a version suffix such as "-v4" from the name of a processor model.
func trimCPUVersion(name string) string {
	if before, version, ok := strings.Cut(name, "-v"); ok && version != "" && strings.Trim(version, "0123456789") == "" {
		return before
	}
	return name
}
