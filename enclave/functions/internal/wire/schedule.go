package wire

import (
	"bytes"
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
	"time"

	"github.com/robfig/cron/v3"
)

// Limits of schedules.
const (
	MaxSchedules  = 16
	leastInterval = time.Minute
)

// Schedule says when a function runs without a caller. The machine's host controls the clock.
type Schedule struct {
	Every    time.Duration   // whole seconds, at least a minute; or
	Cron     string          // minute, hour, day of month, month and day of week in UTC, as cron has them
	Function string          // the function to run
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
	// A value that overflows fails the check for the canonical encoding.
	return Schedule{Every: time.Duration(d.Every) * time.Second, Cron: d.Cron, Function: d.Call, Args: d.With}
}

// String says when it runs.
func (s *Schedule) String() string {
	if s.Every != 0 {
		return "every " + s.Every.String()
	}
	return s.Cron
}

// Timetable returns when s runs.
func Timetable(s *Schedule) (cron.Schedule, error) {
	if s.Every != 0 {
		return cron.Every(s.Every), nil
	}
	if strings.ContainsAny(s.Cron, "=@") { // time zones and names, which the package has beside the fields
		return nil, fmt.Errorf("%w: the schedule %.80q is not a cron expression with five fields; times are UTC", ErrFormat, s.Cron)
	}
	t, err := crontab(s.Cron)
	if err != nil {
		return nil, fmt.Errorf("%w: the schedule %.80q: %w", ErrFormat, s.Cron, err)
	}
	if t.Next(time.Unix(0, 0).UTC()).IsZero() {
		return nil, fmt.Errorf("%w: the schedule %.80q matches no date", ErrFormat, s.Cron)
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
		return fmt.Errorf("%w: a schedule needs either an interval or a cron expression", ErrFormat)
	case s.Every != 0 && (s.Every < leastInterval || s.Every%time.Second != 0):
		return fmt.Errorf("%w: a schedule's interval must be at least %v, in whole seconds", ErrFormat, leastInterval)
	}
	if err := CheckFunction(s.Function); err != nil {
		return err
	}
	var list []json.RawMessage
	if s.Args != nil && (json.Unmarshal(s.Args, &list) != nil || !bytes.HasPrefix(bytes.TrimSpace(s.Args), []byte("["))) {
		return fmt.Errorf("%w: the arguments of the schedule for %s are not a JSON array", ErrFormat, s.Function)
	}
	_, err := Timetable(s)
	return err
}

// ScheduleArgs returns the arguments of its calls.
func ScheduleArgs(s *Schedule) []byte {
	if s.Args == nil {
		return []byte("[]")
	}
	return s.Args
}
