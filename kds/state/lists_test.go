package state

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"testing"

	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/derive"
	"github.com/claviger/claviger/kds/govern"
)

// storeDigests returns the digests of n stores, by the names of their rollback registers.
func storeDigests(n int) map[string]byte {
	all := map[string]byte{}
	for i := range n {
		all[fmt.Sprint("store", i)] = byte(i%100 + 1)
	}
	return all
}

// planParts splits an entry into the parts of its list and the final statement.
func planParts(t *testing.T, m *Machine, e Entry) (parts []Entry, last Entry) {
	t.Helper()
	_, plan, err := m.Plan(e)
	if err != nil || len(plan) == 0 {
		t.Fatalf("Plan = %d entries, %v, want at least one entry", len(plan), err)
	}
	return plan[:len(plan)-1], plan[len(plan)-1]
}

func acceptEach(t *testing.T, m *Machine, entries []Entry) {
	t.Helper()
	for _, e := range entries {
		mustApply(t, m, e)
	}
}

// One statement can set all rollback registers of a policy to the states of a backup. Its list of states is committed in parts first. A node
// that restores a snapshot from between two parts ends with the same state.
func TestLongestListInParts(t *testing.T) {
	t.Parallel()
	if api.MaxLongList != MaxRegistersOf {
		t.Errorf("a list has %d states, and a binding %d registers, want %v", api.MaxLongList, MaxRegistersOf, MaxRegistersOf)
	}
	n := 3000
	if testtier.Asked() {
		n = MaxRegistersOf
	}
	m, all := machineWithPolicy(t), storeDigests(n)
	id, err := derive.Registers(derive.Simulated, derive.Policy(ordersPolicy(t, m).ID))
	if err != nil {
		t.Fatal(err)
	}
	states, hash := encodeStateList(t, 0, all)
	confirmation := nextPolicyStatement(t, m, govern.ConfirmRegisters, func(s *govern.Statement) { s.Accept = hash })
	parts, last := planParts(t, m, &GovernStates{Govern: *approvedBy(t, confirmation, alice, bob), States: states})
	acceptEach(t, m, parts[:2])
	expectRejected(t, "half of the list", m, last, api.ErrStates)
	expectRejected(t, "a part out of order", m, parts[3], ErrParts)
	late := restoreCopy(t, m)
	for _, m := range []*Machine{m, late} {
		acceptEach(t, m, parts[1:]) // another node has sent some of them, too
		if n := m.Registers(id, true); n.Registers != 0 {
			t.Fatalf("parts alone have made %d registers, want 0", n.Registers)
		}
		if got := mustApply(t, m, last).(Governed); !got.Done || len(m.data.partialLists) != 0 {
			t.Errorf("%+v, and %d lists are kept, want the statement done and no list kept", got, len(m.data.partialLists))
		}
		expectRejected(t, "the statement again", m, last, ErrParts)
	}
	if !bytes.Equal(snapshotBytes(t, m), snapshotBytes(t, late)) {
		t.Error("two nodes have different states")
	}
	for name, digest := range all {
		expectRegister(t, late, id, name, true, 1, digest)
	}
}

// The parts of a list of states are not signed, so the node that proposes them could omit or change one. Apply rejects the final statement
// unless the parts match its signed hash, and a rejected statement changes no rollback register.
func TestAttacksOnListsInParts(t *testing.T) {
	t.Parallel()
	m, one := machineWith(t, genesisEntry(t), collateralEntry(1), admitEntry()), bindingOfConstraint(t, "C:aa")
	states, hash := encodeStateList(t, 0, storeDigests(2000))
	confirmation := operatorSigned(adminStatement(t, m, &api.RegistersConfirmation{Constraint: "C:aa", Accept: hash}))
	whole := &OperateStates{Operate: *confirmation, States: states}
	parts, last := planParts(t, m, whole)
	expectRejected(t, "no parts", m, last, ErrParts)
	acceptEach(t, m, parts)

	forged := *parts[1].(*StatesPart)
	forged.Data = bytes.Clone(forged.Data)
	forged.Data[40] ^= 1
	mustApply(t, m, &forged)
	expectRejected(t, "a part that nobody has signed for", m, last, api.ErrStates)
	again, _ := planParts(t, m, whole)
	if len(again) != 1 {
		t.Errorf("Plan repairs one forged part with %d parts, want 1", len(again))
	}
	acceptEach(t, m, again)

	unauthorized := *confirmation
	unauthorized.Approvals = api.Approve(unauthorized.Statement, operatorKeys[2])
	expectRejected(t, "an unknown signer", m, &OperateStates{Operate: unauthorized}, ErrStatement)
	expectRejected(t, "a statement that accepts no list", m, &OperateStates{Operate: *operatorSigned(adminStatement(t, m, &api.Stop{}))}, ErrParts)
	mustApplySteps(t, m, currentBasis(m), newStep(StepSwap, one, "store1999", 1, 200))
	expectRejected(t, "a store has changed after the parts", m, last, ErrRegister)
	if n := m.Registers(one, false); n.Registers != 1 {
		t.Errorf("refused statements have left %d registers, want 1", n.Registers)
	}
	expectRegister(t, m, one, "store1999", false, 1, 200)
	if next := recoverMachine(t, m, ""); len(m.data.partialLists) != 1 || len(next.data.partialLists) != 0 {
		t.Errorf("%d lists before a recovery, and %d after it, want 1 and 0", len(m.data.partialLists), len(next.data.partialLists))
	}
}

