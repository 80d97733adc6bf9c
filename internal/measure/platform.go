package measure

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"
)

// Types of a section in the TDX metadata of the firmware. A section's descriptor holds the offset and size in the firmware
// file at bytes 0 and 4, the address and size in memory at bytes 8 and 16, and the type at byte 24.
const (
	tdxVariables = 1 // the configuration volume
	tdxHandoff   = 2 // the TD HOB, in which the host describes the memory
	tdxMemory    = 3
)

// MaxACPI is the size of the largest file with ACPI tables in bytes. QEMU's files have 128 KiB or 2 MiB.
const MaxACPI = 16 << 20

// acpiSubject marks the events about ACPI files. EDK2 from 2025.05 on logs other settings of QEMU with the same type.
const acpiSubject = "ACPI DATA"

// Platform holds the inputs that determine RTMR0 of a TDX guest under QEMU.
type Platform struct {
	Firmware []byte
	Memory   uint64 // of the machine, in bytes
	// ACPI holds the files from which QEMU's ACPI tables are built: etc/table-loader, etc/acpi/rsdp and etc/acpi/tables. It
	// may be nil.
	ACPI [][]byte
	// Log is the event log of a machine of the same kind, which may have run a different firmware. If ACPI is nil, that
	// machine must have had the same memory, processors and devices, and the same version and options of QEMU.
	Log *Log
	// OldFirmware is as in Boot. The value must fit both Firmware and the firmware that wrote Log.
	OldFirmware bool
}

