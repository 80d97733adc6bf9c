package simworld

import (
	"strconv"
	"strings"
	"time"

	"github.com/claviger/claviger/internal/durable"
)

const maxClockFile = 64 // bytes

// hostClock returns a clock that adds the offset in file to now. A shifted time has no monotonic reading, so callers observe a change of the
// offset as a jump, just as if the host had set its clock.
func hostClock(file string, now func() time.Time) func() time.Time {
	return func() time.Time {
		seconds := readClockOffset(file)
		if seconds == 0 {
			return now()
		}
		return now().Round(0).Add(time.Duration(seconds) * time.Second)
	}
}

// maxOffset is ten years, in seconds. A larger offset would leave the range of dates that certificates and collateral can have.
const maxOffset = 10 * 365 * 24 * 3600

// readClockOffset returns the number of seconds in file. It returns 0 unless the file holds a whole number within ±maxOffset.
func readClockOffset(file string) int64 {
	raw, err := durable.ReadStart(file, maxClockFile)
	if err != nil {
		return 0
	}
	seconds, err := strconv.ParseInt(strings.TrimSpace(string(raw)), 10, 64)
	if err != nil || seconds < -maxOffset || seconds > maxOffset {
		return 0
	}
	return seconds
}
