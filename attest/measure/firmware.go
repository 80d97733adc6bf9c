package measure

import (
	"encoding/binary"
	"errors"
	"fmt"
)

// MaxFirmware is the size of the largest firmware in bytes.
const MaxFirmware = 64 << 20

// Errors of firmware.
var (
	ErrFirmware    = errors.New("measure: malformed firmware")
	ErrUnsupported = errors.New("measure: unsuitable firmware")
)

const (
	pageSize = 4096
	fourGiB  = 1 << 32 // where firmware ends in memory
)

// guid is an identifier as UEFI stores it.
type guid [16]byte

// id makes a GUID from the five parts that it is written in.
func id(a uint32, b, c, d uint16, e uint64) (g guid) {
	binary.LittleEndian.PutUint32(g[0:], a)
	binary.LittleEndian.PutUint16(g[4:], b)
	binary.LittleEndian.PutUint16(g[6:], c)
	binary.BigEndian.PutUint64(g[8:], uint64(d)<<48|e)
	return g
}

// Entries of the table that EDK2 puts below the reset vector (OvmfPkg/ResetVector).
var (
	guidTable    = id(0x96b582de, 0x1fb2, 0x45f7, 0xbaea, 0xa366c55a082d)
	guidHashes   = id(0x7255371f, 0x3a3b, 0x4b04, 0x927b, 0x1da6efa8d454)
	guidReset    = id(0x00f771de, 0x1a7e, 0x4fcb, 0x890e, 0x68c77e2fb44e)
	guidSEV      = id(0xdc886566, 0x984a, 0x4798, 0xa75e, 0x5585a7bf67cc)
	guidTDX      = id(0xe47a6535, 0x984a, 0x4798, 0x865e, 0x4685a7bf8ec2)
	kernelHashes = struct{ table, cmdline, initrd, kernel guid }{
		id(0x9438d606, 0x4f22, 0x4cc9, 0xb479, 0xa793d411fd21), id(0x97d02dd8, 0xbd20, 0x4c94, 0xaa78, 0xe7714d36ab2a),
		id(0x44baf731, 0x3a2f, 0x4bd7, 0x9af1, 0x41e29169781d), id(0x4de79437, 0xabd2, 0x427f, 0xb835, 0xd5b172d2045b),
	}
)

// igvm is what an IGVM file begins with: the format for firmware together with a monitor that runs below the guest.
const igvm = "IGVM"

// firmware is an image of EDK2's for virtual machines: OVMF.
type firmware struct {
	raw   []byte
	table map[guid][]byte
}

func parseFirmware(raw []byte) (*firmware, error) {
	const after, header = 32, 18 // the reset vector follows the table; each entry ends with its length and GUID
	if len(raw) > MaxFirmware || len(raw) < pageSize || (len(raw)%pageSize != 0 && string(raw[:4]) != igvm) {
		return nil, fmt.Errorf("%w: %d bytes; want whole pages, up to %d bytes", ErrFirmware, len(raw), MaxFirmware)
	}
	if string(raw[:4]) == igvm {
		return nil, fmt.Errorf("%w: this is an IGVM file, as for an SVSM such as COCONUT. Its measurement follows other rules: take the one that the builder of the file publishes", ErrUnsupported)
	}
	f := &firmware{raw: raw, table: make(map[guid][]byte)}
	rest := raw[:len(raw)-after]
	entry := func() (g guid, data []byte, err error) {
		if len(rest) < header {
			return g, nil, fmt.Errorf("%w: its table is truncated", ErrFirmware)
		}
		size := int(binary.LittleEndian.Uint16(rest[len(rest)-header:]))
		if size < header || size > len(rest) {
			return g, nil, fmt.Errorf("%w: an entry of its table has %d bytes", ErrFirmware, size)
		}
		copy(g[:], rest[len(rest)-16:])
		data, rest = rest[len(rest)-size:len(rest)-header], rest[:len(rest)-size]
		return g, data, nil
	}
	g, table, err := entry()
	if g != guidTable {
		return nil, fmt.Errorf("%w: it has no EDK2 table. Use the firmware image that the machine boots, such as OVMF.fd", ErrUnsupported)
	}
	if err != nil {
		return nil, err
	}
	for rest = table; len(rest) > 0; {
		g, data, err := entry()
		if err != nil {
			return nil, err
		}
		f.table[g] = data
	}
	return f, nil
}

// number is the 32 bits that an entry begins with.
func (f *firmware) number(g guid) (uint32, bool) {
	data := f.table[g]
	if len(data) < 4 {
		return 0, false
	}
	return binary.LittleEndian.Uint32(data), true
}

// metadata returns the sections of a description inside the firmware, which an entry of the table points to: after a header of magic, size, version
// and count.
func (f *firmware) metadata(g guid, magic string, size int) ([][]byte, error) {
	fromEnd, ok := f.number(g)
	if !ok {
		return nil, fmt.Errorf("%w: it has no %s metadata", ErrUnsupported, magic)
	}
	if fromEnd < 16 || uint64(fromEnd) > uint64(len(f.raw)) {
		return nil, fmt.Errorf("%w: its %s metadata is out of bounds", ErrFirmware, magic)
	}
	data := f.raw[len(f.raw)-int(fromEnd):]
	version, count := binary.LittleEndian.Uint32(data[8:]), binary.LittleEndian.Uint32(data[12:])
	if string(data[:4]) != magic || version != 1 || uint64(count)*uint64(size) > uint64(len(data)-16) {
		return nil, fmt.Errorf("%w: its %s metadata have version %d and %d sections", ErrFirmware, magic, version, count)
	}
	sections := make([][]byte, count)
	for i := range sections {
		sections[i] = data[16+i*size:][:size]
	}
	return sections, nil
}
