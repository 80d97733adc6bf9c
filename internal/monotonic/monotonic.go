// Package monotonic measures durations and sets deadlines with few readings of the clock. It is for code that runs for every
// request, because under EGo each reading can leave the enclave.
package monotonic

import "time"

var processStart = time.Now()

// Now is like time.Now, but reads only the monotonic clock, whereas time.Now also reads the wall clock.
//
// Use the result only for durations and deadlines. Its date does not follow corrections of the system's time, so it must never be
// shown, stored, sent, or compared with the validity of evidence.
func Now() time.Time { return processStart.Add(time.Since(processStart)) }

// toleranceDivisor is the part of a timeout by which a Deadline may expire early.
const toleranceDivisor = 64

// Deadline remembers a deadline of a connection, because setting one reads the clock twice. If other code sets the same deadline
// of the connection, reset the Deadline to its zero value. It is not safe for concurrent use.
type Deadline struct{ current time.Time }

// Move calls set with until, unless the current deadline is only slightly earlier. It never leaves a later deadline in place.
func (d *Deadline) Move(now, until time.Time, set func(time.Time) error) error {
	earlierBy := until.Sub(d.current)
	if earlierBy >= 0 && earlierBy < until.Sub(now)/toleranceDivisor {
		return nil
	}
	if err := set(until); err != nil {
		return err
	}
	d.current = until
	return nil
}
