package measure

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"
)

// Types of a section in the TDX metadata of the firmware.
const (
	tdxVariables = 1 // the configuration volume
	tdxHandoff   = 2 // where the host describes the memory
	tdxMemory    = 3
)

// MaxACPI is the size of the largest file with ACPI tables in bytes. QEMU makes 128 KiB or 2 MiB.
const MaxACPI = 16 << 20

// acpiSubject marks the events about ACPI files. EDK2 from 2025.05 on logs other settings of QEMU with the same type.
const acpiSubject = "ACPI DATA"

// Platform is what RTMR0 of a TDX guest under QEMU depends on.
type Platform struct {
	Firmware []byte
	Memory   uint64 // of the machine, in bytes
	// ACPI are the files of QEMU that the tables are made of: etc/table-loader, etc/acpi/rsdp and etc/acpi/tables. They may be nil.
	ACPI [][]byte
	// Log is of a boot on a machine of the same kind. Its firmware may be another one. Without ACPI files it must have the same memory, processors, devices,
	// and version and options of QEMU.
	Log *Log
	// OldFirmware is as in Boot. The firmware of the log must be as old.
	OldFirmware bool
}

// RTMR0 returns the events of RTMR0. What the host says about the memory, and the configuration volume, follow from firmware and memory. So do the keys
// of Secure Boot, if the firmware has none. The others are taken from the log: boot variables, ACPI tables without their files, and whatever newer firmware
// adds.
func (p *Platform) RTMR0() (l *Log, taken []Event, err error) {
	if p.Log == nil || p.Log.Kind != RTMR {
		return nil, nil, fmt.Errorf("%w: RTMR0 needs the log of a TDX guest", ErrAlgorithm)
	}
	f, err := parseFirmware(p.Firmware)
	if err != nil {
		return nil, nil, err
	}
	sections, err := f.metadata(guidTDX, "TDVF", 32)
	if err != nil {
		return nil, nil, err
	}
	memory, err := handoff(sections, p.Memory)
	if err != nil {
		return nil, nil, err
	}
	volume, err := f.variables(sections)
	if err != nil {
		return nil, nil, err
	}
	events := p.Log.of(0)
	if len(events) < 3 || events[0].Type != evHandoffTables2 || events[1].Type != evBlob2 {
		return nil, nil, fmt.Errorf("%w: RTMR0 of the log does not begin with memory and configuration volume", ErrLog)
	}
	separators := 0
	for _, e := range events {
		if e.Type == evSeparator {
			separators++
		}
	}
	if (separators > 1) != p.OldFirmware {
		return nil, nil, fmt.Errorf("%w: the log has %d separator events in RTMR0. EDK2 writes two up to 2024.08 and one in later versions, and the log must match the firmware", ErrLog, separators)
	}
	l = &Log{Kind: RTMR}
	variables, tables := noKeys(volume), p.ACPI
	for i, e := range events {
		var data []byte
		switch {
		case i == 0:
			data = memory
		case i == 1:
			data = volume
		case e.Type == evVariableConfig && variables[e.Subject()] != nil:
			data = variables[e.Subject()]
		case e.Type == evPlatformConfig && e.Subject() == acpiSubject && len(tables) > 0:
			data, tables = tables[0], tables[1:]
		default:
			taken, l.Events = append(taken, e), append(l.Events, e)
			continue
		}
		l.Events = append(l.Events, Event{Number: e.Number, Type: e.Type, Digest: RTMR.sum(data), subject: e.Subject()})
	}
	if len(tables) > 0 {
		return nil, nil, fmt.Errorf("%w: it has fewer events about ACPI tables than there are files", ErrLog)
	}
	if p.ACPI != nil {
		l.Unchecked = append(l.Unchecked, "values computed from ACPI files have not been confirmed against the log of a TDX guest")
	}
	return l, taken, nil
}

// Owners of the keys of Secure Boot (UEFI 2.10, sections 3.3 and 32.6.1).
var (
	guidGlobal   = id(0x8be4df61, 0x93ca, 0x11d2, 0xaa0d, 0x00e098032b8c)
	guidSecurity = id(0xd719b2cb, 0x3d3a, 0x4596, 0xa3bc, 0xdad00e67656f)
)

