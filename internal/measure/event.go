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

// Event types of the TCG PC Client Platform Firmware Profile that this package interprets.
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
	0x00:                "EV_PREBOOT_CERT",
	0x01:                "EV_POST_CODE",
	evNoAction:          "EV_NO_ACTION",
	evSeparator:         "EV_SEPARATOR",
	0x05:                "EV_ACTION",
	evEventTag:          "EV_EVENT_TAG",
	0x07:                "EV_S_CRTM_CONTENTS",
	evSCRTMVersion:      "EV_S_CRTM_VERSION",
	0x09:                "EV_CPU_MICROCODE",
	evPlatformConfig:    "EV_PLATFORM_CONFIG_FLAGS",
	0x0B:                "EV_TABLE_OF_DEVICES",
	0x0C:                "EV_COMPACT_HASH",
	evIPL:               "EV_IPL",
	0x0E:                "EV_IPL_PARTITION_DATA",
	0x0F:                "EV_NONHOST_CODE",
	0x10:                "EV_NONHOST_CONFIG",
	0x11:                "EV_NONHOST_INFO",
	0x12:                "EV_OMIT_BOOT_DEVICE_EVENTS",
	evVariableConfig:    "EV_EFI_VARIABLE_DRIVER_CONFIG",
	evVariableBoot:      "EV_EFI_VARIABLE_BOOT",
	evApplication:       "EV_EFI_BOOT_SERVICES_APPLICATION",
	evBootDriver:        "EV_EFI_BOOT_SERVICES_DRIVER",
	evRuntimeDriver:     "EV_EFI_RUNTIME_SERVICES_DRIVER",
	evGPT:               "EV_EFI_GPT_EVENT",
	evAction:            "EV_EFI_ACTION",
	evBlob:              "EV_EFI_PLATFORM_FIRMWARE_BLOB",
	evHandoffTables:     "EV_EFI_HANDOFF_TABLES",
	evBlob2:             "EV_EFI_PLATFORM_FIRMWARE_BLOB2",
	evHandoffTables2:    "EV_EFI_HANDOFF_TABLES2",
	evVariableBoot2:     "EV_EFI_VARIABLE_BOOT2",
	0x80000010:          "EV_EFI_HCRTM_EVENT",
	evVariableAuthority: "EV_EFI_VARIABLE_AUTHORITY",
	0x800000E1:          "EV_EFI_SPDM_FIRMWARE_BLOB",
	0x800000E2:          "EV_EFI_SPDM_FIRMWARE_CONFIG",
}

func (t EventType) String() string {
	if name, ok := typeNames[t]; ok {
		return name
	}
	return fmt.Sprintf("event type %#x", uint32(t))
}

// maxSubject is the length in characters at which the description of an event is cut off.
const maxSubject = 400

// Subject returns a readable description of what the event measured, according to the log's writer: for example a
// variable, the path of a program or a command line. It is empty if the event's data contain nothing readable.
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
		// The data begin with a GUID and two 8-byte lengths: that of the name in characters, and that of the value. The name
		// and the value follow.
		const nameAt = 16 + 8 + 8
		if len(e.Data) < nameAt {
			return ""
		}
		// The name is in UTF-16, so each of its n characters takes 2 bytes.
		if n := binary.LittleEndian.Uint64(e.Data[16:]); n <= uint64(len(e.Data)-nameAt)/2 {
			return "variable " + printableText(utf16Text(e.Data[nameAt:nameAt+2*n]))
		}
		return ""
	case evApplication, evBootDriver, evRuntimeDriver:
		// The data begin with four 8-byte fields: address, length, link address, and length of the device path. The path
		// follows.
		if len(e.Data) < 32 {
			return ""
		}
		return devicePathFile(e.Data[32:])
	case evGPT:
		return "partition table"
	case evHandoffTables, evHandoffTables2:
		return "tables of the firmware"
	case evEventTag: // a 4-byte ID and a 4-byte length precede the text
		if len(e.Data) > 8 {
			return decodeText(e.Data[8:])
		}
	case evBlob2: // a 1-byte length and the description, followed by the blob's address and length
		if len(e.Data) > 0 && int(e.Data[0]) < len(e.Data) {
			return decodeText(e.Data[1 : 1+int(e.Data[0])])
		}
	}
	return decodeText(e.Data)
}

// decodeText decodes data as UTF-16 or UTF-8. It returns "" if the result is not printable.
func decodeText(data []byte) string {
	if len(data) >= 4 && data[1] == 0 && data[3] == 0 { // in UTF-16, every second byte of ASCII text is zero
		return printableText(utf16Text(data))
	}
	// A character takes up to 4 bytes in UTF-8.
	return printableText(strings.TrimRight(string(data[:min(len(data), 4*maxSubject)]), "\x00"))
}

// utf16Text decodes up to maxSubject units of little-endian UTF-16, and removes trailing zeros.
func utf16Text(data []byte) string {
	data = data[:min(len(data), 2*maxSubject)]
	units := make([]uint16, len(data)/2)
	for i := range units {
		units[i] = binary.LittleEndian.Uint16(data[2*i:])
	}
	return strings.TrimRight(string(utf16.Decode(units)), "\x00")
}

// printableText returns s, shortened to maxSubject characters. It returns "" if s is not printable text.
func printableText(s string) string {
	unprintable := func(r rune) bool { return !unicode.IsPrint(r) && r != '\n' && r != '\t' }
	if !utf8.ValidString(s) || strings.ContainsFunc(s, unprintable) {
		return ""
	}
	if runes := []rune(s); len(runes) > maxSubject {
		return string(runes[:maxSubject]) + "…"
	}
	return s
}

// devicePathFile returns the file name at the end of a UEFI device path. Each node of the path begins with a 4-byte header:
// its type, its subtype, and its 2-byte length, which includes the header.
func devicePathFile(data []byte) string {
	const (
		typeEnd         = 0x7F
		typeMedia       = 4
		subtypeFilePath = 4
	)
	var file string
	for len(data) >= 4 && len(file) < maxSubject {
		n := int(binary.LittleEndian.Uint16(data[2:]))
		if n < 4 || n > len(data) || data[0] == typeEnd {
			break
		}
		if data[0] == typeMedia && data[1] == subtypeFilePath {
			file += utf16Text(data[4:n])
		}
		data = data[n:]
	}
	return printableText(file)
}

// hashedData returns the bytes that the event's digest should be the hash of, or nil if the event does not contain them.
func (e *Event) hashedData() []byte {
	switch e.Type {
	case evSeparator, evSCRTMVersion, evVariableConfig, evGPT, evAction:
		return e.Data
	case evIPL: // GRUB measures a command, and logs it with a prefix
		for _, prefix := range []string{"grub_cmd: ", "kernel_cmdline: ", "module_cmdline: "} {
			if command, ok := bytes.CutPrefix(e.Data, []byte(prefix)); ok {
				return bytes.TrimSuffix(command, []byte{0})
			}
		}
	}
	return nil
}
