package functions

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/framing"
)

// prefixRan is what the records begin with that say when a schedule last ran, in Unix milliseconds.
const prefixRan = "t/"

// ranKey names a schedule by all that it says: a changed one is a new one.
func ranKey(s *Schedule) []byte {
	hash := sha256.Sum256(framing.Fields("claviger/functions/schedule/v1", []byte(s.String()), []byte(s.Function), wire.ScheduleArgs(s)))
	return append([]byte(prefixRan), hash[:16]...)
}

// enqueueDue adds the calls of all schedules that are due, and returns when the next is: never if there is none.
func enqueueDue(ctx context.Context, store *persist.Map, d *deployed, now time.Time, host []byte) (next time.Time, err error) {
	err = store.Update(ctx, func(tx *persist.Tx) error {
		if err := d.inForce(tx); err != nil {
			return err
		}
		next = time.Time{}
		for i := range d.settings.Schedules {
			at, err := enqueueSchedule(&d.settings.Schedules[i], tx, d.CodeHash, now, host)
			if err != nil {
				return err
			}
			if next.IsZero() || at.Before(next) {
				next = at
			}
		}
		return nil
	})
	return next, err
}

// enqueueSchedule adds one call if s is due, however many were missed, and returns when it is due next. A schedule that is new
// begins to count, and so does one whose last run lies in the future: somebody has turned the clock back. But where a host looks after it that
// has others beside it, the clock of the one before may be ahead.
func enqueueSchedule(s *Schedule, tx *persist.Tx, code CodeHash, now time.Time, host []byte) (next time.Time, err error) {
	t, err := wire.Timetable(s)
	if err != nil {
		return next, err
	}
	last, _, err := tx.Get(ranKey(s))
	if err != nil {
		return next, err
	}
	if len(last) == instantBytes {
		ran := time.UnixMilli(int64(binary.BigEndian.Uint64(last)))
		if next = t.Next(ran.UTC()); next.After(now) && (!ran.After(now) || len(host) > 0 && ran.Sub(now) <= clocksDiffer) {
			return next, nil
		}
		if !ran.After(now) {
			j := job{Function: s.Function, Code: code, Accepted: now.UnixMilli(), Schedule: s.String(), Host: host, id: wire.NewInvocation(), args: wire.ScheduleArgs(s)}
			if err := j.put(tx); err != nil {
				return next, err
			}
		}
	}
	return t.Next(now.UTC()), tx.Put(ranKey(s), binary.BigEndian.AppendUint64(nil, uint64(max(0, now.UnixMilli()))))
}
