package kds

import (
	"errors"
	"testing"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// A gateway can ask for an old version with its victim's nonce. The signed answer must then reveal the rotation.
func TestPublicKeyWithANonceNamesTheNewestCounter(t *testing.T) {
	w := newCAWorld(t, "a")
	rotation := w.nextStatement(govern.RotateKeys, func(s *govern.Statement) { s.Counter = 2 })
	must[api.StatementReply](t)(w.submitStatement(rotation, alice, bob))
	req := api.PublicKeyRequest{
		Constraint: policyKeyRequest(w.ordersPolicy).Constraint, Name: "inbox", Purpose: "x25519",
		Version: api.Version{Generation: 1, Counter: 1}, Nonce: api.ID{7},
	}
	reply := must[api.PublicKeyReply](t)(w.service.PublicKey(t.Context(), req))
	if reply.Nonce != req.Nonce || reply.NewestCounter != 2 {
		t.Errorf("got the nonce %s and the newest counter %d, want %s and 2", reply.Nonce, reply.NewestCounter, req.Nonce)
	}
	if err := reply.Verify(w.secrets.Identity().Public(), w.id); err != nil {
		t.Error(err)
	}
}

// Until a repair is complete, the cluster may lack a rotation.
func TestNoKeyIsTheNewestDuringARepair(t *testing.T) {
	w := newCAWorld(t, "a")
	w.recoverAndClose()
	w.startNodes("a", "b")
	w.reopenOrders()
	req := api.PublicKeyRequest{Constraint: policyKeyRequest(w.ordersPolicy).Constraint, Name: "inbox", Purpose: "x25519", Nonce: api.ID{7}}
	if _, err := w.service.PublicKey(t.Context(), req); !errors.Is(err, &api.Problem{Code: api.CodeUnconfirmed}) {
		t.Errorf("before the confirmation: got %v, want CodeUnconfirmed", err)
	}
	w.confirmOrders(alice, bob)
	if _, err := w.service.PublicKey(t.Context(), req); err != nil {
		t.Errorf("after the confirmation: %v", err)
	}
}
