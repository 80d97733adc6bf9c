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

// newOperators returns a change to seven operators with a threshold of four, and four of their keys. n selects the keys. The recipients are as
// long as age's post-quantum recipients.
func newOperators(n byte) (*api.OperatorsChange, []ed25519.PrivateKey) {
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
	m := machineWith(t, genesisEntry(t), collateralEntry(1), admitEntry())
	in := []ed25519.PrivateKey{operatorKeys[0]}
	for n := range byte(40) {
		change, keys := newOperators(n + 1)
		abridged, beside := change.Abridged()
		raw := adminStatement(t, m, abridged)
		mustApply(t, m, &HandOver{Operate: Operate{Statement: raw, Approvals: api.Approve(raw, in...)}, Recipients: beside})
		if due, recipients, _ := m.Shares(); due != uint64(n)+1 || !slices.Equal(recipients, change.Recipients) {
			t.Fatalf("shares for %q by statement %d, want the recipients of statement %d", recipients, due, n+1)
		}
		in = keys
	}
	var list []string
	for i := range api.MaxNodePolicy {
		list = append(list, fmt.Sprintf("C:%064x", i+1))
	}
	raw := adminStatement(t, m, &api.NodePolicyChange{Parent: m.View().NodePolicy, Constraints: list})
	mustApply(t, m, &Operate{Statement: raw, Approvals: api.Approve(raw, in...)})
	fresh := New()
	if err := fresh.Restore(bytes.NewReader(snapshotBytes(t, m))); err != nil || !bytes.Equal(snapshotBytes(t, fresh), snapshotBytes(t, m)) {
		t.Errorf("the snapshot does not restore: %v", err)
	}
}

// The list of share recipients travels beside the signed statement, and must match the hash in it.
func TestRecipientsAreThoseSignedFor(t *testing.T) {
	t.Parallel()
	m := machineWith(t, genesisEntry(t), collateralEntry(1), admitEntry())
	change, _ := newOperators(1)
	abridged, beside := change.Abridged()
	operate := func(body api.AdminBody) Operate {
		raw := adminStatement(t, m, body)
		return Operate{Statement: raw, Approvals: api.Approve(raw, operatorKeys[0])}
	}
	signed := operate(abridged)
	other := slices.Clone(beside)
	other[6] = "age1mallory"
	expectRejected(t, "another recipient", m, &HandOver{Operate: signed, Recipients: other}, ErrStatement)
	expectRejected(t, "in another order", m, &HandOver{Operate: signed, Recipients: append(slices.Clone(beside[1:]), beside[0])}, ErrStatement)
	expectRejected(t, "one less", m, &HandOver{Operate: signed, Recipients: beside[:6]}, ErrStatement)
	expectRejected(t, "a hash alone", m, &signed, ErrStatement)
	expectRejected(t, "twice", m, &HandOver{Operate: operate(change), Recipients: beside}, ErrStatement)
	expectRejected(t, "beside another statement", m, &HandOver{Operate: operate(&api.Stop{}), Recipients: beside}, ErrStatement)
	if due, _, _ := m.Shares(); due != 0 {
		t.Errorf("statement %d asks for shares, want 0", due)
	}
	whole := operate(change) // older builds sign the whole list
	mustApply(t, m, &whole)
	if _, recipients, _ := m.Shares(); !slices.Equal(recipients, change.Recipients) {
		t.Errorf("shares for %q, want the recipients in the statement", recipients)
	}

	before := genesisEntry(t)
	before.Level = LevelRecipients - 1
	m = machineWith(t, before, collateralEntry(1), admitEntry())
	expectRejected(t, "below the level", m, &HandOver{Operate: signed, Recipients: beside}, ErrLevel)
	mustApply(t, m, &signed) // Apply accepts it in older builds too; only their API refuses it
	if _, recipients, _ := m.Shares(); !slices.Equal(recipients, abridged.Recipients) {
		t.Errorf("shares for %q, want the abridged list", recipients)
	}
}
