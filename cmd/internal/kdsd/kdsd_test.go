package kdsd

import (
	"errors"
	"fmt"
	"syscall"
	"testing"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/node"
)

// systemd restarts a failed node, unless a newer boot has taken its slot or operators have removed it.
func TestOnlyLostMembershipIsFinal(t *testing.T) {
	t.Parallel()
	for err, want := range map[error]int{
		fmt.Errorf("the store has ended: %w", node.ErrSuperseded): cli.ExitFinal, node.ErrRemoved: cli.ExitFinal, node.ErrExpelled: cli.ExitFinal,
		syscall.EADDRINUSE: cli.ExitFailed, errors.New("no quote service"): cli.ExitFailed, node.ErrNotMember: cli.ExitFailed,
	} {
		if got := cli.Describe(markFinal(err)).Exit; got != want {
			t.Errorf("%v: exit code %d, want %d", err, got, want)
		}
	}
	if markFinal(nil) != nil {
		t.Error("markFinal(nil) returned an error, want nil")
	}
}
