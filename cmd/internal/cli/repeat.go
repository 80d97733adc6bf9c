package cli

import (
	"context"
	"fmt"
	"time"
)

// Repeat runs step once if every is zero. Otherwise it runs step at that interval until ctx ends, and returns the result
// of the last completed step. It prints a failure and continues, but does not print the same failure twice in a row.
func Repeat(ctx context.Context, s *Streams, every time.Duration, step func() error) error {
	if every == 0 {
		return step()
	}
	if every < time.Second {
		return Usagef("--every %s: write an interval of a second or more, such as 10s", every)
	}
	tick := time.NewTicker(every)
	defer tick.Stop()
	var last error
	for {
		err := step()
		if ctx.Err() != nil {
			return last // stopping must not look like success if the last completed step failed
		}
		if err != nil && (last == nil || err.Error() != last.Error()) {
			printError(s, err)
		}
		last = err
		select {
		case <-ctx.Done():
			return last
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
