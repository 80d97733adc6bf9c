package functions

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
	"time"

	"github.com/robfig/cron/v3"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/framing"
)

// Limits of schedules.
const (
	maxSchedules  = 16
	leastInterval = time.Minute
)

// Schedule says when a function runs without a caller. The clock is that of the machine's host.
type Schedule struct {
	Every    time.Duration   // whole seconds, at least a minute; or
	Cron     string          // minute, hour, day of month, month and day of week in UTC, as cron has them
	Function string          // what runs
	Args     json.RawMessage // JSON array; none is the empty one
}

type scheduleDocument struct {
	Every int64           `json:"every_s,omitempty"`
	Cron  string          `json:"cron,omitempty"`
	Call  string          `json:"call"`
	With  json.RawMessage `json:"with,omitempty"`
}

func scheduleDocuments(list []Schedule) (docs []scheduleDocument) {
	for _, s := range list {
		docs = append(docs, scheduleDocument{int64(s.Every / time.Second), s.Cron, s.Function, s.Args})
	}
	return docs
}

func (d scheduleDocument) schedule() Schedule {
	// What overflows is not the canonical encoding of anything.
	return Schedule{Every: time.Duration(d.Every) * time.Second, Cron: d.Cron, Function: d.Call, Args: d.With}
}

// String says when it runs.
func (s *Schedule) String() string {
	if s.Every != 0 {
		return "every " + s.Every.String()
	}
	return s.Cron
}

// timetable returns when s runs.
func (s *Schedule) timetable() (cron.Schedule, error) {
	if s.Every != 0 {
		return cron.Every(s.Every), nil
	}
	if strings.ContainsAny(s.Cron, "=@") { // time zones and names, which the package has beside the fields
		return nil, fmt.Errorf("%w: the schedule %.80q is not five fields of cron; times are UTC", ErrFormat, s.Cron)
	}
	t, err := crontab(s.Cron)
	if err != nil {
		return nil, fmt.Errorf("%w: the schedule %.80q: %w", ErrFormat, s.Cron, err)
	}
	if t.Next(time.Unix(0, 0).UTC()).IsZero() {
		return nil, fmt.Errorf("%w: the schedule %.80q names no day that exists", ErrFormat, s.Cron)
	}
	return t, nil
}

// sunday is a part of the field for the day of the week that ends with 7.
var sunday = regexp.MustCompile(`^(?:([0-6])-)?7$`)

// crontab reads five fields as crontab(5) has them. The package has Sunday as 0 only, and combines the two fields for days in its own
// way: both must match if one of them begins with a star, and else one is enough.
func crontab(text string) (cron.Schedule, error) {
	fields := strings.Fields(text)
	if len(fields) == 5 {
		days := strings.Split(fields[4], ",")
		for i, d := range days {
			if m := sunday.FindStringSubmatch(d); m != nil && m[1] != "" {
				days[i] = m[1] + "-6,0"
			} else if m != nil {
				days[i] = "0"
			}
		}
		fields[4] = strings.Join(days, ",")
	}
	t, err := cron.ParseStandard(strings.Join(fields, " "))
	if err != nil {
		return nil, err
	}
	const star = 1 << 63
	spec := t.(*cron.SpecSchedule)
	plain := *spec
	for _, f := range []struct {
		bits *uint64
		text string
	}{{&spec.Dom, fields[2]}, {&spec.Dow, fields[4]}} {
		*f.bits &^= star
		if strings.HasPrefix(f.text, "*") || strings.HasPrefix(f.text, "?") {
			*f.bits |= star
		}
	}
	if (patient{spec}).Next(time.Unix(0, 0).UTC()).IsZero() {
		return patient{&plain}, nil // such as 0 0 31 2 */2: earlier releases have stored and run it
	}
	return patient{spec}, nil
}

// patient looks further ahead than the five years of the package: a 29 February on a given day of the week can be 40 years away.
type patient struct{ *cron.SpecSchedule }

// Next implements cron.Schedule.
func (p patient) Next(after time.Time) (at time.Time) {
	for years := 0; years <= 40 && at.IsZero(); years += 5 {
		at = p.SpecSchedule.Next(after.AddDate(years, 0, 0))
	}
	return at
}

func (s *Schedule) check() error {
	switch {
	case (s.Every == 0) == (s.Cron == ""):
		return fmt.Errorf("%w: a schedule has either an interval or the fields of cron", ErrFormat)
	case s.Every != 0 && (s.Every < leastInterval || s.Every%time.Second != 0):
		return fmt.Errorf("%w: a schedule's interval is at least %v, in whole seconds", ErrFormat, leastInterval)
	}
	if err := checkFunction(s.Function); err != nil {
		return err
	}
	var list []json.RawMessage
	if s.Args != nil && (json.Unmarshal(s.Args, &list) != nil || !bytes.HasPrefix(bytes.TrimSpace(s.Args), []byte("["))) {
		return fmt.Errorf("%w: the arguments of the schedule for %s are not a JSON array", ErrFormat, s.Function)
	}
	_, err := s.timetable()
	return err
}

// args returns the arguments of its calls.
func (s *Schedule) args() []byte {
	if s.Args == nil {
		return []byte("[]")
	}
	return s.Args
}

// prefixRan is what the records begin with that say when a schedule last ran, in Unix milliseconds.
const prefixRan = "t/"

// ranKey names a schedule by all that it says: a changed one is a new one.
func (s *Schedule) ranKey() []byte {
	hash := sha256.Sum256(framing.Fields("claviger/functions/schedule/v1", []byte(s.String()), []byte(s.Function), s.args()))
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
			at, err := d.settings.Schedules[i].enqueue(tx, d.CodeHash, now, host)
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

// enqueue adds one call if s is due, however many were missed, and returns when it is due next. A schedule that is new
// begins to count, and so does one whose last run lies in the future: somebody has turned the clock back. But where a host looks after it that
// has others beside it, the clock of the one before may be ahead.
func (s *Schedule) enqueue(tx *persist.Tx, code CodeHash, now time.Time, host []byte) (next time.Time, err error) {
	t, err := s.timetable()
	if err != nil {
		return next, err
	}
	last, _, err := tx.Get(s.ranKey())
	if err != nil {
		return next, err
	}
	if len(last) == instantBytes {
		ran := time.UnixMilli(int64(binary.BigEndian.Uint64(last)))
		if next = t.Next(ran.UTC()); next.After(now) && (!ran.After(now) || len(host) > 0 && ran.Sub(now) <= clocksDiffer) {
			return next, nil
		}
		if !ran.After(now) {
			j := job{Function: s.Function, Code: code, Accepted: now.UnixMilli(), Schedule: s.String(), Host: host, id: newInvocation(), args: s.args()}
			if err := j.put(tx); err != nil {
				return next, err
			}
		}
	}
	return t.Next(now.UTC()), tx.Put(s.ranKey(), binary.BigEndian.AppendUint64(nil, uint64(max(0, now.UnixMilli()))))
}
