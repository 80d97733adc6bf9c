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

// Silence is how long a command waits before it prints what it is waiting for.
const Silence = 1500 * time.Millisecond

// Patiently prints what the command is waiting for, unless done is called within Silence. It prints nothing with --json.
func Patiently(s *cli.Streams, what string, timeout time.Duration) (done func()) {
	if s.JSON || timeout <= Silence {
		return func() {}
	}
	t := time.AfterFunc(Silence, func() { s.Notice(fmt.Sprintf("waiting for %s, for at most %s", what, timeout)) })
	return func() { t.Stop() }
}

// RecoveryPage is the guide to which errors refer when the quorum is lost.
const RecoveryPage = "docs/how-to/recovery.md"

// Unreached adds advice to the error of a call that timed out, depending on its cause. It returns other errors unchanged.
func Unreached(err error) error {
	if !errors.Is(err, context.DeadlineExceeded) {
		return err
	}
	if p, ok := errors.AsType[*api.Problem](err); ok && p.Code == api.CodeNoQuorum {
		return fmt.Errorf("%w\nThe cluster has no quorum. 'claviger cluster status' shows which nodes answer. If the others do not come back, see %s",
			err, RecoveryPage)
	}
	switch {
	case errors.Is(err, io.EOF):
		return fmt.Errorf("%w\nThe nodes are running, but none is a member of the cluster; check their logs. If most nodes were restarted at once, see %s",
			err, RecoveryPage)
	case cli.IsConnectionRefused(err):
		return fmt.Errorf(
			"%w\nCheck that the nodes are running with 'claviger cluster status', or try other addresses with --endpoint. If the quorum is permanently lost, see %s",
			err, RecoveryPage)
	}
	return err
}
