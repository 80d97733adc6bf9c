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

// Who stops a watcher of a log whose last look has failed does not read success, and programs read its errors as JSON.
func TestRepeatReturnsTheLastFailureWhenStopped(t *testing.T) {
	t.Parallel()
	forked := errors.New("the log was rewritten")
	for name, c := range map[string]struct {
		looks []error
		want  error
		said  int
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
			if err != c.want || strings.Count(errs.String(), "\n") != c.said {
				t.Errorf("%s: %v, and said %s", name, err, &errs)
			}
			for line := range strings.Lines(errs.String()) {
				var f Failure
				if json.Unmarshal([]byte(line), &f) != nil || f.Error != forked.Error() {
					t.Errorf("%s: %s", name, line)
				}
			}
		})
	}
}
