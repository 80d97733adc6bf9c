package snp

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
)

// ReportSize is the size of a report in bytes.
const ReportSize = 0x4A0

// signedSize is the size of the part that the signature covers.
const signedSize = 0x2A0

// Errors of reading a report, wrapped with the numbers involved.
var (
	ErrShort     = errors.New("the report is truncated")
	ErrTrailing  = errors.New("bytes after the end of the report")
	ErrVersion   = errors.New("unknown version of the report")
	ErrAlgorithm = errors.New("unknown signature algorithm")
	ErrReserved  = errors.New("a reserved field is not what the specification demands")
)

// Report is a parsed report. Nothing in it is verified. Byte fields are in the order of the report.
type Report struct {
	Version           uint32 // 2 to 6
	GuestSVN          uint32 // of the id block
	Policy            Policy
	FamilyID          [16]byte // of the id block
	ImageID           [16]byte // of the id block
	VMPL              uint32   // privilege level of who asked for the report; 0 is the highest
	CurrentTCB        TCB
	PlatformInfo      PlatformInfo
	AuthorKeyEnabled  bool
	MaskChipKey       bool // the host switched the signature off
	SigningKey        SigningKey
	ReportData        [64]byte
	Measurement       [48]byte // of the guest's memory at launch
	HostData          [32]byte // given by the host at launch
	IDKeyDigest       [48]byte // of the key that signed the id block; zero without one
	AuthorKeyDigest   [48]byte // of the key that signed the id key
	ReportID          [32]byte
	MigrationAgentID  [32]byte
	ReportedTCB       TCB    // the one that the signing key belongs to
	CPU               *CPU   // nil before version 3
	ChipID            ChipID // zero if the host masks it, and with a VLEK
	CommittedTCB      TCB    // the host cannot go back behind this one
	CurrentFirmware   Firmware
	CommittedFirmware Firmware
	LaunchTCB         TCB
	Mitigations       *Mitigations // nil before version 5

	R, S [48]byte // the signature, each in big endian
}

// Policy is what the guest's owner demanded of the machine at launch.
type Policy uint64

// The bits of a Policy.
const (
	PolicySMT                  Policy = 1 << 16 // simultaneous multithreading is allowed
	policyOne                  Policy = 1 << 17 // always set
	PolicyMigration            Policy = 1 << 18 // a migration agent may be associated
	PolicyDebug                Policy = 1 << 19 // the host can read the guest's memory
	PolicySingleSocket         Policy = 1 << 20
	PolicyCXL                  Policy = 1 << 21 // CXL devices are allowed
	PolicyAES256XTS            Policy = 1 << 22
	PolicyNoRAPL               Policy = 1 << 23 // power readings are off
	PolicyCiphertextHidingDRAM Policy = 1 << 24
	PolicyNoPageSwap           Policy = 1 << 25
	policyKnown                Policy = 1<<26 - 1
)

// ABIMajor and ABIMinor are the least version of the firmware's interface.
func (p Policy) ABIMajor() uint8 { return uint8(p >> 8) }

// ABIMinor belongs to ABIMajor.
func (p Policy) ABIMinor() uint8 { return uint8(p) }

// PlatformInfo says how the machine is configured. Bits that this package does not name may be set: new firmware adds some.
type PlatformInfo uint64

// The bits of a PlatformInfo.
const (
	PlatformSMT                  PlatformInfo = 1 << iota
	PlatformTSME                              // all memory is encrypted
	PlatformECC                               // memory corrects errors
	PlatformNoRAPL                            // power readings are off
	PlatformCiphertextHidingDRAM              // the host cannot watch ciphertext change
	PlatformAliasCheck                        // memory modules were checked for aliases
	PlatformIOMMUWriteSafe
	PlatformTIO // trusted devices
)

// SigningKey is the kind of key that signed a report.
type SigningKey uint8

