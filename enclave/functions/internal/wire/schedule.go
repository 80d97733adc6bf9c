package wire

import (
	"bytes"
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"github.com/robfig/cron/v3"

	"github.com/claviger/claviger/internal/lazyregexp"
)

// Limits of schedules.
const (
	MaxSchedules = 16
	minInterval  = time.Minute
)

// Schedule says when a function runs without a caller. Exactly one of Every and Cron must be set. The untrusted host
// controls the clock.
type Schedule struct {
	Every    time.Duration   // in whole seconds, and at least a minute
	Cron     string          // the five fields of cron: minute, hour, day of month, month and day of week, in UTC
	Function string          // the function to run
	Args     json.RawMessage // a JSON array; nil means no arguments
}

// scheduleDocument is the JSON form of a Schedule.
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

func (d scheduleDocument) toSchedule() Schedule {
	// If the duration overflows, ParseSettings rejects it in its check for the canonical encoding.
	return Schedule{Every: time.Duration(d.Every) * time.Second, Cron: d.Cron, Function: d.Call, Args: d.With}
}

// String returns the schedule's interval or cron expression.
func (s *Schedule) String() string {
	if s.Every != 0 {
		return "every " + s.Every.String()
	}
	return s.Cron
}

// Timetable returns a cron.Schedule that computes the times at which s runs.
func Timetable(s *Schedule) (cron.Schedule, error) {
	if s.Every != 0 {
		return cron.Every(s.Every), nil
	}
	if strings.ContainsAny(s.Cron, "=@") { // the cron library would also accept time zones and names such as @daily
		return nil, fmt.Errorf("%w: the schedule %.80q is not a cron expression with five fields; times are UTC", ErrFormat, s.Cron)
	}
	t, err := parseCrontab(s.Cron)
	if err != nil {
		return nil, fmt.Errorf("%w: the schedule %.80q: %w", ErrFormat, s.Cron, err)
	}
	if neverRuns(t) {
		return nil, fmt.Errorf("%w: the schedule %.80q matches no date", ErrFormat, s.Cron)
	}
	return t, nil
}

func neverRuns(s cron.Schedule) bool { return s.Next(time.Unix(0, 0).UTC()).IsZero() }

// sundayAsSeven matches an item of the day-of-week field that is 7, or a range that ends with 7.
var sundayAsSeven = lazyregexp.New(`^(?:([0-6])-)?7$`)

// parseCrontab parses five fields as crontab(5) defines them. The cron library differs from that in two ways, which this
// function corrects: it accepts only 0 for Sunday, and it has its own rule for combining the two day fields.
func parseCrontab(text string) (cron.Schedule, error) {
	const dayOfMonth, dayOfWeek = 2, 4 // indexes of the fields
	fields := strings.Fields(text)
	if len(fields) == 5 {
		fields[dayOfWeek] = rewriteSundays(fields[dayOfWeek])
	}
	t, err := cron.ParseStandard(strings.Join(fields, " "))
	if err != nil {
		return nil, err
	}

	spec := t.(*cron.SpecSchedule)
	uncorrected := *spec
	spec.Dom = withStarBit(spec.Dom, fields[dayOfMonth])
	spec.Dow = withStarBit(spec.Dow, fields[dayOfWeek])
	if neverRuns(longRangeSchedule{spec}) {
		// An expression such as "0 0 31 2 */2" matches dates only by the library's rule. Earlier software releases have
		// stored and run such schedules, so they keep that meaning.
		return longRangeSchedule{&uncorrected}, nil
	}
	return longRangeSchedule{spec}, nil
}

// rewriteSundays rewrites a day-of-week field so that it uses 0 instead of 7 for Sunday.
func rewriteSundays(field string) string {
	days := strings.Split(field, ",")
	for i, day := range days {
		match := sundayAsSeven.FindStringSubmatch(day)
		if match == nil {
			continue
		}
		if rangeStart := match[1]; rangeStart != "" {
			days[i] = rangeStart + "-6,0"
		} else {
			days[i] = "0"
		}
	}
	return strings.Join(days, ",")
}

// withStarBit returns a parsed day field with the library's star bit set if the field's text begins with a wildcard, and
// cleared if it does not. The bit decides how the two day fields combine: if either has it, a date must match both fields,
// and if neither has it, a match of one field is enough.
func withStarBit(bits uint64, field string) uint64 {
	const star = 1 << 63
	if strings.HasPrefix(field, "*") || strings.HasPrefix(field, "?") {
		return bits | star
	}
	return bits &^ star
}

// longRangeSchedule searches further ahead than the five years of the cron library, because the next 29 February on a
// given day of the week can be 40 years away.
type longRangeSchedule struct{ *cron.SpecSchedule }

// Next implements cron.Schedule.
func (s longRangeSchedule) Next(after time.Time) (at time.Time) {
	for years := 0; years <= 40 && at.IsZero(); years += 5 {
		at = s.SpecSchedule.Next(after.AddDate(years, 0, 0))
	}
	return at
}

func (s *Schedule) check() error {
	switch {
	case (s.Every == 0) == (s.Cron == ""): // neither or both are set
		return fmt.Errorf("%w: a schedule needs either an interval or a cron expression", ErrFormat)
	case s.Every != 0 && (s.Every < minInterval || s.Every%time.Second != 0):
		return fmt.Errorf("%w: a schedule's interval must be at least %v, in whole seconds", ErrFormat, minInterval)
	}
	if err := CheckFunction(s.Function); err != nil {
		return err
	}
	if s.Args != nil && !isJSONArray(s.Args) {
		return fmt.Errorf("%w: the arguments of the schedule for %s are not a JSON array", ErrFormat, s.Function)
	}
	_, err := Timetable(s)
	return err
}

func isJSONArray(raw []byte) bool {
	var list []json.RawMessage
	return json.Unmarshal(raw, &list) == nil && bytes.HasPrefix(bytes.TrimSpace(raw), []byte("[")) // Unmarshal also accepts null
}

// ScheduleArgs returns the arguments of a schedule's calls, as a JSON array.
func ScheduleArgs(s *Schedule) []byte {
	if s.Args == nil {
		return []byte("[]")
	}
	return s.Args
}
