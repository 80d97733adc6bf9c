package state

import (
	"bytes"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/claviger/claviger/kds/govern"
)

// A policy drops its oldest statements, but never the document in force. When the shared capacity is full, no policy can be
// created.
func TestPolicyStorageIsBounded(t *testing.T) {
	t.Parallel()
	m := machineWithPolicy(t)
	for n := range 80 {
		mustApply(t, m, approvedBy(t, nextPolicyStatement(t, m, govern.RotateKeys, func(s *govern.Statement) { s.Counter = uint64(n) + 2 }), alice, bob, carol))
	}
	p := ordersPolicy(t, m)
	size := 0
	for i := range p.Past {
		size += p.Past[i].size()
	}
	if size > maxPast || size < maxPast/2 || p.Past[len(p.Past)-1].Number != p.Accepted || p.InForce.Number != 1 {
		t.Errorf("%d bytes of the past in %d steps, the last of them %d of %d, want a history within its limit that keeps the newest statement and the document in force", size, len(p.Past), p.Past[len(p.Past)-1].Number, p.Accepted)
	}
	m.data.policies.usedBytes = MaxGoverned + 2000 // over capacity by more than the size of this policy's oldest statement
	mustApply(t, m, approvedBy(t, nextPolicyStatement(t, m, govern.RotateKeys, func(s *govern.Statement) { s.Counter = 82 }), alice, bob))
	if p := ordersPolicy(t, m); len(p.Past) != 0 || p.Counter != 82 {
		t.Errorf("at full capacity, the policy keeps %d statements, want none and a successful rotation", len(p.Past))
	}
	m.data.policies.usedBytes = MaxGoverned
	expectRejected(t, "a policy beyond the capacity", m, approvedBy(t, createStatement(t, policyDocument(1, func(d *govern.Document) { d.Policy = "acme/two" })), alice), ErrFull)
}

// When one team has filled the capacity for policies, other approvers can still propose, reject and approve a change that
// revokes a build. New policies and large ones cannot use the reserve for that.
func TestCapacityIsReservedForRevocations(t *testing.T) {
	t.Parallel()
	m := machineWithPolicy(t)
	large := func(builds int) func(*govern.Document) {
		return func(d *govern.Document) {
			for i := range builds {
				d.Allow = append(d.Allow, govern.Alternative{SGX: &govern.SGX{Enclave: fmt.Sprintf("%064x", i+1)}})
			}
			for i := range govern.MaxKeyRules {
				d.Keys = append(d.Keys, govern.KeyRule{Name: fmt.Sprintf("%02d%s", i, strings.Repeat("x", 200))})
			}
		}
	}
	mustApply(t, m, approvedBy(t, createStatement(t, policyDocument(3, large(31), func(d *govern.Document) { d.Policy = "acme/large" })), alice))
	m.data.policies.usedBytes = MaxGoverned
	for svn := range uint16(40) { // many changes, each with a proposal and a rejection
		change := changeStatement(t, m, policyDocument(svn+4))
		mustApply(t, m, approvedBy(t, change, alice))
		mustApply(t, m, rejectionEntry(t, m, change, carol))
		mustApply(t, m, approvedBy(t, change, bob))
	}
	p := ordersPolicy(t, m)
	if d, err := p.Document(); err != nil || d.Allow[0].SGX.MinSVN != 43 || p.size() > maxSizeInReserve || m.data.policies.usedBytes > MaxGoverned+maxSizeInReserve {
		t.Errorf("the policy takes %d bytes and allows %+v, %v, want min_svn 43 within the reserve", p.size(), d.Allow, err)
	}
	expectRejected(t, "a new policy", m, approvedBy(t, createStatement(t, policyDocument(1, func(d *govern.Document) { d.Policy = "acme/two" })), alice), ErrTeam)
	more := acmeTeam(alice)
	more.Policies = 9
	mustOperate(t, m, more)
	expectRejected(t, "a new policy", m, approvedBy(t, createStatement(t, policyDocument(1, func(d *govern.Document) { d.Policy = "acme/two" })), alice), ErrFull)
	// At full capacity, a key release succeeds without recording its use in the policy.
	mustApply(t, m, auditedBatch(t, releaseOf(p, 2, 1)))
	if ordersPolicy(t, m) != p {
		t.Error("a key release changed the policy although the capacity is full")
	}
	mustApply(t, m, approvedBy(t, changeStatement(t, m, policyDocument(100, large(1))), alice))
	expectRejected(t, "a policy that grows and grows", m, approvedBy(t, changeStatement(t, m, policyDocument(101, large(2))), bob), ErrFull)

	// A large policy can still shrink, here from 31 named builds to 25.
	id, _ := m.PolicyNamed("acme/large")
	l, _ := m.Policy(id)
	revocation := marshalStatement(t, &govern.Statement{Claviger: govern.Label, Kind: govern.Change, Cluster: clusterID(t), Epoch: 1, Policy: id, After: l.Last, Expires: "2027-01-20",
		Document: policyDocument(3, large(25), func(d *govern.Document) { d.Policy = "acme/large" })})
	mustApply(t, m, approvedBy(t, revocation, alice, bob))
}

