package state

import (
	"bytes"
	"errors"
	"fmt"
	"testing"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/derive"
	"github.com/claviger/claviger/kds/govern"
)

// encodeStateList encodes a list of states that replace the given version of their rollback registers.
func encodeStateList(t testing.TB, version uint64, states map[string]byte) (raw []byte, hash api.ID) {
	t.Helper()
	var list []api.AcceptedState
	for name, digest := range states {
		list = append(list, api.AcceptedState{Register: api.RegisterName(name), State: api.ID{digest}, Version: version})
	}
	raw, hash, err := api.EncodeStates(list)
	if err != nil {
		t.Fatal(err)
	}
	return raw, hash
}

// One statement of the operators accepts a whole backup: all of its states, or none.
func TestOperatorsAcceptManyStates(t *testing.T) {
	t.Parallel()
	m := machineWith(t, genesisEntry(t), collateralEntry(1), admitEntry())
	one, two := bindingOfConstraint(t, "C:aa"), bindingOfConstraint(t, "C:bb")
	for v := range uint64(5) {
		mustApplySteps(t, m, currentBasis(m), newStep(StepSwap, one, "a", v+1, byte(v+1)), newStep(StepSwap, one, "b", v+1, byte(v+1)), newStep(StepSwap, one, "c", v+1, byte(v+1)),
			newStep(StepSwap, two, "a", v+1, byte(v+1)))
	}
	unchanged := func(name string) {
		t.Helper()
		for _, r := range []string{"a", "b", "c"} {
			expectRegister(t, m, one, r, false, 5, 5)
		}
		if t.Failed() {
			t.Fatalf("%s: the test has failed, want the registers unchanged and no earlier failure", name)
		}
	}
	states, hash := encodeStateList(t, 5, map[string]byte{"a": 2, "b": 3})
	confirmation := func(hash api.ID) *Operate {
		return operatorSigned(adminStatement(t, m, &api.RegistersConfirmation{Constraint: "C:aa", Accept: hash}))
	}
	other, _ := encodeStateList(t, 5, map[string]byte{"a": 2, "b": 2}) // b's state is from another backup
	late, lateHash := encodeStateList(t, 4, map[string]byte{"a": 2, "b": 3})
	expectRejected(t, "no list", m, confirmation(hash), ErrStatement)
	expectRejected(t, "another list than that of the signers", m, &OperateStates{Operate: *confirmation(hash), States: other}, ErrStatement)
	expectRejected(t, "a version that was given up before", m, &OperateStates{Operate: *confirmation(lateHash), States: late}, ErrRegister)
	expectRejected(t, "states beside another statement", m, &OperateStates{Operate: *operatorSigned(adminStatement(t, m, &api.Stop{})), States: states}, ErrStatement)
	unauthorized := *confirmation(hash)
	unauthorized.Approvals = api.Approve(unauthorized.Statement, operatorKeys[2])
	expectRejected(t, "an unknown operator key", m, &OperateStates{Operate: unauthorized, States: states}, ErrStatement)
	unchanged("after refusals")
	mustApplySteps(t, m, currentBasis(m), newStep(StepSwap, one, "b", 6, 6))
	expectRejected(t, "one of them has moved on since", m, &OperateStates{Operate: *confirmation(hash), States: states}, ErrRegister)
	expectRegister(t, m, one, "a", false, 5, 5)

	states, hash = encodeStateList(t, 5, map[string]byte{"a": 2, "c": 3})
	accepted := &OperateStates{Operate: *confirmation(hash), States: states}
	mustApply(t, m, accepted)
	m = restoreCopy(t, m)
	expectRegister(t, m, one, "a", false, 6, 2)
	expectRegister(t, m, one, "b", false, 6, 6) // not on the list
	expectRegister(t, m, one, "c", false, 6, 3)
	expectRegister(t, m, two, "a", false, 5, 5)
	expectRejected(t, "the same statement again", m, accepted, ErrSequence)
	mustApplySteps(t, m, currentBasis(m), newStep(StepSwap, one, "a", 7, 7))
	expectRejected(t, "the same words again", m, &OperateStates{Operate: *confirmation(hash), States: states}, ErrRegister)
	if err := (&api.RegistersConfirmation{Accept: hash}).Check(); !errors.Is(err, api.ErrAdmin) {
		t.Errorf("states of every constraint: %v, want api.ErrAdmin", err)
	}

	before := genesisEntry(t)
	before.Level = LevelQuotas - 1
	m = machineWith(t, before, collateralEntry(1), admitEntry())
	expectRejected(t, "below the level", m, &OperateStates{Operate: *confirmation(hash), States: states}, ErrLevel)
	expectRejected(t, "below the level, without a list", m, confirmation(hash), ErrStatement)
}

