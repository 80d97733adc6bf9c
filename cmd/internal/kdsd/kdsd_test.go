package kdsd

import (
	"errors"
	"fmt"
	"syscall"
	"testing"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/node"
)

// TestOnlyLostMembershipIsFinal: systemd starts a node again, unless that would take its slot back from a newer boot, or people have shut it out.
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
		t.Error("a node that was stopped has failed")
	}
}