// No binding can use all rollback registers. Constraints, which anybody can invent, leave half of the capacity to policies.
func TestNoBindingCanUseAllRegisters(t *testing.T) {
	t.Parallel()
	var s registers
	swaps := func(binding uint16, name int, governed bool) error {
		e := newStep(StepSwap, [32]byte{1, byte(binding >> 8), byte(binding)}, fmt.Sprint(name), 1, 1)
		_, err := s.applyStep(&e, governed, 1)
		return err
	}
	for i := range MaxRegistersOf {
		if err := swaps(0, i, false); err != nil {
			t.Fatalf("register %d: %v", i, err)
		}
	}
	if err := swaps(0, MaxRegistersOf, false); !errors.Is(err, ErrNoRoom) {
		t.Errorf("one more: %v, want ErrNoRoom", err)
	}
	s.constraintUse.registers = MaxRegisters/2 - 80 // as if others had made them
	// A binding may take only a fraction of the capacity that is left.
	for i := range 11 {
		if err := swaps(1, i, false); (err == nil) != (i < 9) {
			t.Errorf("number %d, while 80 are left: %v, want only the first 9 to succeed", i, err)
		}
	}
	s.constraintUse.registers = MaxRegisters / 2
	if err := swaps(2, 0, false); !errors.Is(err, ErrNoRoom) {
		t.Errorf("a constraint beyond the half: %v, want ErrNoRoom", err)
	}
	if err := swaps(3, 0, true); err != nil {
		t.Errorf("a policy: %v, want no error", err)
	}

	// Policies fill the whole capacity, and then constraints fill their half. Restore accepts that total, and no more.
	s.constraintUse.registers, s.live.count = 0, MaxRegisters
	if err := swaps(4, 0, true); !errors.Is(err, ErrNoRoom) {
		t.Errorf("a policy, where policies have all: %v, want ErrNoRoom", err)
	}
	s.constraintUse.registers, s.live.count = MaxRegisters/2-1, maxTotalRegisters-1
	if err := swaps(5, 0, false); err != nil || s.live.count != maxTotalRegisters {
		t.Errorf("the last of the half: %v, want it accepted and the total at its maximum", err)
	}
	if err := swaps(6, 0, false); !errors.Is(err, ErrNoRoom) {
		t.Errorf("one more than there can be: %v, want ErrNoRoom", err)
	}
	for n, want := range map[uint64]error{maxTotalRegisters: errRegisterRows, maxTotalRegisters + 1: ErrFull} { // no rows follow
		if _, err := restoreRegisters(&registersSnapshot{Cells: n}, 1, bytes.NewReader(nil)); !errors.Is(err, want) {
			t.Errorf("a snapshot of %d registers: %v, want %v", n, err, want)
		}
		if _, err := restoreRegisters(&registersSnapshot{Graves: n}, 1, bytes.NewReader(nil)); !errors.Is(err, want) {
			t.Errorf("a snapshot of %d removed names: %v, want %v", n, err, want)
		}
	}
}

// When most rollback registers are taken, each policy gets only a few more, so that other policies can still create their first
// ones.
func TestRegistersForNewcomers(t *testing.T) {
	t.Parallel()
	for level, want := range map[uint64]int{LevelRegisters: 20, LevelKeptRoom: smallBindingRegisters} {
		m := machineWithPolicy(t)
		m.data.level, m.data.registers.live.count = level, MaxRegisters/8*7
		ours := currentBasis(m)
		ours.Policy, ours.Last = ordersPolicy(t, m).ID, ordersPolicy(t, m).Last
		for policy := range byte(3) {
			var steps []RegisterStep
			for i := range 20 {
				steps = append(steps, newStep(StepSwap, [32]byte{1, policy}, fmt.Sprint(i), 1, 1))
			}
			for i, r := range mustApplySteps(t, m, ours, steps...) {
				if (r.Err == nil) != (i < want) {
					t.Errorf("level %d: register %d of policy %d: %v, want only the first %d to succeed", level, i+1, policy, r.Err, want)
				}
			}
		}
	}
}
