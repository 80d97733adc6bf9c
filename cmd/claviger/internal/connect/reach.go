package connect

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
)

// Silence is how long a command waits without a word.
const Silence = 1500 * time.Millisecond

// Patiently tells people what a command waits for, unless it ends before that or the function is called.
func Patiently(s *cli.Streams, what string, timeout time.Duration) (done func()) {
	if s.JSON || timeout <= Silence {
		return func() {}
	}
	t := time.AfterFunc(Silence, func() { fmt.Fprintf(s.Err, "waiting for %s; giving up after %s\n", what, timeout) })
	return func() { t.Stop() }
}

// RecoveryPage is where to go on when a majority is gone.
const RecoveryPage = "docs/how-to/recovery.md"

// Unreached adds to the error of a call that got no answer in time what to do about its cause.
func Unreached(err error) error {
	if !errors.Is(err, context.DeadlineExceeded) {
		return err
	}
	if p, ok := errors.AsType[*api.Problem](err); ok && p.Code == api.CodeNoQuorum {
		return fmt.Errorf("%w\nThe majority of the cluster does not answer, and without it nothing is decided: 'claviger cluster status' shows who does. Where it does not come back, see %s", err, RecoveryPage)
	}
	switch {
	case errors.Is(err, io.EOF):
		return fmt.Errorf("%w\nNodes run there, and none is a member of the cluster: their logs say why. After a majority was restarted at once, see %s", err, RecoveryPage)
	case cli.IsConnectionRefused(err):
		return fmt.Errorf("%w\nSee whether the nodes run, and 'claviger cluster status' for who answers; --endpoint names other addresses. Where a majority is gone for good, see %s", err, RecoveryPage)
	}
	return err
}
