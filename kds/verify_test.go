package kds

import (
	"errors"
	"testing"

	"github.com/claviger/claviger/kds/api"
)

// A lagging node must catch up before it refuses a handshake, because clients treat a refusal as final and ask no other node.
func TestHandshakeRefusalCountsByStateThatIsNotOld(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	p := w.newPlatform("one", "")
	bare := w.newEvidence(p, appReport())
	bare.Collateral = nil
	w.store.readErr = ErrNoQuorum
	if v, err := w.service.Verify(t.Context(), bare); v != nil || !errors.Is(err, &api.Problem{Code: api.CodeNoQuorum}) {
		t.Errorf("cut off: got %v, want CodeNoQuorum and no result", err)
	}
	w.store.readErr = nil
	if v, err := w.service.Verify(t.Context(), bare); v != nil || !errors.Is(err, &api.Problem{Code: api.CodeEvidenceRefused}) {
		t.Errorf("nobody knows collateral: got %v, want CodeEvidenceRefused and no result", err)
	}
	w.store.onRead = func() { // collateral arrives from another node
		w.store.onRead = nil
		w.mustRelease(w.newEvidence(p, appReport()), newKeyRequest())
	}
	if v, err := w.service.Verify(t.Context(), bare); v == nil || err != nil {
		t.Errorf("behind by one entry: got %v, want verified evidence", err)
	}
}
