package kds

import (
	"testing"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// A policy's 'freshness: key' covers keys and secrets, and nothing that a workload can write.
func TestRegistersRefuseKeyBoundEvidence(t *testing.T) {
	t.Parallel()
	w, p := newPolicyWorld(t, ordersDocument(3, func(d *govern.Document) { d.Freshness = govern.FreshKey }))
	channel := w.newEvidence(w.newPlatform("one", attest.StatusUpToDate), appReport())
	keyBound := api.Evidence{Quote: channel.Quote, Collateral: channel.Collateral, KeyBinding: channel.Binding}
	read := api.RegisterRequest{
		Constraint: policyKeyRequest(p).Constraint,
		Steps:      []api.RegisterStep{{Kind: api.RegisterRead, Name: "store"}},
	}
	if _, err := w.service.Registers(t.Context(), channel, read); err != nil {
		t.Fatalf("with channel-bound evidence: %v", err)
	}
	_, err := w.service.Registers(t.Context(), keyBound, read)
	if err == nil {
		t.Fatal("key-bound evidence has read a register")
	}
	if got, want := problemOf(err).Code, problemOf(ErrBinding).Code; got != want {
		t.Errorf("with key-bound evidence: %v, want the code %s", err, want)
	}
}
