// Package userinput reads instants, constraints and report data as people type them.
package userinput

import (
	"strconv"
	"strings"
	"time"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/policy"
)

// Seconds since 1970 that somebody can mean: from 1973 to 2286. Fewer digits are a date, more are milliseconds.
const (
	minSeconds = 1e8
	maxSeconds = 1e10
)

// ParseInstant reads RFC 3339, a date, which stands for its first moment in UTC, or, as the reference vectors have it, whole seconds
// since 1970.
func ParseInstant(text string) (time.Time, error) {
	text = strings.TrimSpace(text)
	if sec, err := strconv.ParseInt(text, 10, 64); err == nil && sec >= minSeconds && sec < maxSeconds {
		return time.Unix(sec, 0).UTC(), nil
	}
	for _, layout := range []string{time.RFC3339, time.DateOnly, "20060102"} {
		if at, err := time.Parse(layout, strings.ToUpper(text)); err == nil {
			return at.UTC(), nil
		}
	}
	for _, layout := range []string{"2006-01-02T15:04:05", "2006-01-02T15:04", time.DateTime} {
		if at, err := time.Parse(layout, text); err == nil {
			return time.Time{}, cli.Usagef("%q has no time zone; for UTC write %s", text, at.Format(time.RFC3339))
		}
	}
	return time.Time{}, cli.Usagef("%q is not a time; write RFC 3339, as in 2026-01-31T12:00:00Z, a date, as in 2026-01-31, or whole seconds since 1970", text)
}

// ParseConstraint reads the constraint that somebody gave to a flag or a key, and returns the form that goes on to others.
func ParseConstraint(where, text string) (policy.Constraint, error) {
	c, err := policy.ReadConstraint(text)
	if team, name, _ := strings.Cut(text, "/"); err != nil && api.ValidSlot(team) && api.ValidSlot(name) {
		return c, cli.Usagef("%s: %s is the name of a policy, and its id is needed: 'claviger policy show %[2]s --constraint' prints that", where, text)
	}
	if err != nil {
		return c, cli.Usagef("%s: %w", where, err)
	}
	return c, nil
}

// ParseReportData reads 128 hex digits; an empty text is no expectation.
func ParseReportData(text string) (*api.ReportData, error) {
	if text == "" {
		return nil, nil
	}
	var r api.ReportData
	if err := r.UnmarshalText([]byte(text)); err != nil {
		return nil, cli.Usagef("--report-data: %w", err)
	}
	return &r, nil
}
