package kds

import (
	"testing"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/state"
)

// A monitor can fetch the signed head of the transparency log, and its leaves from any index.
func TestReleaseLog(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.mustRelease(w.newEvidence(w.newPlatform("one", attest.StatusUpToDate), appReport()), newKeyRequest())
	log := w.machine.View().Log
	head := must[api.LogHead](t)(w.service.LogHead(t.Context()))
	signed, err := head.Open(w.secrets.Identity().Public(), w.id)
	if err != nil || signed.Epoch != 1 || uint64(signed.N) != log.Size || [32]byte(signed.Hash) != log.Root {
		t.Errorf("open the log head: got %+v, %v; want %+v", signed, err, log)
	}
	for from := range log.Size + 1 {
		if l := must[api.LogLeaves](t)(w.service.LogLeaves(t.Context(), from)); l.From != from || uint64(len(l.Leaves)) != 32*(log.Size-from) {
			t.Errorf("from %d of %d: got %d bytes from %d, want all remaining leaves", from, log.Size, len(l.Leaves), l.From)
		}
	}
	// A node that has not joined has no log.
	w.machine = state.New()
	s := must[*Service](t)(New(func() Config { c := w.newConfig(); c.Registerer = nil; return c }()))
	if head, err := s.LogHead(t.Context()); err == nil || head.Note != "" {
		t.Errorf("the head of no log: got %q, %v; want an error", head.Note, err)
	}
	if leaves, err := s.LogLeaves(t.Context(), 0); err == nil || leaves.Leaves != nil {
		t.Errorf("leaves of no log: got %v, want an error", err)
	}
}
