package wire

import (
	"testing"

	"github.com/claviger/claviger/internal/revision"
)

// During an upgrade, a call can reach an older function host than its session came from. That host refuses unknown fields.
func TestOldestRuntimeKnowsEveryFieldOfACall(t *testing.T) {
	t.Parallel()
	if !revision.Knows(OldestRuntime, CallMessage{}) {
		t.Errorf("a call has a field that a runtime of revision %d refuses", OldestRuntime)
	}
}
