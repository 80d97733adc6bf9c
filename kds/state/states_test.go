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

// listed encodes a list of states that replace the given version of their rollback registers.
func listed(t testing.TB, version uint64, states map[string]byte) (raw []byte, hash api.ID) {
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
	m := run(t, genesis(t), put(1), admit())
	one, two := binding(t, "C:aa"), binding(t, "C:bb")
	for v := range uint64(5) {
		makes(t, m, basis(m), step(StepSwap, one, "a", v+1, byte(v+1)), step(StepSwap, one, "b", v+1, byte(v+1)), step(StepSwap, one, "c", v+1, byte(v+1)),
			step(StepSwap, two, "a", v+1, byte(v+1)))
	}
	unchanged := func(name string) {
		t.Helper()
		for _, r := range []string{"a", "b", "c"} {
			holding(t, m, one, r, false, 5, 5)
		}
		if t.Failed() {
			t.Fatalf("%s: the test has failed, want the registers unchanged and no earlier failure", name)
		}
	}
	states, hash := listed(t, 5, map[string]byte{"a": 2, "b": 3})
	word := func(hash api.ID) *Operate {
		return signed(statement(t, m, &api.RegistersConfirmation{Constraint: "C:aa", Accept: hash}))
	}
	other, _ := listed(t, 5, map[string]byte{"a": 2, "b": 2}) // of two backups
	late, lateHash := listed(t, 4, map[string]byte{"a": 2, "b": 3})
	rejected(t, "no list", m, word(hash), ErrStatement)
	rejected(t, "another list than that of the signers", m, &OperateStates{Operate: *word(hash), States: other}, ErrStatement)
	rejected(t, "a version that was given up before", m, &OperateStates{Operate: *word(lateHash), States: late}, ErrRegister)
	rejected(t, "states beside another statement", m, &OperateStates{Operate: *signed(statement(t, m, &api.Stop{})), States: states}, ErrStatement)
	stranger := *word(hash)
	stranger.Approvals = api.Approve(stranger.Statement, operatorKeys[2])
	rejected(t, "a stranger's signature", m, &OperateStates{Operate: stranger, States: states}, ErrStatement)
	unchanged("after refusals")
	makes(t, m, basis(m), step(StepSwap, one, "b", 6, 6))
	rejected(t, "one of them has moved on since", m, &OperateStates{Operate: *word(hash), States: states}, ErrRegister)
	holding(t, m, one, "a", false, 5, 5)

	states, hash = listed(t, 5, map[string]byte{"a": 2, "c": 3})
	accepted := &OperateStates{Operate: *word(hash), States: states}
	accept(t, m, accepted)
	m = restored(t, m)
	holding(t, m, one, "a", false, 6, 2)
	holding(t, m, one, "b", false, 6, 6) // not on the list
	holding(t, m, one, "c", false, 6, 3)
	holding(t, m, two, "a", false, 5, 5)
	rejected(t, "the same statement again", m, accepted, ErrSequence)
	makes(t, m, basis(m), step(StepSwap, one, "a", 7, 7))
	rejected(t, "the same words again", m, &OperateStates{Operate: *word(hash), States: states}, ErrRegister)
	if err := (&api.RegistersConfirmation{Accept: hash}).Check(); !errors.Is(err, api.ErrAdmin) {
		t.Errorf("states of every constraint: %v, want api.ErrAdmin", err)
	}

	before := genesis(t)
	before.Level = LevelQuotas - 1
	m = run(t, before, put(1), admit())
	rejected(t, "below the level", m, &OperateStates{Operate: *word(hash), States: states}, ErrLevel)
	rejected(t, "below the level, without a list", m, word(hash), ErrStatement)
}

// Approvers can accept a whole backup for their policy. That needs the policy's threshold of signatures, and the list with each
// of them.
func TestApproversAcceptManyStates(t *testing.T) {
	t.Parallel()
	m := governed(t)
	p := theirs(t, m)
	id, err := derive.Registers(derive.Simulated, derive.Policy(p.ID))
	if err != nil {
		t.Fatal(err)
	}
	ours := basis(m)
	ours.Policy, ours.Last = p.ID, p.Last
	most := map[string]byte{}
	for i := range api.MaxAcceptedStates {
		most[fmt.Sprint("store", i)] = byte(i%100 + 1)
	}
	makes(t, m, ours, step(StepSwap, id, "store0", 1, 200), step(StepSwap, id, "log", 1, 5))
	delete(most, "store0")
	states, hash := listed(t, 0, most)
	word := following(t, m, govern.ConfirmRegisters, func(s *govern.Statement) { s.Accept = hash })
	with := func(g *Govern, states []byte) *GovernStates { return &GovernStates{Govern: *g, States: states} }
	other := bytes.Clone(states)
	other[len(other)-10] ^= 1
	rejected(t, "a stranger", m, with(by(t, word, mallory), states), ErrApprover)
	rejected(t, "no list", m, by(t, word, alice, bob), ErrStatement)
	rejected(t, "another list", m, with(by(t, word, alice, bob), other), ErrStatement)
	rejected(t, "another policy", m, with(by(t, following(t, m, govern.ConfirmRegisters, func(s *govern.Statement) { s.Accept, s.Policy = hash, api.ID{9} }), alice, bob), states), ErrPolicy)
	rejected(t, "states beside another statement", m, with(by(t, changing(t, m, document(4)), alice, bob), states), ErrStatement)
	if got := accept(t, m, with(by(t, word, alice), states)); got != (Governed{Policy: p.ID, Missing: 1}) {
		t.Errorf("one of two approvers: %+v, want %+v", got, Governed{Policy: p.ID, Missing: 1})
	}
	if r := m.Register(id, api.RegisterName("store1"), true); r.Version != 0 {
		t.Errorf("too few signatures, and the register is at version %d, want 0", r.Version)
	}
	rejected(t, "the last signature without the list", m, by(t, word, bob), ErrStatement)
	for range 2 { // the second round is a retry after a lost response
		if got := accept(t, m, with(by(t, word, bob), states)); got != (Governed{Policy: p.ID, Done: true}) {
			t.Errorf("both approvers: %+v, want %+v", got, Governed{Policy: p.ID, Done: true})
		}
	}
	for name, digest := range most {
		holding(t, m, id, name, true, 1, digest)
	}
	holding(t, m, id, "log", true, 1, 5)
	holding(t, m, id, "store0", true, 1, 200)
	makes(t, m, ours, step(StepSwap, id, "store1", 2, 7))
	rejected(t, "the same statement again", m, with(by(t, word, alice, bob), states), ErrRegister)
	if now := theirs(t, m); now.Last != p.Last || len(now.Open) != 0 {
		t.Errorf("policy after the confirmation = %+v, want it unchanged", now)
	}

	before := genesis(t)
	before.Level = LevelQuotas - 1
	m = run(t, before, put(1), admit())
	rejected(t, "below the level", m, with(by(t, word, alice), states), ErrLevel)
	rejected(t, "below the level, without a list", m, by(t, word, alice), ErrStatement)
}