// Approvers can accept a whole backup for their policy. That needs the policy's threshold of signatures, and the list with each
// of them.
func TestApproversAcceptManyStates(t *testing.T) {
	t.Parallel()
	m := machineWithPolicy(t)
	p := ordersPolicy(t, m)
	id, err := derive.Registers(derive.Simulated, derive.Policy(p.ID))
	if err != nil {
		t.Fatal(err)
	}
	ours := currentBasis(m)
	ours.Policy, ours.Last = p.ID, p.Last
	most := map[string]byte{}
	for i := range api.MaxAcceptedStates {
		most[fmt.Sprint("store", i)] = byte(i%100 + 1)
	}
	mustApplySteps(t, m, ours, newStep(StepSwap, id, "store0", 1, 200), newStep(StepSwap, id, "log", 1, 5))
	delete(most, "store0")
	states, hash := encodeStateList(t, 0, most)
	confirmation := nextPolicyStatement(t, m, govern.ConfirmRegisters, func(s *govern.Statement) { s.Accept = hash })
	with := func(g *Govern, states []byte) *GovernStates { return &GovernStates{Govern: *g, States: states} }
	other := bytes.Clone(states)
	other[len(other)-10] ^= 1
	expectRejected(t, "an unknown approver key", m, with(approvedBy(t, confirmation, mallory), states), ErrApprover)
	expectRejected(t, "no list", m, approvedBy(t, confirmation, alice, bob), ErrStatement)
	expectRejected(t, "another list", m, with(approvedBy(t, confirmation, alice, bob), other), ErrStatement)
	expectRejected(t, "another policy", m, with(approvedBy(t, nextPolicyStatement(t, m, govern.ConfirmRegisters, func(s *govern.Statement) { s.Accept, s.Policy = hash, api.ID{9} }), alice, bob), states), ErrPolicy)
	expectRejected(t, "states beside another statement", m, with(approvedBy(t, changeStatement(t, m, policyDocument(4)), alice, bob), states), ErrStatement)
	if got := mustApply(t, m, with(approvedBy(t, confirmation, alice), states)); got != (Governed{Policy: p.ID, Missing: 1}) {
		t.Errorf("one of two approvers: %+v, want %+v", got, Governed{Policy: p.ID, Missing: 1})
	}
	if r := m.Register(id, api.RegisterName("store1"), true); r.Version != 0 {
		t.Errorf("too few signatures, and the register is at version %d, want 0", r.Version)
	}
	expectRejected(t, "the last signature without the list", m, approvedBy(t, confirmation, bob), ErrStatement)
	for range 2 { // the second round is a retry after a lost response
		if got := mustApply(t, m, with(approvedBy(t, confirmation, bob), states)); got != (Governed{Policy: p.ID, Done: true}) {
			t.Errorf("both approvers: %+v, want %+v", got, Governed{Policy: p.ID, Done: true})
		}
	}
	for name, digest := range most {
		expectRegister(t, m, id, name, true, 1, digest)
	}
	expectRegister(t, m, id, "log", true, 1, 5)
	expectRegister(t, m, id, "store0", true, 1, 200)
	mustApplySteps(t, m, ours, newStep(StepSwap, id, "store1", 2, 7))
	expectRejected(t, "the same statement again", m, with(approvedBy(t, confirmation, alice, bob), states), ErrRegister)
	if now := ordersPolicy(t, m); now.Last != p.Last || len(now.Open) != 0 {
		t.Errorf("policy after the confirmation = %+v, want it unchanged", now)
	}

	before := genesisEntry(t)
	before.Level = LevelQuotas - 1
	m = machineWith(t, before, collateralEntry(1), admitEntry())
	expectRejected(t, "below the level", m, with(approvedBy(t, confirmation, alice), states), ErrLevel)
	expectRejected(t, "below the level, without a list", m, approvedBy(t, confirmation, alice), ErrStatement)
}