// The kinds of keys.
const (
	VCEK SigningKey = 0 // of one chip
	VLEK SigningKey = 1 // of a cloud provider
)

func (k SigningKey) String() string {
	switch k {
	case VCEK:
		return "VCEK"
	case VLEK:
		return "VLEK"
	}
	return "none"
}

// CPU identifies the processor as CPUID does.
type CPU struct{ Family, Model, Stepping uint8 }

// ChipID identifies a chip. Turin uses the first 8 bytes.
type ChipID [64]byte

// Firmware is a version of the secure processor's firmware.
type Firmware struct{ Major, Minor, Build uint8 }

func (f Firmware) String() string { return fmt.Sprintf("%d.%d.%d", f.Major, f.Minor, f.Build) }

// Mitigations says which vulnerabilities the firmware mitigates, by bits that AMD's bulletins name.
type Mitigations struct{ Launch, Current uint64 }

// ParseReport decodes a report; all bytes must belong to it. Structure only: nothing is verified.
func ParseReport(raw []byte) (*Report, error) {
	switch {
	case len(raw) < ReportSize:
		return nil, fmt.Errorf("%w: %d bytes, a report has %d", ErrShort, len(raw), ReportSize)
	case len(raw) > ReportSize:
		return nil, fmt.Errorf("%w: %d of them", ErrTrailing, len(raw)-ReportSize)
	}
	r := &Report{Version: le32(raw, 0)}
	if r.Version < 2 || r.Version > 6 {
		return nil, fmt.Errorf("%w: %d, known are 2 to 6", ErrVersion, r.Version)
	}
	if algorithm := le32(raw, 0x34); algorithm != 1 {
		return nil, fmt.Errorf("%w: %d, known is 1 (ECDSA P-384 with SHA-384)", ErrAlgorithm, algorithm)
	}
	flags := le32(raw, 0x48)
	r.Policy = Policy(le64(raw, 0x08))
	if r.Policy&policyOne == 0 || r.Policy&^policyKnown != 0 {
		return nil, fmt.Errorf("%w: guest policy %#x", ErrReserved, uint64(r.Policy))
	}
	if flags>>5 != 0 {
		return nil, fmt.Errorf("%w: flags %#x", ErrReserved, flags)
	}
	if at := r.reserved(raw); at >= 0 {
		return nil, fmt.Errorf("%w: byte %#x is not 0", ErrReserved, at)
	}
	r.GuestSVN, r.VMPL = le32(raw, 0x04), le32(raw, 0x30)
	r.PlatformInfo = PlatformInfo(le64(raw, 0x40))
	r.AuthorKeyEnabled, r.MaskChipKey, r.SigningKey = flags&1 != 0, flags&2 != 0, SigningKey(flags>>2&7)
	if r.Version >= 3 {
		r.CPU = &CPU{raw[0x188], raw[0x189], raw[0x18A]}
	}
	if r.Version >= 5 {
		r.Mitigations = &Mitigations{Launch: le64(raw, 0x1F8), Current: le64(raw, 0x200)}
	}
	r.CurrentFirmware, r.CommittedFirmware = firmware(raw[0x1E8:]), firmware(raw[0x1EC:])
	for _, f := range r.fields() {
		copy(f.bytes, raw[f.at:])
	}
	for i := range r.R { // the report has the numbers in little endian
		r.R[47-i], r.S[47-i] = raw[signedSize+i], raw[signedSize+72+i]
	}
	return r, nil
}

// field is a byte field of a report.
type field struct {
	bytes []byte
	at    int
}

// fields are those that are bytes and nothing else.
func (r *Report) fields() []field {
	return []field{
		{r.FamilyID[:], 0x10}, {r.ImageID[:], 0x20}, {r.CurrentTCB[:], 0x38}, {r.ReportData[:], 0x50}, {r.Measurement[:], 0x90},
		{r.HostData[:], 0xC0}, {r.IDKeyDigest[:], 0xE0}, {r.AuthorKeyDigest[:], 0x110}, {r.ReportID[:], 0x140},
		{r.MigrationAgentID[:], 0x160}, {r.ReportedTCB[:], 0x180}, {r.ChipID[:], 0x1A0}, {r.CommittedTCB[:], 0x1E0}, {r.LaunchTCB[:], 0x1F0},
	}
}

