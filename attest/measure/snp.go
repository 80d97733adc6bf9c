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

// Hypervisor is what starts an SEV-SNP guest. Each leaves other values in the processors' registers, which are measured.
type Hypervisor string

// The hypervisors whose values are known.
const (
	QEMU Hypervisor = "qemu" // with KVM
	EC2  Hypervisor = "ec2"  // Amazon's
	GCE  Hypervisor = "gce"  // Google's
)

// MaxCPUs is the most virtual processors that a guest may have.
const MaxCPUs = 4096

// SNPGuest is what the launch measurement of an SEV-SNP guest depends on.
type SNPGuest struct {
	Firmware   []byte // OVMF with SEV metadata
	Hypervisor Hypervisor
	CPUs       int
	CPU        string // model, as QEMU names it: see CPUs. Only QEMU measures it
	Features   uint64 // SEV_FEATURES of the guest; 1 is SEV-SNP alone. KVM adds 0x20, debug swap, in some versions

	// Hashes says that QEMU adds the hashes of kernel, initial file system and command line (kernel-hashes=on).
	Hashes         bool
	Kernel, Initrd []byte
	KernelFile     *io.SectionReader // as in Boot
	InitrdReader   io.Reader         // as in Boot
	Cmdline        string
}

// signatures are family, model and stepping of the processors that QEMU knows, as CPUID leaf 1 has them in EAX.
var signatures = map[string]uint32{
	"EPYC": 0x800F12, "EPYC-IBPB": 0x800F12, "EPYC-Rome": 0x830F10, "EPYC-Milan": 0xA00F11, "EPYC-Genoa": 0xA10F10, "EPYC-Turin": 0xB00F00,
}

// CPUs are the names of the processors that QEMU knows. Versions of one, such as EPYC-v4, have the same measurement.
func CPUs() []string { return slices.Sorted(maps.Keys(signatures)) }

// launch is a launch measurement in progress.
type launch [sha512.Size384]byte

// Types of pages in the PAGE_INFO structure (AMD 56860, SNP_LAUNCH_UPDATE).
const (
	pageNormal     = 1
	pageVMSA       = 2
	pageZero       = 3
	pageUnmeasured = 4
	pageSecrets    = 5
	pageCPUID      = 6
)

// add extends the measurement by one page: PAGE_INFO has the measurement so far, the hash of the contents, and where the page is.
func (l *launch) add(kind byte, address uint64, contents []byte) {
	info := make([]byte, 0x70)
	copy(info, l[:])
	if contents != nil {
		sum := sha512.Sum384(contents)
		copy(info[48:], sum[:])
	}
	binary.LittleEndian.PutUint16(info[96:], uint16(len(info)))
	info[98] = kind
	binary.LittleEndian.PutUint64(info[104:], address)
	*l = sha512.Sum384(info)
}

// Types of sections in the SEV metadata of the firmware (OvmfPkg/ResetVector/X64/OvmfSevMetadata.asm).
const (
	sevMemory  = 1
	sevSecrets = 2
	sevCPUID   = 3
	sevSVSM    = 4
	sevHashes  = 0x10
)

// maxMeasured is how much memory the sections of firmware may have together in bytes. Real ones have less than 1 MiB beside the firmware itself.
const maxMeasured = 256 << 20

// Measurement is MEASUREMENT of the guest's attestation reports.
func (g *SNPGuest) Measurement() ([]byte, error) {
	f, err := parseFirmware(g.Firmware)
	if err != nil {
		return nil, err
	}
	if g.CPUs < 1 || g.CPUs > MaxCPUs {
		return nil, fmt.Errorf("%w: %d processors", ErrBoot, g.CPUs)
	}
	var l launch
	start := fourGiB - uint64(len(f.raw))
	for at := 0; at < len(f.raw); at += pageSize {
		l.add(pageNormal, start+uint64(at), f.raw[at:at+pageSize])
	}
	if err := g.sections(&l, f); err != nil {
		return nil, err
	}
	reset, ok := f.number(guidReset)
	if !ok && g.CPUs > 1 {
		return nil, fmt.Errorf("%w: it has no reset vector for additional processors", ErrUnsupported)
	}
	first, err := g.processor(0xFFFFFFF0)
	if err != nil {
		return nil, err
	}
	const vmsaAddress = 0xFFFFFFFFF000
	l.add(pageVMSA, vmsaAddress, first)
	if g.CPUs > 1 {
		others, err := g.processor(reset)
		if err != nil {
			return nil, err
		}
		for range g.CPUs - 1 {
			l.add(pageVMSA, vmsaAddress, others)
		}
	}
	return l[:], nil
}

