package kds

import (
	"crypto/ed25519"
	"errors"
	"testing"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/state"
)

// After the operators stop an epoch, the node serves no keys, public keys or verdicts, because the next epoch may decide
// differently. It writes no entries either, not even rejected ones, which would prevent the final checkpoints.
func TestAnEndedEpochAnswersNothing(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ev := w.newEvidence(w.newPlatform("one", ""), appReport())
	w.mustRelease(ev, newKeyRequest())
	raw := must[[]byte](t)(api.NewAdmin(w.id, 1, 1, &api.Stop{}))
	key := ed25519.NewKeyFromSeed(make([]byte, 32))
	if _, err := w.service.Operate(t.Context(), api.AdminRequest{Statement: raw, Approvals: api.Approve(raw, key)}); err != nil {
		t.Fatal(err)
	}
	before := w.machine.Applied()
	ended := &api.Problem{Code: api.CodeEnded}
	w.wantKeyRefused("a key", ev, newKeyRequest(), api.CodeEnded)
	if r, err := w.service.PublicKey(t.Context(), api.PublicKeyRequest{Constraint: constraint, Name: "n", Purpose: "age"}); !errors.Is(err, ended) || r.PublicKey != nil {
		t.Errorf("public key: got %v, want %v and no result", err, ended)
	}
	if v, err := w.service.Attest(t.Context(), api.AttestRequest{Quote: ev.Quote, Collateral: ev.Collateral}); !errors.Is(err, ended) || v.OK || v.Token != "" {
		t.Errorf("attest: got %+v %v, want CodeEnded and no token", v, err)
	}
	if got := w.machine.Applied(); got != before {
		t.Errorf("requests after the end wrote %d entries", got-before)
	}
	c, err := w.service.Cluster(t.Context())
	if err != nil || !c.Ended {
		t.Errorf("the cluster's own description: got %v, want a description with Ended set", err)
	}
}

// A statement is sent twice, concurrently or as a retry. Both requests succeed, and the statement is applied once.
func TestAStatementSentTwiceIsAcceptedOnce(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	raw := must[[]byte](t)(api.NewAdmin(w.id, 1, 1, &api.Ticket{Slot: "b", ServerID: api.ID{1}, PlatformID: api.ID{2}}))
	req := api.AdminRequest{Statement: raw, Approvals: api.Approve(raw, ed25519.NewKeyFromSeed(make([]byte, 32)))}
	w.store.before = func(state.Entry) error { // the other one arrives first
		w.store.before = nil
		_, err := w.service.Operate(t.Context(), req)
		return err
	}
	if reply, err := w.service.Operate(t.Context(), req); err != nil || reply.Sequence != 1 || reply.Index == 0 {
		t.Errorf("the second of two: got %+v, %v; want sequence 1 and a log index", reply, err)
	}
	if v := w.machine.View(); v.Sequence != 1 || len(v.Tickets) != 1 {
		t.Errorf("sequence %d, %d tickets; want 1 and 1", v.Sequence, len(v.Tickets))
	}
	other := must[[]byte](t)(api.NewAdmin(w.id, 1, 1, &api.Ticket{Slot: "c", ServerID: api.ID{3}, PlatformID: api.ID{4}}))
	req = api.AdminRequest{Statement: other, Approvals: api.Approve(other, ed25519.NewKeyFromSeed(make([]byte, 32)))}
	if _, err := w.service.Operate(t.Context(), req); !errors.Is(err, &api.Problem{Code: api.CodeStatement}) {
		t.Errorf("another statement of that number: got %v, want CodeStatement", err)
	}
}
