package state

import (
	"bytes"
	"crypto/ed25519"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/kds/api"
)

// successors are seven operators, four of whom must sign, with recipients as long as age's with post-quantum keys.
func successors(n byte) (*api.OperatorsChange, []ed25519.PrivateKey) {
	c := &api.OperatorsChange{Operators: api.Operators{Threshold: 4}}
	var keys []ed25519.PrivateKey
	for i := range byte(7) {
		keys = append(keys, ed25519.NewKeyFromSeed(bytes.Repeat([]byte{n, i}, 16)))
	}
	slices.SortFunc(keys, func(a, b ed25519.PrivateKey) int {
		return bytes.Compare(a.Public().(ed25519.PublicKey), b.Public().(ed25519.PublicKey))
	})
	for i, k := range keys {
		c.Operators.Keys = append(c.Operators.Keys, k.Public().(ed25519.PublicKey))
		c.Recipients = append(c.Recipients, "age1pq1"+strings.Repeat("q", 1950)+string(rune('a'+i)))
	}
	return c, keys[:4]
}

// Forty changes of the operators leave space for the largest node policy. That matters, because a node policy is how a bad build
// is revoked.
func TestManyOperatorChangesLeaveSpaceForANodePolicy(t *testing.T) {
	t.Parallel()
	m := run(t, genesis(t), put(1), admit())
	in := []ed25519.PrivateKey{operatorKeys[0]}
	for n := range byte(40) {
		change, keys := successors(n + 1)
		abridged, beside := change.Abridged()
		raw := statement(t, m, abridged)
		accept(t, m, &HandOver{Operate: Operate{Statement: raw, Approvals: api.Approve(raw, in...)}, Recipients: beside})
		if due, recipients, _ := m.Shares(); due != uint64(n)+1 || !slices.Equal(recipients, change.Recipients) {
			t.Fatalf("shares for %q by statement %d, want the recipients of statement %d", recipients, due, n+1)
		}
		in = keys
	}
	var list []string
	for i := range api.MaxNodePolicy {
		list = append(list, fmt.Sprintf("C:%064x", i+1))
	}
	raw := statement(t, m, &api.NodePolicyChange{Parent: m.View().NodePolicy, Constraints: list})
	accept(t, m, &Operate{Statement: raw, Approvals: api.Approve(raw, in...)})
	fresh := New()
	if err := fresh.Restore(bytes.NewReader(snap(t, m))); err != nil || !bytes.Equal(snap(t, fresh), snap(t, m)) {
		t.Errorf("the snapshot does not restore: %v", err)
	}
}

// The list of share recipients travels beside the signed statement, and must match the hash in it.
func TestRecipientsAreThoseSignedFor(t *testing.T) {
	t.Parallel()
	m := run(t, genesis(t), put(1), admit())
	change, _ := successors(1)
	abridged, beside := change.Abridged()
	operate := func(body api.AdminBody) Operate {
		raw := statement(t, m, body)
		return Operate{Statement: raw, Approvals: api.Approve(raw, operatorKeys[0])}
	}
	signed := operate(abridged)
	other := slices.Clone(beside)
	other[6] = "age1mallory"
	rejected(t, "another recipient", m, &HandOver{Operate: signed, Recipients: other}, ErrStatement)
	rejected(t, "in another order", m, &HandOver{Operate: signed, Recipients: append(slices.Clone(beside[1:]), beside[0])}, ErrStatement)
	rejected(t, "one less", m, &HandOver{Operate: signed, Recipients: beside[:6]}, ErrStatement)
	rejected(t, "a hash alone", m, &signed, ErrStatement)
	rejected(t, "twice", m, &HandOver{Operate: operate(change), Recipients: beside}, ErrStatement)
	rejected(t, "beside another statement", m, &HandOver{Operate: operate(&api.Stop{}), Recipients: beside}, ErrStatement)
	if due, _, _ := m.Shares(); due != 0 {
		t.Errorf("statement %d asks for shares, want 0", due)
	}
	whole := operate(change) // older builds sign the whole list
	accept(t, m, &whole)
	if _, recipients, _ := m.Shares(); !slices.Equal(recipients, change.Recipients) {
		t.Errorf("shares for %q, want the recipients in the statement", recipients)
	}

	before := genesis(t)
	before.Level = LevelRecipients - 1
	m = run(t, before, put(1), admit())
	rejected(t, "below the level", m, &HandOver{Operate: signed, Recipients: beside}, ErrLevel)
	accept(t, m, &signed) // Apply accepts it in older builds too; only their API refuses it
	if _, recipients, _ := m.Shares(); !slices.Equal(recipients, abridged.Recipients) {
		t.Errorf("shares for %q, want the abridged list", recipients)
	}
}
