package measure

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"strings"
	"unicode"
	"unicode/utf16"
	"unicode/utf8"
)

// EventType says what an event is about.
type EventType uint32

// Types of the TCG PC Client Platform Firmware Profile that this package looks into.
const (
	evNoAction          EventType = 0x03
	evSeparator         EventType = 0x04
	evEventTag          EventType = 0x06
	evSCRTMVersion      EventType = 0x08
	evPlatformConfig    EventType = 0x0A
	evIPL               EventType = 0x0D
	evVariableConfig    EventType = 0x80000001
	evVariableBoot      EventType = 0x80000002
	evApplication       EventType = 0x80000003
	evBootDriver        EventType = 0x80000004
	evRuntimeDriver     EventType = 0x80000005
	evGPT               EventType = 0x80000006
	evAction            EventType = 0x80000007
	evBlob              EventType = 0x80000008
	evHandoffTables     EventType = 0x80000009
	evBlob2             EventType = 0x8000000A
	evHandoffTables2    EventType = 0x8000000B
	evVariableBoot2     EventType = 0x8000000C
	evVariableAuthority EventType = 0x800000E0
)

var typeNames = map[EventType]string{
	0x00: "EV_PREBOOT_CERT", 0x01: "EV_POST_CODE", evNoAction: "EV_NO_ACTION", evSeparator: "EV_SEPARATOR", 0x05: "EV_ACTION", evEventTag: "EV_EVENT_TAG",
	0x07: "EV_S_CRTM_CONTENTS", evSCRTMVersion: "EV_S_CRTM_VERSION", 0x09: "EV_CPU_MICROCODE", evPlatformConfig: "EV_PLATFORM_CONFIG_FLAGS", 0x0B: "EV_TABLE_OF_DEVICES",
	0x0C: "EV_COMPACT_HASH", evIPL: "EV_IPL", 0x0E: "EV_IPL_PARTITION_DATA", 0x0F: "EV_NONHOST_CODE", 0x10: "EV_NONHOST_CONFIG", 0x11: "EV_NONHOST_INFO",
	0x12: "EV_OMIT_BOOT_DEVICE_EVENTS", evVariableConfig: "EV_EFI_VARIABLE_DRIVER_CONFIG", evVariableBoot: "EV_EFI_VARIABLE_BOOT",
	evApplication: "EV_EFI_BOOT_SERVICES_APPLICATION", evBootDriver: "EV_EFI_BOOT_SERVICES_DRIVER", evRuntimeDriver: "EV_EFI_RUNTIME_SERVICES_DRIVER",
	evGPT: "EV_EFI_GPT_EVENT", evAction: "EV_EFI_ACTION", evBlob: "EV_EFI_PLATFORM_FIRMWARE_BLOB", evHandoffTables: "EV_EFI_HANDOFF_TABLES",
	evBlob2: "EV_EFI_PLATFORM_FIRMWARE_BLOB2", evHandoffTables2: "EV_EFI_HANDOFF_TABLES2", evVariableBoot2: "EV_EFI_VARIABLE_BOOT2",
	0x80000010: "EV_EFI_HCRTM_EVENT", evVariableAuthority: "EV_EFI_VARIABLE_AUTHORITY", 0x800000E1: "EV_EFI_SPDM_FIRMWARE_BLOB", 0x800000E2: "EV_EFI_SPDM_FIRMWARE_CONFIG",
}

func (t EventType) String() string {
	if name, ok := typeNames[t]; ok {
		return name
	}
	return fmt.Sprintf("event type %#x", uint32(t))
}

// maxSubject is how many characters of a text an event is described with.
const maxSubject = 400

// Subject says for people what the event measured, as its writer describes it: a variable, the path of a program, a command line. It is empty if the
// data say nothing readable.
func (e *Event) Subject() string {
	if e.subject != "" {
		return e.subject
	}
	switch e.Type {
	case evSeparator:
		if bytes.Equal(e.Data, []byte{1, 0, 0, 0}) {
			return "the firmware reports an error"
		}
		return "end of the firmware's part"
	case evVariableConfig, evVariableBoot, evVariableBoot2, evVariableAuthority:
		// GUID, length of the name in characters, length of the data, both 8 bytes; then name and data.
		if len(e.Data) < 32 {
			return ""
		}
		if n := binary.LittleEndian.Uint64(e.Data[16:]); n <= uint64(len(e.Data)-32)/2 {
			return "variable " + readable(utf16Text(e.Data[32:32+2*n]))
		}
		return ""
	case evApplication, evBootDriver, evRuntimeDriver:
		// Address, length, link address, length of the device path, each 8 bytes; then the path.
		if len(e.Data) < 32 {
			return ""
		}
		return devicePath(e.Data[32:])
	case evGPT:
		return "partition table"
	case evHandoffTables, evHandoffTables2:
		return "tables of the firmware"
	case evEventTag: // number, length, text
		if len(e.Data) > 8 {
			return text(e.Data[8:])
		}
	case evBlob2: // length and text of the description, then address and length
		if len(e.Data) > 0 && int(e.Data[0]) < len(e.Data) {
			return text(e.Data[1 : 1+int(e.Data[0])])
		}
	}
	return text(e.Data)
}

// text is what data say in UTF-8 or UTF-16, if that is text.
func text(data []byte) string {
	if len(data) >= 4 && data[1] == 0 && data[3] == 0 {
		return readable(utf16Text(data))
	}
	return readable(strings.TrimRight(string(data[:min(len(data), 4*maxSubject)]), "\x00"))
}

func utf16Text(data []byte) string {
	data = data[:min(len(data), 2*maxSubject)]
	units := make([]uint16, len(data)/2)
	for i := range units {
		units[i] = binary.LittleEndian.Uint16(data[2*i:])
	}
	return strings.TrimRight(string(utf16.Decode(units)), "\x00")
}

func readable(s string) string {
	if !utf8.ValidString(s) || strings.ContainsFunc(s, func(r rune) bool { return !unicode.IsPrint(r) && r != '\n' && r != '\t' }) {
		return ""
	}
	if runes := []rune(s); len(runes) > maxSubject {
		return string(runes[:maxSubject]) + "…"
	}
	return s
}

// devicePath is the file that a device path of UEFI ends with.
func devicePath(data []byte) string {
	var file string
	for len(data) >= 4 && len(file) < maxSubject {
		n := int(binary.LittleEndian.Uint16(data[2:]))
		if n < 4 || n > len(data) || data[0] == 0x7F {
			break
		}
		if data[0] == 4 && data[1] == 4 { // media, file path
			file += utf16Text(data[4:n])
		}
		data = data[n:]
	}
	return readable(file)
}

// measured returns what the digest of the event is of, as far as the data say: nil if they do not.
func (e *Event) measured() []byte {
	switch e.Type {
	case evSeparator, evSCRTMVersion, evVariableConfig, evGPT, evAction:
		return e.Data
	case evIPL: // GRUB measures a command, and logs it after a word and a colon
		for _, word := range []string{"grub_cmd: ", "kernel_cmdline: ", "module_cmdline: "} {
			if command, ok := bytes.CutPrefix(e.Data, []byte(word)); ok {
				return bytes.TrimSuffix(command, []byte{0})
			}
		}
	}
	return nil
}
