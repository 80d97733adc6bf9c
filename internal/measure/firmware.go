package measure

import (
	"encoding/binary"
	"errors"
	"fmt"
)

// MaxFirmware is the size of the largest firmware in bytes.
const MaxFirmware = 64 << 20

// Errors about a firmware image.
var (
	ErrFirmware    = errors.New("measure: malformed firmware")
	ErrUnsupported = errors.New("measure: unsuitable firmware")
)

const (
	pageSize = 4096
	fourGiB  = 1 << 32 // the address at which the firmware ends in memory
)

// guid is a GUID in the byte order in which UEFI stores it.
type guid [16]byte

// newGUID builds a GUID from the five groups of its text form.
func newGUID(a uint32, b, c, d uint16, e uint64) (g guid) {
	binary.LittleEndian.PutUint32(g[0:], a)
	binary.LittleEndian.PutUint16(g[4:], b)
	binary.LittleEndian.PutUint16(g[6:], c)
	binary.BigEndian.PutUint64(g[8:], uint64(d)<<48|e)
	return g
}

// Entries of the table that EDK2 puts below the reset vector (OvmfPkg/ResetVector).
var (
	guidTable    = newGUID(0x96b582de, 0x1fb2, 0x45f7, 0xbaea, 0xa366c55a082d)
	guidHashes   = newGUID(0x7255371f, 0x3a3b, 0x4b04, 0x927b, 0x1da6efa8d454)
	guidReset    = newGUID(0x00f771de, 0x1a7e, 0x4fcb, 0x890e, 0x68c77e2fb44e)
	guidSEV      = newGUID(0xdc886566, 0x984a, 0x4798, 0xa75e, 0x5585a7bf67cc)
	guidTDX      = newGUID(0xe47a6535, 0x984a, 0x4798, 0x865e, 0x4685a7bf8ec2)
	kernelHashes = struct{ table, cmdline, initrd, kernel guid }{
		table:   newGUID(0x9438d606, 0x4f22, 0x4cc9, 0xb479, 0xa793d411fd21),
		cmdline: newGUID(0x97d02dd8, 0xbd20, 0x4c94, 0xaa78, 0xe7714d36ab2a),
		initrd:  newGUID(0x44baf731, 0x3a2f, 0x4bd7, 0x9af1, 0x41e29169781d),
		kernel:  newGUID(0x4de79437, 0xabd2, 0x427f, 0xb835, 0xd5b172d2045b),
	}
)

// The size in bytes of one section descriptor in the firmware's metadata.
const (
	sevDescriptorSize = 12
	tdxDescriptorSize = 32
)

// igvmMagic begins an IGVM file. That format packages firmware together with a monitor that runs below the guest.
const igvmMagic = "IGVM"

// firmware is an OVMF image, which is EDK2's firmware for virtual machines.
type firmware struct {
	raw   []byte
	table map[guid][]byte
}

// parseFirmware reads the table of GUID-tagged entries at the end of an OVMF image.
func parseFirmware(raw []byte) (*firmware, error) {
	const resetVectorSize = 32 // the reset vector follows the table
	// An IGVM file need not consist of whole pages. It passes this check so that it gets its own error below.
	if len(raw) > MaxFirmware || len(raw) < pageSize || (len(raw)%pageSize != 0 && string(raw[:4]) != igvmMagic) {
		return nil, fmt.Errorf("%w: %d bytes; want whole pages, up to %d bytes", ErrFirmware, len(raw), MaxFirmware)
	}
	if string(raw[:4]) == igvmMagic {
		return nil, fmt.Errorf("%w: this is an IGVM file, as for an SVSM such as COCONUT. Its measurement follows other rules: take the one that the builder of the file publishes", ErrUnsupported)
	}

	// The table has the form of an entry, whose data are the other entries.
	g, table, _, err := cutLastEntry(raw[:len(raw)-resetVectorSize])
	if g != guidTable { // checked before err, because this message is more useful for a file of another kind
		return nil, fmt.Errorf("%w: it has no EDK2 table. Use the firmware image that the machine boots, such as OVMF.fd", ErrUnsupported)
	}
	if err != nil {
		return nil, err
	}

	f := &firmware{raw: raw, table: make(map[guid][]byte)}
	for len(table) > 0 {
		g, data, rest, err := cutLastEntry(table)
		if err != nil {
			return nil, err
		}
		f.table[g] = data
		table = rest
	}
	return f, nil
}

// cutLastEntry returns the GUID and data of the table entry at the end of b, and the bytes that precede the entry.
func cutLastEntry(b []byte) (g guid, data, rest []byte, err error) {
	const footerSize = 18 // each entry ends with its 2-byte length and its GUID
	if len(b) < footerSize {
		return g, nil, nil, fmt.Errorf("%w: its table is truncated", ErrFirmware)
	}
	footerAt := len(b) - footerSize
	size := int(binary.LittleEndian.Uint16(b[footerAt:]))
	if size < footerSize || size > len(b) {
		return g, nil, nil, fmt.Errorf("%w: an entry of its table has %d bytes", ErrFirmware, size)
	}
	copy(g[:], b[footerAt+2:])
	start := len(b) - size
	return g, b[start:footerAt], b[:start], nil
}

// tableUint32 returns the 32-bit number at the start of the table entry g, and whether there is one.
func (f *firmware) tableUint32(g guid) (uint32, bool) {
	data := f.table[g]
	if len(data) < 4 {
		return 0, false
	}
	return binary.LittleEndian.Uint32(data), true
}

// metadataSections returns the section descriptors in the metadata that the table entry g points to. Each is descriptorSize
// bytes long. The descriptors follow a 16-byte header with magic, size, version and count.
func (f *firmware) metadataSections(g guid, magic string, descriptorSize int) ([][]byte, error) {
	fromEnd, ok := f.tableUint32(g) // the entry holds the distance from the end of the file
	if !ok {
		return nil, fmt.Errorf("%w: it has no %s metadata", ErrUnsupported, magic)
	}
	const headerSize = 16
	if fromEnd < headerSize || uint64(fromEnd) > uint64(len(f.raw)) {
		return nil, fmt.Errorf("%w: its %s metadata is out of bounds", ErrFirmware, magic)
	}
	data := f.raw[len(f.raw)-int(fromEnd):]
	version := binary.LittleEndian.Uint32(data[8:])
	count := binary.LittleEndian.Uint32(data[12:])
	if string(data[:4]) != magic || version != 1 || uint64(count)*uint64(descriptorSize) > uint64(len(data)-headerSize) {
		return nil, fmt.Errorf("%w: its %s metadata have version %d and %d sections", ErrFirmware, magic, version, count)
	}
	sections := make([][]byte, count)
	for i := range sections {
		sections[i] = data[headerSize+i*descriptorSize:][:descriptorSize]
	}
	return sections, nil
}
