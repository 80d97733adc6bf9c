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

// The signature follows the signed part. Its numbers R and S are little endian, and each is padded to 72 bytes.
const (
	offsetR    = signedSize
	offsetS    = signedSize + 72
	scalarSize = 48 // of R and S without their padding
)

// algorithmECDSAP384 is the only known value of the report's signature algorithm: ECDSA P-384 with SHA-384.
const algorithmECDSAP384 = 1

// The layout of the report's flags word. All higher bits are reserved.
const (
	flagAuthorKeyEnabled = 1 << 0
	flagMaskChipKey      = 1 << 1
	signingKeyShift      = 2
	signingKeyMask       = 0b111
	knownFlagBits        = 5
)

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
	GuestSVN          uint32 // from the ID block
	Policy            Policy
	FamilyID          [16]byte // from the ID block
	ImageID           [16]byte // from the ID block
	VMPL              uint32   // the privilege level that requested the report; 0 is the highest
	CurrentTCB        TCB
	PlatformInfo      PlatformInfo
	AuthorKeyEnabled  bool
	MaskChipKey       bool // the host has disabled the signing of reports
	SigningKey        SigningKey
	ReportData        [64]byte
	Measurement       [48]byte // of the guest's memory at launch
	HostData          [32]byte // given by the host at launch
	IDKeyDigest       [48]byte // of the key that signed the ID block; zero without one
	AuthorKeyDigest   [48]byte // of the key that signed the ID key
	ReportID          [32]byte
	MigrationAgentID  [32]byte
	ReportedTCB       TCB    // the TCB that the signing key belongs to
	CPU               *CPU   // nil before version 3
	ChipID            ChipID // zero if the host masks it, and with a VLEK
	CommittedTCB      TCB    // the host cannot roll the firmware back below this TCB
	CurrentFirmware   Firmware
	CommittedFirmware Firmware
	LaunchTCB         TCB
	Mitigations       *Mitigations // nil before version 5

	R, S [48]byte // the signature, each in big endian
}

// Policy is the guest policy: the requirements that the guest's owner set for the machine at launch.
type Policy uint64

// The bits of a Policy.
const (
	PolicySMT                  Policy = 1 << 16 // simultaneous multithreading is allowed
	policyMustBeOne            Policy = 1 << 17 // always set
	PolicyMigration            Policy = 1 << 18 // a migration agent may be associated
	PolicyDebug                Policy = 1 << 19 // the host can read the guest's memory
	PolicySingleSocket         Policy = 1 << 20
	PolicyCXL                  Policy = 1 << 21 // CXL devices are allowed
	PolicyAES256XTS            Policy = 1 << 22
	PolicyNoRAPL               Policy = 1 << 23 // power readings are off
	PolicyCiphertextHidingDRAM Policy = 1 << 24
	PolicyNoPageSwap           Policy = 1 << 25
	policyKnownBits            Policy = 1<<26 - 1
)

// ABIMajor returns the major part of the minimum firmware ABI version that the guest requires.
func (p Policy) ABIMajor() uint8 { return uint8(p >> 8) }

// ABIMinor returns the minor part of the minimum firmware ABI version that the guest requires.
func (p Policy) ABIMinor() uint8 { return uint8(p) }

// PlatformInfo says how the machine is configured. Bits that this package does not name may be set: new firmware adds some.
type PlatformInfo uint64

