package state

import (
	"bytes"
	"errors"
	"testing"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/derive"
	"github.com/claviger/claviger/kds/govern"
)

// applyProgramHold sets a program's hold under the policy acme/orders, or only reads it if set is nil. If condition is not nil, the current
// hold must equal it, so &Hold{} means "only if there is no hold yet".
func applyProgramHold(t *testing.T, m *Machine, name string, set, condition *Hold) Holding {
	t.Helper()
	p, b := ordersPolicy(t, m), currentBasis(m)
	b.Policy, b.Last = p.ID, p.Last
	id, err := derive.Registers(derive.Simulated, derive.Policy(p.ID))
	if err != nil {
		t.Fatal(err)
	}
	return mustApply(t, m, &PutHold{Basis: b, Binding: id, Kind: api.HolderProgram, Name: name, Set: set, If: condition, TEE: "sgx", Measurement: make([]byte, 32)}).(Holding)
}

// A hold survives a snapshot and a recovery without loss. Restore rejects a hold with an unknown policy or kind, or with a future counter or
// epoch.
func TestHoldsOutliveSnapshotAndRecovery(t *testing.T) {
	t.Parallel()
	m, want := machineWithPolicy(t), Hold{Generation: 1, Counter: 1, Kept: true}
	applyProgramHold(t, m, "db", &want, &Hold{})
	before := snapshotBytes(t, m)
	again := restoreCopy(t, m)
	if !bytes.Equal(snapshotBytes(t, again), before) || again.data.holds.policyBytes != m.data.holds.policyBytes {
		t.Error("the restored state differs from the original")
	}
	got := applyProgramHold(t, recoverMachine(t, again, ""), "db", &Hold{Generation: 2, Counter: 1}, &Hold{})
	if !got.Hold.equal(&want) || got.Unconfirmed || !errors.Is(got.Err, ErrHoldConflict) {
		t.Errorf("after a recovery: %+v, want ErrHoldConflict and the original, confirmed hold", got)
	}
	for name, spoil := range map[string]func(*holdRow){
		"a counter to come": func(r *holdRow) { r.Hold.Counter = 2 }, "no policy": func(r *holdRow) { r.Owner[0]++ },
		"an epoch to come": func(r *holdRow) { r.Epoch = 2 }, "no kind": func(r *holdRow) { r.Kind = "other" },
	} {
		bad := restoreCopy(t, m)
		row := holdRow{Owner: ordersPolicy(t, m).ID, Governed: true, Kind: api.HolderDisk, Name: "data", Hold: Hold{Generation: 1, Counter: 1}}
		spoil(&row)
		bad.data.holds.addRow(&row)
		if err := New().Restore(bytes.NewReader(snapshotBytes(t, bad))); !errors.Is(err, ErrSnapshot) {
			t.Errorf("%s: %v, want ErrSnapshot", name, err)
		}
	}
}

// Lost entries may have given a name its first key version, or changed that version. After such a recovery, holds therefore stay
// unconfirmed until their holder or the approvers name the version.
func TestHoldsAfterALoss(t *testing.T) {
	t.Parallel()
	m, newest := machineWithPolicy(t), &Hold{Generation: 2, Counter: 1}
	applyProgramHold(t, m, "known", &Hold{Generation: 1, Counter: 1}, &Hold{})
	m = restoreCopy(t, recoverMachine(t, m, api.AcceptEntriesSentence))
	if got := applyProgramHold(t, m, "known", newest, &Hold{}); !got.Unconfirmed {
		t.Errorf("a known name after the loss: %+v, want it unconfirmed", got)
	}
	if got := applyProgramHold(t, m, "lost", newest, &Hold{}); !errors.Is(got.Err, ErrHoldUnconfirmed) || got.Hold.Counter != 0 {
		t.Errorf("an unknown name after the loss: %+v, want ErrHoldUnconfirmed and no hold", got)
	}
	if got := applyProgramHold(t, m, "of-an-app", &Hold{Generation: 1, Counter: 1}, &Hold{}); got.Err != nil || !got.Unconfirmed {
		t.Errorf("the first version: %+v, want an unconfirmed hold", got)
	}
	if got := applyProgramHold(t, m, "known", &Hold{Generation: 1, Counter: 1}, nil); got.Err != nil || got.Unconfirmed {
		t.Errorf("the holder has named its version: %+v, want a confirmed hold", got)
	}
	mustApply(t, m, approvedBy(t, nextPolicyStatement(t, m, govern.RotateKeys, func(s *govern.Statement) { s.Counter = 2 }), alice, bob))
	mustApply(t, m, approvedBy(t, nextPolicyStatement(t, m, govern.MoveHolders, func(s *govern.Statement) { s.Holders, s.Counter = "program:forgotten", 2 }), alice, bob))
	if got := applyProgramHold(t, restoreCopy(t, m), "forgotten", nil, nil); got.Hold.Counter != 2 || got.Unconfirmed {
		t.Errorf("the approvers have named its version: %+v, want a confirmed hold of counter 2", got)
	}
	mustList(t, m, alice, bob)
	if got := applyProgramHold(t, m, "lost", newest, &Hold{}); got.Err != nil || got.Unconfirmed {
		t.Errorf("after the approvers have confirmed: %+v, want a confirmed hold", got)
	}
}
