package cli

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// Stopping a repeated command, such as a log monitor, returns the error of its last check. With --json, errors are printed as JSON.
func TestRepeatReturnsTheLastFailureWhenStopped(t *testing.T) {
	t.Parallel()
	forked := errors.New("the log was rewritten")
	for name, c := range map[string]struct {
		looks     []error
		want      error
		wantLines int
	}{
		"well":            {[]error{nil, nil}, nil, 0},
		"failing":         {[]error{nil, forked, forked}, forked, 1},
		"well once again": {[]error{forked, nil}, nil, 1},
	} {
		synctest.Test(t, func(t *testing.T) {
			var errs bytes.Buffer
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			look := 0
			err := Repeat(ctx, &Streams{Err: &errs, JSON: true}, time.Minute, func() error {
				if look == len(c.looks) {
					cancel()
					return ctx.Err()
				}
				look++
				return c.looks[look-1]
			})
			if err != c.want || strings.Count(errs.String(), "\n") != c.wantLines {
				t.Errorf("%s: Repeat returned %v and printed %s; want %v and %d lines", name, err, &errs, c.want, c.wantLines)
			}
			for line := range strings.Lines(errs.String()) {
				var f Failure
				if json.Unmarshal([]byte(line), &f) != nil || f.Error != forked.Error() {
					t.Errorf("%s: printed %s, want the error as JSON", name, line)
				}
			}
		})
	}
}
