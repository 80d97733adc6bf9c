package firmwaretest

import (
	"bytes"
	"slices"
)

// LogOfNewerFirmware turns the TDX event log of an EDK2 before 2024.11 into one with the RTMR0 events of later versions, by removing the
// second separator. No log of such a version has been recorded.
func LogOfNewerFirmware(log []byte) []byte {
	// The event is for RTMR0, has the type EV_SEPARATOR, and one digest, which is a SHA-384. Its data has four bytes, after their size.
	header := []byte{1, 0, 0, 0, 4, 0, 0, 0, 1, 0, 0, 0, 0x0c, 0}
	start := bytes.LastIndex(log, header)
	end := start + len(header) + 48 + 4 + 4
	return slices.Concat(log[:start], log[end:])
}