// AppendSigned appends the bytes that the signature covers. They are encoded from the fields and not kept from the input, so
// that no claim can come from a field that was changed after parsing.
func (r *Report) AppendSigned(b []byte) []byte {
	start := len(b)
	b = append(b, make([]byte, signedSize)...)
	raw := b[start:]
	flags := uint32(r.SigningKey&7) << 2
	if r.AuthorKeyEnabled {
		flags |= 1
	}
	if r.MaskChipKey {
		flags |= 2
	}
	put := binary.LittleEndian.PutUint32
	put(raw, r.Version)
	put(raw[0x04:], r.GuestSVN)
	put(raw[0x30:], r.VMPL)
	put(raw[0x34:], 1) // ECDSA P-384 with SHA-384
	put(raw[0x48:], flags)
	binary.LittleEndian.PutUint64(raw[0x08:], uint64(r.Policy))
	binary.LittleEndian.PutUint64(raw[0x40:], uint64(r.PlatformInfo))
	for _, f := range r.fields() {
		copy(raw[f.at:], f.bytes)
	}
	if r.CPU != nil {
		copy(raw[0x188:], []byte{r.CPU.Family, r.CPU.Model, r.CPU.Stepping})
	}
	copy(raw[0x1E8:], []byte{r.CurrentFirmware.Build, r.CurrentFirmware.Minor, r.CurrentFirmware.Major, 0})
	copy(raw[0x1EC:], []byte{r.CommittedFirmware.Build, r.CommittedFirmware.Minor, r.CommittedFirmware.Major, 0})
	if r.Mitigations != nil {
		binary.LittleEndian.PutUint64(raw[0x1F8:], r.Mitigations.Launch)
		binary.LittleEndian.PutUint64(raw[0x200:], r.Mitigations.Current)
	}
	return b
}

// reserved returns the place of a byte that must be 0 in this version and is not, or -1. Version 6 adds three fields from 0x220 on.
// They are zeros on all processors that this package knows, so they count as reserved.
func (r *Report) reserved(raw []byte) int {
	cpu, mitigations := 0x188, 0x1F8 // these fields came with versions 3 and 5
	if r.Version >= 3 {
		cpu += 3
	}
	if r.Version >= 5 {
		mitigations += 16
	}
	for _, part := range [][2]int{
		{0x4C, 0x50}, {cpu, 0x1A0}, {0x1EB, 0x1EC}, {0x1EF, 0x1F0}, {mitigations, signedSize},
		{signedSize + 48, signedSize + 72}, {signedSize + 72 + 48, ReportSize},
	} {
		if i := slices.IndexFunc(raw[part[0]:part[1]], func(c byte) bool { return c != 0 }); i >= 0 {
			return part[0] + i
		}
	}
	return -1
}

func firmware(raw []byte) Firmware { return Firmware{Build: raw[0], Minor: raw[1], Major: raw[2]} }

func le32(raw []byte, at int) uint32 { return binary.LittleEndian.Uint32(raw[at:]) }
func le64(raw []byte, at int) uint64 { return binary.LittleEndian.Uint64(raw[at:]) }

// Debug reports whether the host can read the guest's memory.
func (r *Report) Debug() bool { return r.Policy&PolicyDebug != 0 }

// Append appends the whole report: the exact inverse of ParseReport.
func (r *Report) Append(b []byte) []byte {
	b = r.AppendSigned(b)
	start := len(b)
	b = append(b, make([]byte, ReportSize-signedSize)...)
	for i := range r.R {
		b[start+i], b[start+72+i] = r.R[47-i], r.S[47-i]
	}
	return b
}