// The oldest list that waits for its statement is evicted when there are too many. The largest set of waiting lists fits a
// snapshot.
func TestListsAreBounded(t *testing.T) {
	t.Parallel()
	m, data := machineWith(t, genesisEntry(t)), make([]byte, MaxPart)
	for i := range byte(maxLists + 1) {
		for place := range uint64(maxParts) {
			mustApply(t, m, &StatesPart{List: [32]byte{i + 1}, Place: place, Data: data})
		}
	}
	expectRejected(t, "a part of the list that gave way", m, &StatesPart{List: [32]byte{1}, Place: 1, Data: data}, ErrParts)
	full := restoreCopy(t, m).data.partialLists
	if len(full) != maxLists {
		t.Errorf("%d lists are kept, want %v", len(full), maxLists)
	}
	if borrowed := maxListsSize - maxListSize; borrowed > (maxTotalRegisters-MaxRegisters)*registerRowBytes {
		t.Errorf("lists borrow %d bytes that registers do not have", borrowed)
	}
	crowded := &Machine{knownLevel: m.knownLevel, data: m.data}
	crowded.data.registers.live.count = MaxRegisters + 1
	mustApply(t, crowded, collateralEntry(1))
	if len(crowded.data.partialLists) != 1 || crowded.data.partialLists[0].Hash != full[maxLists-1].Hash {
		t.Errorf("%d lists are kept when registers need the capacity, want only the newest", len(crowded.data.partialLists))
	}
	for name, e := range map[string]*StatesPart{
		"no hash": {Data: data}, "no data": {List: [32]byte{1}}, "too long": {List: [32]byte{1}, Data: append(data, 0)},
		"too many": {List: [32]byte{1}, Place: maxParts, Data: data},
	} {
		if _, err := Encode(e); !errors.Is(err, ErrEntry) {
			t.Errorf("%s: %v, want ErrEntry", name, err)
		}
	}
	small := partialList{Hash: [32]byte{1}, Parts: [][]byte{{1}}}
	for name, bad := range map[string]partialLists{
		"twice": {small, small}, "empty": {{Hash: [32]byte{1}}}, "too many parts": {{Hash: [32]byte{1}, Parts: slices.Repeat(small.Parts, maxParts+1)}},
	} {
		m.data.partialLists = bad
		if err := New().Restore(bytes.NewReader(snapshotBytes(t, m))); !errors.Is(err, ErrSnapshot) {
			t.Errorf("a snapshot with a list %s: %v, want ErrSnapshot", name, err)
		}
	}
}

// At level 10 this build applies entries as release 0.5.0 does, and that release reads its snapshots.
func TestLongListsWaitForTheirLevel(t *testing.T) {
	t.Parallel()
	before := genesisEntry(t)
	before.Level = LevelLongLists - 1
	m := machineWith(t, before, collateralEntry(1), admitEntry())
	accepting := func(n int) *OperateStates {
		states, hash := encodeStateList(t, 0, storeDigests(n))
		return &OperateStates{Operate: *operatorSigned(adminStatement(t, m, &api.RegistersConfirmation{Constraint: "C:aa", Accept: hash})), States: states}
	}
	part := &StatesPart{List: [32]byte{1}, Data: []byte{1}}
	expectRejected(t, "a part", m, part, ErrLevel)
	expectRejected(t, "one state too many, which fits the entry", m, accepting(api.MaxAcceptedStates+1), ErrLevel)
	expectRejected(t, "a statement after parts", m, &OperateStates{Operate: accepting(1).Operate}, ErrLevel)
	if _, plan, err := m.Plan(accepting(1000)); !errors.Is(err, ErrLevel) || plan != nil {
		t.Errorf("Plan below the level = %d entries, %v, want ErrLevel and no plan", len(plan), err)
	}
	older := buildAt(LevelLongLists - 1)
	if err := older.Restore(bytes.NewReader(snapshotBytes(t, m))); err != nil {
		t.Fatal(err)
	}
	if err, _ := applyNext(t, older, part).(error); !errors.Is(err, ErrHalted) {
		t.Errorf("a build that knows no parts: %v, want ErrHalted", err)
	}
	mustApply(t, m, &RaiseLevel{Epoch: 1, Level: LevelLongLists})
	m = restoreCopy(t, m)
	mustApply(t, m, accepting(api.MaxAcceptedStates+1))
}