// The bits of a PlatformInfo.
const (
	PlatformSMT                  PlatformInfo = 1 << iota
	PlatformTSME                              // all memory is encrypted
	PlatformECC                               // memory has error correction
	PlatformNoRAPL                            // power readings are off
	PlatformCiphertextHidingDRAM              // the host cannot watch ciphertext change
	PlatformAliasCheck                        // memory modules were checked for aliases
	PlatformIOMMUWriteSafe
	PlatformTIO // Trusted I/O for devices is enabled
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

// ParseReport decodes a report. All bytes of raw must belong to it. ParseReport checks only the structure, and verifies
// nothing. The offsets are those of AMD publication 56860.
func ParseReport(raw []byte) (*Report, error) {
	switch {
	case len(raw) < ReportSize:
		return nil, fmt.Errorf("%w: %d bytes, a report has %d", ErrShort, len(raw), ReportSize)
	case len(raw) > ReportSize:
		return nil, fmt.Errorf("%w: %d of them", ErrTrailing, len(raw)-ReportSize)
	}
	r := &Report{Version: uint32At(raw, 0)}
	if r.Version < 2 || r.Version > 6 {
		return nil, fmt.Errorf("%w: %d, known are 2 to 6", ErrVersion, r.Version)
	}
	if algorithm := uint32At(raw, 0x34); algorithm != algorithmECDSAP384 {
		return nil, fmt.Errorf("%w: %d, known is 1 (ECDSA P-384 with SHA-384)", ErrAlgorithm, algorithm)
	}
	flags := uint32At(raw, 0x48)
	r.Policy = Policy(uint64At(raw, 0x08))
	if r.Policy&policyMustBeOne == 0 || r.Policy&^policyKnownBits != 0 {
		return nil, fmt.Errorf("%w: guest policy %#x", ErrReserved, uint64(r.Policy))
	}
	if flags>>knownFlagBits != 0 {
		return nil, fmt.Errorf("%w: flags %#x", ErrReserved, flags)
	}
	if at := r.findNonzeroReserved(raw); at >= 0 {
		return nil, fmt.Errorf("%w: byte %#x is not 0", ErrReserved, at)
	}

	r.GuestSVN = uint32At(raw, 0x04)
	r.VMPL = uint32At(raw, 0x30)
	r.PlatformInfo = PlatformInfo(uint64At(raw, 0x40))
	r.AuthorKeyEnabled = flags&flagAuthorKeyEnabled != 0
	r.MaskChipKey = flags&flagMaskChipKey != 0
	r.SigningKey = SigningKey((flags >> signingKeyShift) & signingKeyMask)
	if r.Version >= 3 {
		r.CPU = &CPU{raw[0x188], raw[0x189], raw[0x18A]}
	}
	if r.Version >= 5 {
		r.Mitigations = &Mitigations{Launch: uint64At(raw, 0x1F8), Current: uint64At(raw, 0x200)}
	}
	r.CurrentFirmware = parseFirmware(raw[0x1E8:])
	r.CommittedFirmware = parseFirmware(raw[0x1EC:])
	for _, f := range r.byteFields() {
		copy(f.bytes, raw[f.offset:])
	}
	for i := range scalarSize { // from little endian to big endian
		r.R[scalarSize-1-i] = raw[offsetR+i]
		r.S[scalarSize-1-i] = raw[offsetS+i]
	}
	return r, nil
}

// byteField pairs a field of Report with its offset in the encoding.
type byteField struct {
	bytes  []byte
	offset int
}

// byteFields returns the fields that are plain byte arrays, and so are decoded and encoded by copying.
func (r *Report) byteFields() []byteField {
	return []byteField{
		{r.FamilyID[:], 0x10},
		{r.ImageID[:], 0x20},
		{r.CurrentTCB[:], 0x38},
		{r.ReportData[:], 0x50},
		{r.Measurement[:], 0x90},
		{r.HostData[:], 0xC0},
		{r.IDKeyDigest[:], 0xE0},
		{r.AuthorKeyDigest[:], 0x110},
		{r.ReportID[:], 0x140},
		{r.MigrationAgentID[:], 0x160},
		{r.ReportedTCB[:], 0x180},
		{r.ChipID[:], 0x1A0},
		{r.CommittedTCB[:], 0x1E0},
		{r.LaunchTCB[:], 0x1F0},
	}
}

// AppendSigned appends the bytes that the signature covers. They are encoded from the fields and not kept from the input, so
// that no claim can come from a field that was changed after parsing.
func (r *Report) AppendSigned(b []byte) []byte {
	start := len(b)
	b = append(b, make([]byte, signedSize)...)
	raw := b[start:]

	flags := uint32(r.SigningKey&signingKeyMask) << signingKeyShift
	if r.AuthorKeyEnabled {
		flags |= flagAuthorKeyEnabled
	}
	if r.MaskChipKey {
		flags |= flagMaskChipKey
	}

	put := binary.LittleEndian.PutUint32
	put(raw, r.Version)
	put(raw[0x04:], r.GuestSVN)
	put(raw[0x30:], r.VMPL)
	put(raw[0x34:], algorithmECDSAP384)
	put(raw[0x48:], flags)
	binary.LittleEndian.PutUint64(raw[0x08:], uint64(r.Policy))
	binary.LittleEndian.PutUint64(raw[0x40:], uint64(r.PlatformInfo))
	for _, f := range r.byteFields() {
		copy(raw[f.offset:], f.bytes)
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

// findNonzeroReserved returns the offset of the first byte that is reserved in the report's version and is not zero, or
// -1 if there is none. Version 6 adds three fields from offset 0x220 on. They are zero on all processors that this
// package knows, so it treats them as reserved.
func (r *Report) findNonzeroReserved(raw []byte) int {
	// Version 3 took 3 reserved bytes for the CPU, and version 5 took 16 for the mitigations. In older reports, the reserved
	// ranges begin where those fields would be.
	afterCPU := 0x188
	if r.Version >= 3 {
		afterCPU += 3
	}
	afterMitigations := 0x1F8
	if r.Version >= 5 {
		afterMitigations += 16
	}

	for _, reserved := range []struct{ start, end int }{
		{0x4C, 0x50},
		{afterCPU, 0x1A0},
		{0x1EB, 0x1EC}, // the padding of CurrentFirmware
		{0x1EF, 0x1F0}, // the padding of CommittedFirmware
		{afterMitigations, signedSize},
		{offsetR + scalarSize, offsetS},    // the padding of R
		{offsetS + scalarSize, ReportSize}, // the padding of S, and the rest of the report
	} {
		if i := slices.IndexFunc(raw[reserved.start:reserved.end], func(c byte) bool { return c != 0 }); i >= 0 {
			return reserved.start + i
		}
	}
	return -1
}

func parseFirmware(raw []byte) Firmware { return Firmware{Build: raw[0], Minor: raw[1], Major: raw[2]} }

func uint32At(raw []byte, at int) uint32 { return binary.LittleEndian.Uint32(raw[at:]) }
func uint64At(raw []byte, at int) uint64 { return binary.LittleEndian.Uint64(raw[at:]) }

// Debug reports whether the host can read the guest's memory.
func (r *Report) Debug() bool { return r.Policy&PolicyDebug != 0 }

// Append appends the whole report: the exact inverse of ParseReport.
func (r *Report) Append(b []byte) []byte {
	start := len(b)
	b = r.AppendSigned(b)
	b = append(b, make([]byte, ReportSize-signedSize)...)
	raw := b[start:]
	for i := range scalarSize { // from big endian to little endian
		raw[offsetR+i] = r.R[scalarSize-1-i]
		raw[offsetS+i] = r.S[scalarSize-1-i]
	}
	return b
}
