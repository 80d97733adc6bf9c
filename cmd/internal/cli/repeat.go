package cli

import (
	"context"
	"fmt"
	"time"
)

// Repeat calls step at the given interval until ctx ends, and returns the result of the last completed call. It prints a
// failure and continues, but does not print the same failure twice in a row. If the interval is zero, it calls step once.
func Repeat(ctx context.Context, s *Streams, interval time.Duration, step func() error) error {
	if interval == 0 {
		return step()
	}
	if interval < time.Second {
		return Usagef("--every %s: write an interval of a second or more, such as 10s", interval)
	}
	tick := time.NewTicker(interval)
	defer tick.Stop()
	var lastErr error
	for {
		err := step()
		if ctx.Err() != nil {
			return lastErr // stopping must not look like success if the last completed step failed
		}
		if err != nil && (lastErr == nil || err.Error() != lastErr.Error()) {
			printError(s, err)
		}
		lastErr = err
		select {
		case <-ctx.Done():
			return lastErr
		case <-tick.C:
		}
	}
}

// printError prints an error that does not end the command.
func printError(s *Streams, err error) {
	if s.JSON {
		_ = (&Streams{Out: s.Err}).PrintJSON(Describe(err)) // a failed write does not stop the command
		return
	}
	f := Describe(err)
	fmt.Fprintln(s.Err, Plain(f.formatText()))
}