// noKeys is what the firmware measures of the keys of Secure Boot if the configuration volume has no variable at all, by the subject of the event. It is
// nil if there is a variable.
func noKeys(volume []byte) map[string][]byte {
	const headers = 100 // of the volume and of the variables in it; free space is 0xFF
	if len(volume) < headers+2 || volume[headers] != 0xFF || volume[headers+1] != 0xFF {
		return nil
	}
	events := make(map[string][]byte)
	for _, v := range []struct {
		owner guid
		name  string
	}{{guidGlobal, "PK"}, {guidGlobal, "KEK"}, {guidSecurity, "db"}, {guidSecurity, "dbx"}} {
		data := binary.LittleEndian.AppendUint64(slices.Clone(v.owner[:]), uint64(len(v.name)))
		data = binary.LittleEndian.AppendUint64(data, 0) // no data
		name := utf16Bytes(v.name)
		events["variable "+v.name] = append(data, name[:len(name)-2]...)
	}
	return events
}

// variables is the configuration volume of the firmware.
func (f *firmware) variables(sections [][]byte) ([]byte, error) {
	for _, s := range sections {
		if binary.LittleEndian.Uint32(s[24:]) != tdxVariables {
			continue
		}
		start, size := uint64(binary.LittleEndian.Uint32(s)), uint64(binary.LittleEndian.Uint32(s[4:]))
		if start+size > uint64(len(f.raw)) {
			return nil, fmt.Errorf("%w: its configuration volume is out of bounds", ErrFirmware)
		}
		return f.raw[start : start+size], nil
	}
	return nil, fmt.Errorf("%w: it has no configuration volume", ErrUnsupported)
}

// handoff is the list in which QEMU tells the firmware what memory there is (hw/i386/tdvf-hob.c), without the entry that ends it. The layout is that
// of the UEFI Platform Initialization Specification, volume 3.
func handoff(sections [][]byte, memory uint64) ([]byte, error) {
	const (
		headerSize, entrySize, endSize = 56, 48, 8
		accepted, unaccepted           = 0, 7
		highest                        = 1 << 46 // more than any machine has
	)
	type part struct{ start, end uint64 }
	var used []part
	var list uint64 // where it is
	for _, s := range sections {
		kind := binary.LittleEndian.Uint32(s[24:])
		if kind != tdxHandoff && kind != tdxMemory {
			continue
		}
		start, size := binary.LittleEndian.Uint64(s[8:]), binary.LittleEndian.Uint64(s[16:])
		if start > fourGiB || size > maxMeasured {
			return nil, fmt.Errorf("%w: a section of %d bytes at %#x", ErrFirmware, size, start)
		}
		used = append(used, part{start, start + size})
		if kind == tdxHandoff {
			list = start
		}
	}
	if list == 0 {
		return nil, fmt.Errorf("%w: it has no section for the host's memory map (TD HOB)", ErrUnsupported)
	}
	slices.SortFunc(used, func(a, b part) int { return cmp.Compare(a.start, b.start) })
	var entries []byte
	add := func(kind uint32, start, end uint64) {
		if start == end {
			return
		}
		entry := make([]byte, entrySize)
		binary.LittleEndian.PutUint16(entry, 3) // EFI_HOB_TYPE_RESOURCE_DESCRIPTOR
		binary.LittleEndian.PutUint16(entry[2:], entrySize)
		binary.LittleEndian.PutUint32(entry[24:], kind)
		binary.LittleEndian.PutUint32(entry[28:], 7) // present, initialized, tested
		binary.LittleEndian.PutUint64(entry[32:], start)
		binary.LittleEndian.PutUint64(entry[40:], end-start)
		entries = append(entries, entry...)
	}
	low := lowMemory(memory)
	at := uint64(0)
	for _, u := range used {
		if u.start < at || u.end > low {
			return nil, fmt.Errorf("%w: its sections overlap, or do not fit into %d bytes of memory", ErrBoot, memory)
		}
		add(unaccepted, at, u.start)
		add(accepted, u.start, u.end)
		at = u.end
	}
	if memory > highest {
		return nil, fmt.Errorf("%w: %d bytes of memory", ErrBoot, memory)
	}
	add(unaccepted, at, low)
	add(unaccepted, fourGiB, fourGiB+memory-low)
	header := make([]byte, headerSize)
	binary.LittleEndian.PutUint16(header, 1) // EFI_HOB_TYPE_HANDOFF
	binary.LittleEndian.PutUint16(header[2:], headerSize)
	binary.LittleEndian.PutUint32(header[8:], 9) // version
	binary.LittleEndian.PutUint64(header[48:], list+headerSize+uint64(len(entries))+endSize)
	return append(header, entries...), nil
}

// lowMemory is how much of the memory a q35 machine has below 4 GiB.
func lowMemory(memory uint64) uint64 {
	if memory >= 0xB0000000 {
		return 0x80000000
	}
	return memory
}
