package sealapi

import (
	"fmt"
	"log/slog"
	"testing"

	"github.com/claviger/claviger/internal/sealing"
)

func newTestNames(t *testing.T) *names {
	n := newNames(sealing.NewConnection(sealing.ConnectionConfig{Policy: fmt.Sprintf("POLICY:%064d", 1), Log: slog.New(slog.DiscardHandler)}))
	t.Cleanup(n.closeAll)
	return n
}

// beginCalls begins one call for each of count names, and returns the functions that end them.
func beginCalls(t *testing.T, n *names, prefix string, count int) (ends []func(succeeded bool)) {
	t.Helper()
	for i := range count {
		_, done, err := n.use(fmt.Sprint(prefix, i))
		if err != nil {
			t.Fatal(err)
		}
		ends = append(ends, done)
	}
	return ends
}

func TestNamesInUseAreNotReplaced(t *testing.T) {
	t.Parallel()
	n := newTestNames(t)
	ends := beginCalls(t, n, "name", maxNames)
	if _, _, err := n.use("another"); codeOf(err) != codeBusy {
		t.Errorf("while all names are in use, another got %v", err)
	}
	ends[0](false)
	if _, _, err := n.use("another"); err != nil {
		t.Errorf("after a call has ended, another name got %v", err)
	}
}

// In an outage, the calls for new names wait, so the only idle names are those that work.
func TestWaitingNamesReplaceNoWorkingName(t *testing.T) {
	t.Parallel()
	for _, working := range []int{1, keptNames} {
		n := newTestNames(t)
		for _, end := range beginCalls(t, n, "working", working) {
			end(true)
		}
		beginCalls(t, n, "waiting", maxNames-working)
		if _, _, err := n.use("another"); codeOf(err) != codeBusy || n.open["working0"] == nil {
			t.Errorf("beside %d working names, another name got %v; want busy, and no name replaced", working, err)
		}
	}
}
