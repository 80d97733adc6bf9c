package cli

import (
	"context"
	"fmt"
	"time"
)

// Repeat runs a step once or, with an interval, until ctx ends: then what goes wrong is told, once, and tried again.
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
			return last // whoever stops it must not read success where the last look has failed
		}
		if err != nil && (last == nil || err.Error() != last.Error()) {
			complain(s, err)
		}
		last = err
		select {
		case <-ctx.Done():
			return last
		case <-tick.C:
		}
	}
}

// complain writes an error that does not end the command.
func complain(s *Streams, err error) {
	if s.JSON {
		_ = (&Streams{Out: s.Err}).PrintJSON(Describe(err)) // it goes on without a reader
		return
	}
	f := Describe(err)
	fmt.Fprintln(s.Err, Plain(f.lines()))
}