// RTMR0 returns the expected events of RTMR0. It computes the host's memory map and the configuration volume from Firmware
// and Memory. It also computes the events for the Secure Boot keys, if the firmware contains no keys.
//
// It takes all other events unchanged from p.Log, and also lists those in copied. They are the boot variables, the ACPI
// tables unless their files are given, and anything that newer firmware adds.
func (p *Platform) RTMR0() (l *Log, copied []Event, err error) {
	if p.Log == nil || p.Log.Kind != RTMR {
		return nil, nil, fmt.Errorf("%w: RTMR0 needs the log of a TDX guest", ErrAlgorithm)
	}
	f, err := parseFirmware(p.Firmware)
	if err != nil {
		return nil, nil, err
	}
	sections, err := f.metadataSections(guidTDX, "TDVF", tdxDescriptorSize)
	if err != nil {
		return nil, nil, err
	}
	memoryMap, err := handoffList(sections, p.Memory)
	if err != nil {
		return nil, nil, err
	}
	volume, err := f.configurationVolume(sections)
	if err != nil {
		return nil, nil, err
	}
	events := p.Log.eventsOf(0)
	if err := p.checkLoggedEvents(events); err != nil {
		return nil, nil, err
	}

	l = &Log{Kind: RTMR}
	variables := emptySecureBootKeys(volume)
	tables := p.ACPI
	for i, e := range events {
		var data []byte
		switch {
		case i == 0: // checkLoggedEvents has checked the types of the first two events
			data = memoryMap
		case i == 1:
			data = volume
		case e.Type == evVariableConfig && variables[e.Subject()] != nil:
			data = variables[e.Subject()]
		case e.Type == evPlatformConfig && e.Subject() == acpiSubject && len(tables) > 0:
			data = tables[0]
			tables = tables[1:]
		default:
			copied = append(copied, e)
			l.Events = append(l.Events, e)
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
	return l, copied, nil
}

// checkLoggedEvents checks that the RTMR0 events of p.Log begin as expected, and agree with p.OldFirmware.
func (p *Platform) checkLoggedEvents(events []Event) error {
	if len(events) < 3 || events[0].Type != evHandoffTables2 || events[1].Type != evBlob2 {
		return fmt.Errorf("%w: RTMR0 of the log does not begin with memory and configuration volume", ErrLog)
	}
	separators := 0
	for _, e := range events {
		if e.Type == evSeparator {
			separators++
		}
	}
	logIsOld := separators > 1
	if logIsOld != p.OldFirmware {
		return fmt.Errorf("%w: the log has %d separator events in RTMR0. EDK2 writes two up to 2024.08 and one in later versions, and the log must match the firmware",
			ErrLog, separators)
	}
	return nil
}

// DirectBoot reports whether the firmware of a TDX guest got its kernel from the host, as with QEMU's -kernel. Otherwise it went
// through its boot options, which adds their variables to RTMR0. known is false if the log ends before either, or is not a TDX guest's.
func (l *Log) DirectBoot() (direct, known bool) {
	if l.Kind != RTMR {
		return false, false
	}
	// EDK2 loads the host's kernel before it announces the first boot option, and every other program afterwards.
	for _, e := range l.eventsOf(1) {
		if e.Type == evApplication || e.Type == evAction {
			return e.Type == evApplication, true
		}
	}
	return false, false
}

// Vendor GUIDs of the variables that hold the Secure Boot keys (UEFI 2.10, sections 3.3 and 32.6.1).
var (
	guidGlobal   = newGUID(0x8be4df61, 0x93ca, 0x11d2, 0xaa0d, 0x00e098032b8c)
	guidSecurity = newGUID(0xd719b2cb, 0x3d3a, 0x4596, 0xa3bc, 0xdad00e67656f)
)

// emptySecureBootKeys returns the data that the firmware measures for each Secure Boot key variable if the configuration
// volume contains no variable at all. The map's keys are the subjects of the events. It returns nil if the volume
// contains a variable.
func emptySecureBootKeys(volume []byte) map[string][]byte {
	const headers = 100 // size of the headers of the volume and of its variable store; free space is 0xFF
	// A variable would begin with a 2-byte marker directly after the headers.
	if len(volume) < headers+2 || volume[headers] != 0xFF || volume[headers+1] != 0xFF {
		return nil
	}
	events := make(map[string][]byte)
	keyVariables := []struct {
		owner guid
		name  string
	}{
		{guidGlobal, "PK"},
		{guidGlobal, "KEK"},
		{guidSecurity, "db"},
		{guidSecurity, "dbx"},
	}
	for _, v := range keyVariables {
		data := binary.LittleEndian.AppendUint64(slices.Clone(v.owner[:]), uint64(len(v.name)))
		data = binary.LittleEndian.AppendUint64(data, 0) // the length of the value
		name := utf16Bytes(v.name)
		events["variable "+v.name] = append(data, name[:len(name)-2]...) // without the terminating zero
	}
	return events
}

// configurationVolume returns the part of the firmware that holds the UEFI variables.
func (f *firmware) configurationVolume(sections [][]byte) ([]byte, error) {
	for _, s := range sections {
		if binary.LittleEndian.Uint32(s[24:]) != tdxVariables {
			continue
		}
		start := uint64(binary.LittleEndian.Uint32(s))
		size := uint64(binary.LittleEndian.Uint32(s[4:]))
		if start+size > uint64(len(f.raw)) {
			return nil, fmt.Errorf("%w: its configuration volume is out of bounds", ErrFirmware)
		}
		return f.raw[start : start+size], nil
	}
	return nil, fmt.Errorf("%w: it has no configuration volume", ErrUnsupported)
}

// memoryRange is a range of guest physical addresses. It does not include end.
type memoryRange struct{ start, end uint64 }

// acceptedRanges returns the memory that the host adds before the TD starts, sorted by address, and the address of the
// TD HOB within it.
func acceptedRanges(sections [][]byte) (ranges []memoryRange, listAddress uint64, err error) {
	for _, s := range sections {
		kind := binary.LittleEndian.Uint32(s[24:])
		if kind != tdxHandoff && kind != tdxMemory {
			continue
		}
		start := binary.LittleEndian.Uint64(s[8:])
		size := binary.LittleEndian.Uint64(s[16:])
		if start > fourGiB || size > maxMeasured {
			return nil, 0, fmt.Errorf("%w: a section of %d bytes at %#x", ErrFirmware, size, start)
		}
		ranges = append(ranges, memoryRange{start, start + size})
		if kind == tdxHandoff {
			listAddress = start
		}
	}
	if listAddress == 0 {
		return nil, 0, fmt.Errorf("%w: it has no section for the host's memory map (TD HOB)", ErrUnsupported)
	}
	slices.SortFunc(ranges, func(a, b memoryRange) int { return cmp.Compare(a.start, b.start) })
	return ranges, listAddress, nil
}

// handoffList returns the list of hand-off blocks (TD HOB) in which QEMU describes the memory to the firmware
// (hw/i386/tdvf-hob.c), without the entry that ends the list. The layout is that of the UEFI Platform Initialization
// Specification, volume 3.
func handoffList(sections [][]byte, memory uint64) ([]byte, error) {
	const (
		headerSize, entrySize, endSize = 56, 48, 8
		accepted, unaccepted           = 0, 7    // resource types
		maxMemory                      = 1 << 46 // more than any machine has
	)
	acceptedMemory, listAddress, err := acceptedRanges(sections)
	if err != nil {
		return nil, err
	}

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
	for _, r := range acceptedMemory {
		if r.start < at || r.end > low {
			return nil, fmt.Errorf("%w: its sections overlap, or do not fit into %d bytes of memory", ErrBoot, memory)
		}
		add(unaccepted, at, r.start)
		add(accepted, r.start, r.end)
		at = r.end
	}
	if memory > maxMemory {
		return nil, fmt.Errorf("%w: %d bytes of memory", ErrBoot, memory)
	}
	add(unaccepted, at, low)
	add(unaccepted, fourGiB, fourGiB+memory-low) // the rest of the memory lies above 4 GiB

	header := make([]byte, headerSize)
	binary.LittleEndian.PutUint16(header, 1) // EFI_HOB_TYPE_HANDOFF
	binary.LittleEndian.PutUint16(header[2:], headerSize)
	binary.LittleEndian.PutUint32(header[8:], 9) // version
	listEnd := listAddress + headerSize + uint64(len(entries)) + endSize
	binary.LittleEndian.PutUint64(header[48:], listEnd)
	return append(header, entries...), nil
}

// lowMemory returns how much of its memory a QEMU q35 machine maps below 4 GiB.
func lowMemory(memory uint64) uint64 {
	if memory >= 0xB0000000 {
		return 0x80000000
	}
	return memory
}
