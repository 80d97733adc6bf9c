package client

import (
	"context"
	"errors"
	"testing"

	"github.com/claviger/claviger/kds/api"
)

// An attempt that the caller's own deadline cuts short must not hide what the endpoint had said before.
func TestInterruptedAttemptKeepsTheEarlierError(t *testing.T) {
	t.Parallel()
	tr := newEndpointPicker([]string{"a:1", "b:1"})
	tr.noteFailure("a:1", api.NewProblem(api.CodeNoQuorum, "too few nodes"))
	tr.noteInterrupted("a:1", context.DeadlineExceeded)
	tr.noteInterrupted("b:1", context.Canceled)
	err := tr.joinErrors()
	if !errors.Is(err, &api.Problem{Code: api.CodeNoQuorum}) || errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("the reason is lost: %v", err)
	}
	if !errors.Is(err, context.Canceled) {
		t.Errorf("the only thing known of the other endpoint is lost: got %v, want Canceled", err)
	}
}
