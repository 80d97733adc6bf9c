package node

import (
	"log/slog"
	"strings"
	"testing"

	"github.com/claviger/claviger/kds/state"
)

// A new boot replays old log entries while it catches up. It logs only the events that follow its own admission.
func TestReplayedEntriesRaiseNoAlarm(t *testing.T) {
	t.Parallel()
	var log strings.Builder
	w := &observedMachine{Machine: state.New(), replica: &replica{id: [32]byte{1}}, log: slog.New(slog.NewTextHandler(&log, nil))}
	w.observeAdmission(state.Member{Slot: "a", ServerID: [32]byte{2}})
	w.logEvent(slog.LevelWarn, "before this boot")
	w.observeAdmission(state.Member{Slot: "b", ServerID: w.replica.id})
	w.logEvent(slog.LevelInfo, "after its admission")
	if got := log.String(); strings.Contains(got, "before this boot") || !strings.Contains(got, `msg="after its admission"`) {
		t.Errorf("the log is:\n%s\nwant only the event after this boot's admission", got)
	}
}