// sections adds the pages that the firmware asks for beside itself.
func (g *SNPGuest) sections(l *launch, f *firmware) error {
	sections, err := f.metadata(guidSEV, "ASEV", 12)
	if err != nil {
		return err
	}
	var hashes []byte
	var total uint64
	var cpuid []uint64
	for _, s := range sections {
		address, size, kind := uint64(binary.LittleEndian.Uint32(s)), uint64(binary.LittleEndian.Uint32(s[4:])), binary.LittleEndian.Uint32(s[8:])
		if total += size; size%pageSize != 0 || total > maxMeasured {
			return fmt.Errorf("%w: a section of %d bytes", ErrFirmware, size)
		}
		pages := func(page byte) {
			for at := uint64(0); at < size; at += pageSize {
				l.add(page, address+at, nil)
			}
		}
		switch kind {
		case sevMemory:
			if g.Hypervisor == GCE {
				pages(pageUnmeasured)
			} else {
				pages(pageZero)
			}
		case sevSecrets:
			l.add(pageSecrets, address, nil)
		case sevCPUID:
			if g.Hypervisor == EC2 { // after all others
				cpuid = append(cpuid, address)
			} else {
				l.add(pageCPUID, address, nil)
			}
		case sevSVSM:
			pages(pageZero)
		case sevHashes:
			if !g.Hashes {
				pages(pageZero)
				break
			}
			if hashes == nil { // the reader can be read only once
				if hashes, err = g.hashes(f); err != nil {
					return err
				}
			}
			if size != pageSize {
				return fmt.Errorf("%w: %d bytes for the hashes of the kernel", ErrFirmware, size)
			}
			l.add(pageNormal, address, hashes)
		default:
			return fmt.Errorf("%w: a section of the unknown type %d", ErrFirmware, kind)
		}
	}
	for _, address := range cpuid {
		l.add(pageCPUID, address, nil)
	}
	if g.Hashes && hashes == nil {
		return fmt.Errorf("%w: it has no section for kernel hashes, so any kernel could run under this measurement. Use the build for AMD SEV (EDK2's AmdSevX64)", ErrUnsupported)
	}
	return nil
}

// hashes is the page in which QEMU puts the hashes of what it boots.
func (g *SNPGuest) hashes(f *firmware) ([]byte, error) {
	at, ok := f.number(guidHashes)
	if !ok {
		return nil, fmt.Errorf("%w: it has no address for the kernel hashes", ErrUnsupported)
	}
	initrd, err := hashInitrd(PCR, g.Initrd, g.InitrdReader) // SHA-256, as for PCRs
	if err != nil {
		return nil, err
	}
	if initrd.digest == nil {
		initrd.digest = PCR.sum()
	}
	kernel, err := PCR.sumParts(cmp.Or(g.KernelFile, inMemory(g.Kernel)))
	if err != nil {
		return nil, err
	}
	const entrySize = 16 + 2 + sha256.Size
	table := append(kernelHashes.table[:], binary.LittleEndian.AppendUint16(nil, 18+3*entrySize)...)
	for _, part := range []struct {
		name guid
		sum  []byte
	}{{kernelHashes.cmdline, PCR.sum([]byte(g.Cmdline + "\x00"))}, {kernelHashes.initrd, initrd.digest}, {kernelHashes.kernel, kernel}} {
		table = append(table, part.name[:]...)
		table = binary.LittleEndian.AppendUint16(table, entrySize)
		table = append(table, part.sum...)
	}
	page := make([]byte, pageSize)
	if offset := at % pageSize; int(offset)+len(table) > len(page) || copy(page[offset:], table) == 0 {
		return nil, fmt.Errorf("%w: the hashes of the kernel do not fit into their page", ErrFirmware)
	}
	return page, nil
}

// processor is the VMSA of a virtual processor that starts at an address: its registers (AMD APM, volume 2, table B-4).
func (g *SNPGuest) processor(start uint32) ([]byte, error) {
	var (
		code, stack, task = uint16(0x9B), uint16(0x93), uint16(0x8B)
		pat               = uint64(0x0007040600070406)
		rdx               = uint64(0x600)
		mxcsr, fcw        = uint32(0), uint16(0)
	)
	switch g.Hypervisor {
	case QEMU:
		signature, ok := signatures[model(g.CPU)]
		if !ok {
			return nil, fmt.Errorf("%w: unknown processor %q; use one of %v", ErrBoot, g.CPU, CPUs())
		}
		rdx, mxcsr, fcw = uint64(signature), 0x1F80, 0x37F
	case EC2:
		stack, task = 0x92, 0x83
		if start == 0xFFFFFFF0 {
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
		binary.LittleEndian.PutUint32(page[at+4:], 0xFFFF)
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
	for at, value := range map[int]uint64{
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
	} {
		binary.LittleEndian.PutUint64(page[at:], value)
	}
	binary.LittleEndian.PutUint32(page[0x408:], mxcsr)
	binary.LittleEndian.PutUint16(page[0x410:], fcw)
	return page, nil
}

// model is the name of a processor without the version that QEMU may add.
func model(name string) string {
	if before, version, ok := strings.Cut(name, "-v"); ok && version != "" && strings.Trim(version, "0123456789") == "" {
		return before
	}
	return name
}
