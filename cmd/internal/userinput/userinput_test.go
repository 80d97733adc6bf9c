package userinput

import (
	"errors"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/internal/cli"
)

func TestParseInstant(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		"2027-03-01T12:30:00Z": "2027-03-01T12:30:00Z", "2027-03-01T12:30:00+02:00": "2027-03-01T10:30:00Z", "2027-03-01t12:30:00z": "2027-03-01T12:30:00Z",
		"1797551492": "2026-12-17T23:51:32Z", "2027-03-01": "2027-03-01T00:00:00Z", "20270301": "2027-03-01T00:00:00Z", " 2027-03-01\n": "2027-03-01T00:00:00Z",
	} {
		if at, err := ParseInstant(text); err != nil || at.Format("2006-01-02T15:04:05Z07:00") != want {
			t.Errorf("%q is %v, %v, want %s", text, at, err, want)
		}
	}
	for text, says := range map[string]string{
		"": "not a time", "yesterday": "RFC 3339", "20271301": "not a time", "1797551492000": "not a time", "202703011230": "not a time", "2027": "not a time", "-1797551492": "not a time",
		"2027-03-01T12:30:00": "for UTC write 2027-03-01T12:30:00Z", "2027-03-01 12:30:00": "2027-03-01T12:30:00Z", "01.03.2027": "not a time", "03/01/2027": "not a time",
	} {
		at, err := ParseInstant(text)
		if _, usage := errors.AsType[*cli.UsageError](err); !usage || !strings.Contains(err.Error(), says) {
			t.Errorf("%q is %v, %v; want a usage error with %q", text, at, err, says)
		}
	}
}
