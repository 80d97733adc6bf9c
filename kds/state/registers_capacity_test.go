package state

import (
	"errors"
	"fmt"
	"testing"

	"github.com/claviger/claviger/kds/api"
)

// Debug enclaves have a separate limit on rollback registers, so they cannot exhaust the capacity of production enclaves.
func TestDebugEnclavesHaveASeparateRegisterLimit(t *testing.T) {
	t.Parallel()
	var s registers
	s.beginBatch()
	swap := func(kind uint64, binding, name int, version uint64) error {
		e := newStep(kind, [32]byte{1, byte(binding >> 8), byte(binding)}, fmt.Sprint(name), version, 1)
		_, err := s.applyStep(&e, false, 1)
		return err
	}
	// Fill one binding after another, until not even a new binding gets a register.
	for binding := 0; swap(StepDebugSwap, binding, 0, 1) == nil; binding++ {
		for name := 1; swap(StepDebugSwap, binding, name, 1) == nil; name++ {
		}
	}
	if s.live.count != 32768 || s.debugUse != s.constraintUse {
		t.Fatalf("debug enclaves have made %d registers, counted as %+v of %+v, want 32768, all counted as debug use", s.live.count, s.debugUse, s.constraintUse)
	}
	if err := errors.Join(swap(StepSwap, 60000, 0, 1), swap(StepDebugSwap, 0, 0, 2)); err != nil {
		t.Errorf("a production enclave, and a register in use: %v, want no error", err)
	}

	s = registers{debugUse: registerUsage{bindings: MaxRegisterBindings / 2 / debugShareDivisor}}
	if err := swap(StepDebugSwap, 0, 0, 1); !errors.Is(err, ErrNoRoom) {
		t.Errorf("one binding too many: %v, want ErrNoRoom", err)
	}
	s = registers{debugUse: registerUsage{removed: MaxRemovedRegisters / 2 / debugShareDivisor}}
	if err := errors.Join(swap(StepDebugSwap, 0, 0, 1), swap(StepRemove, 0, 0, 1)); !errors.Is(err, ErrNoRoom) || s.live.count != 1 {
		t.Errorf("one removed name too many: %v, want ErrNoRoom and the register kept", err)
	}
}

func TestDebugLimitSurvivesSnapshotsAndRecoveries(t *testing.T) {
	t.Parallel()
	m, id := machineWith(t, genesisEntry(t), collateralEntry(1), admitEntry()), [32]byte{1}
	mustApplySteps(t, m, currentBasis(m), newStep(StepSwap, id, "earlier", 1, 1), newStep(StepDebugSwap, id, "a", 1, 1), newStep(StepDebugSwap, id, "b", 1, 1),
		newStep(StepRemove, id, "b", 1, 1), newStep(StepSwap, [32]byte{2}, "a", 1, 1))
	for name, m := range map[string]*Machine{"running": m, "restored": restoreCopy(t, m), "recovered": recoverMachine(t, m, api.AcceptEntriesSentence)} {
		if got, want := m.data.registers.debugUse, (registerUsage{registers: 2, removed: 1, bindings: 1}); got != want {
			t.Errorf("%s: %+v, want %+v", name, got, want)
		}
	}
}

// Dropped rollback registers cannot be created again, so a host cannot use the drop to roll a store back.
func TestDroppedRegistersNeverBeginAgain(t *testing.T) {
	t.Parallel()
	m, id, other := machineWith(t, genesisEntry(t), collateralEntry(1), admitEntry()), bindingOfConstraint(t, "C:aa"), bindingOfConstraint(t, "C:bb")
	for i := range 200 {
		mustApplySteps(t, m, currentBasis(m), newStep(StepDebugSwap, id, fmt.Sprint(i), 1, 1))
	}
	mustApplySteps(t, m, currentBasis(m), newStep(StepRemove, id, "1", 1, 1), newStep(StepSwap, other, "0", 1, 1), newStep(StepSwap, other, "1", 1, 1), newStep(StepRemove, other, "1", 1, 1))
	expectRejected(t, "a constraint without registers", m, operatorSigned(adminStatement(t, m, &api.RegistersDrop{Constraint: "C:cc"})), ErrStatement)
	mustOperate(t, m, &api.RegistersDrop{Constraint: "C:aa"})
	recovered := recoverMachine(t, m, api.AcceptEntriesSentence)
	mustOperate(t, recovered, &api.RegistersConfirmation{})
	for name, m := range map[string]*Machine{"running": m, "restored": restoreCopy(t, m), "recovered": recovered} {
		s := &m.data.registers
		if s.live.count != 1 || s.tombstones.count != 1 || s.constraintUse != (registerUsage{1, 1, 2}) || s.debugUse != (registerUsage{bindings: 1}) {
			t.Errorf("%s: %d registers and %d removed names, counted as %+v and %+v, want only the other constraint's register and removed name", name, s.live.count, s.tombstones.count, s.constraintUse, s.debugUse)
		}
		for i, r := range mustApplySteps(t, m, currentBasis(m), newStep(StepSwap, id, "0", 1, 1), newStep(StepSwap, id, "1", 1, 1), newStep(StepSwap, id, "new", 1, 1), newStep(StepProve, id, "0", 1, 1)) {
			if !errors.Is(r.Err, ErrGone) || !r.Register.Dropped {
				t.Errorf("%s, step %d: %+v, want ErrGone and a dropped register", name, i, r)
			}
		}
		if r := m.Register(other, api.RegisterName("0"), false); r.Version != 1 {
			t.Errorf("%s: the register of another constraint: %+v, want version 1", name, r)
		}
	}
}

func TestDebugLimitAndDropNeedTheirLevel(t *testing.T) {
	t.Parallel()
	g := genesisEntry(t)
	g.Level = LevelDebugRoom - 1
	m, id := machineWith(t, g, collateralEntry(1), admitEntry()), bindingOfConstraint(t, "C:aa")
	mustApplySteps(t, m, currentBasis(m), newStep(StepSwap, id, "db", 1, 1))
	expectRejected(t, "a step", m, &StepRegisters{Bases: []Basis{currentBasis(m)}, Steps: []RegisterStep{newStep(StepDebugSwap, id, "db", 2, 2)}}, ErrLevel)
	expectRejected(t, "a drop", m, operatorSigned(adminStatement(t, m, &api.RegistersDrop{Constraint: "C:aa"})), ErrStatement)
}

// An attacker fills the binding limit by spelling one constraint in many ways. Dropping those bindings frees the capacity. The
// test uses the debug capacity because it is small; the capacity for constraints follows the same rule.
func TestDroppingBindingsFreesCapacity(t *testing.T) {
	var s registers
	swap := func(binding int) error {
		s.beginBatch()
		defer s.endBatch()
		e := newStep(StepDebugSwap, [32]byte{1, byte(binding >> 16), byte(binding >> 8), byte(binding)}, "db", 1, 1)
		_, err := s.applyStep(&e, false, 1)
		return err
	}
	taken := 0
	for swap(taken) == nil {
		taken++
	}
	const honest = 1 << 23
	if err := swap(honest); !errors.Is(err, ErrNoRoom) {
		t.Fatalf("after %d bindings: %v, want ErrNoRoom", taken, err)
	}
	for binding := range taken {
		if err := s.dropBinding([32]byte{1, byte(binding >> 16), byte(binding >> 8), byte(binding)}); err != nil {
			t.Fatal(err)
		}
	}
	if err := swap(honest); err != nil {
		t.Errorf("after dropping all %d bindings, %d registers are left, and a new build gets: %v, want no error", taken, s.live.count, err)
	}
}

// From LevelDisabling on, a dropped binding no longer counts against the limit on bindings. Below that level it must still count, because
// older nodes count it.
func TestDroppedBindingsStopCountingAtLevelDisabling(t *testing.T) {
	t.Parallel()
	for level, want := range map[uint64]error{LevelDisabling - 1: ErrNoRoom, LevelDisabling: nil} {
		g := genesisEntry(t)
		g.Level = level
		m := machineWith(t, g, collateralEntry(1), admitEntry())
		mustApplySteps(t, m, currentBasis(m), newStep(StepDebugSwap, bindingOfConstraint(t, "C:aa"), "db", 1, 1), newStep(StepSwap, bindingOfConstraint(t, "C:bb"), "db", 1, 1))
		for _, text := range []string{"C:aa", "C:aa", "C:bb"} {
			mustOperate(t, m, &api.RegistersDrop{Constraint: text})
		}
		for _, m := range []*Machine{restoreCopy(t, m), m} {
			// Both limits are reached, counting the two dropped bindings. Without those, one debug and one production binding fit.
			m.data.registers.constraintUse.bindings, m.data.registers.debugUse.bindings = MaxRegisterBindings/2, MaxRegisterBindings/2/debugShareDivisor
			got := mustApplySteps(t, m, currentBasis(m), newStep(StepDebugSwap, [32]byte{1}, "db", 1, 1), newStep(StepDebugSwap, [32]byte{2}, "db", 1, 1),
				newStep(StepSwap, [32]byte{3}, "db", 1, 1), newStep(StepSwap, [32]byte{4}, "db", 1, 1))
			for i, want := range []error{want, ErrNoRoom, want, ErrNoRoom} {
				if !errors.Is(got[i].Err, want) {
					t.Errorf("level %d, step %d: %v, want %v", level, i, got[i].Err, want)
				}
			}
		}
	}
	s := registers{constraintUse: registerUsage{bindings: MaxRegisterBindings/2 + maxUncountedDropped}, droppedBindings: MaxRegisterBindings / 2}
	if s.hasRoomForBinding(false) {
		t.Error("dropped bindings use capacity that is reserved for policies")
	}
}
