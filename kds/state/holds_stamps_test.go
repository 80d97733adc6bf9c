package state

import (
	"bytes"
	"errors"
	"testing"

	"github.com/claviger/claviger/kds/api"
)

// From LevelKeyRecords on, a write of a hold names the revision that it has read. A host that replays an old removal therefore cannot remove a
// hold that was created later.
func TestHoldWritesNameTheirRevision(t *testing.T) {
	t.Parallel()
	write := func(m *Machine, set Hold, read api.HoldRevision) *SwapHold {
		return &SwapHold{Revision: &[2]uint64{read.Epoch, read.Index}, KeyCheck: "check",
			PutHold: PutHold{Basis: currentBasis(m), Binding: bindingOfConstraint(t, "C:aa"), Kind: api.HolderProgram, Name: "db", Set: &set, TEE: "sgx", Measurement: make([]byte, 32)}}
	}
	low, first := genesisEntry(t), Hold{Generation: 1, Counter: 1}
	low.Level = LevelKeyRecords - 1
	m := machineWith(t, low, collateralEntry(1), admitEntry())
	expectRejected(t, "below its level", m, write(m, first, api.HoldRevision{}), ErrLevel)
	if h := mustApply(t, m, &write(m, first, api.HoldRevision{}).PutHold).(Holding); h.Stamp != (api.HoldStamp{}) {
		t.Errorf("a stamp below its level: %+v", h.Stamp)
	}
	if err := buildAt(LevelKeyRecords - 1).Restore(bytes.NewReader(snapshotBytes(t, m))); err != nil {
		t.Fatal(err)
	}
	mustApply(t, m, &RaiseLevel{Epoch: 1, Level: LevelKeyRecords})

	remove := write(m, Hold{}, api.HoldRevision{})
	mustApply(t, m, remove)
	created := mustApply(t, m, write(m, first, api.HoldRevision{})).(Holding)
	m = restoreCopy(t, m)
	if late := mustApply(t, m, remove).(Holding); !errors.Is(late.Err, ErrHoldConflict) || late.Stamp != created.Stamp || late.Stamp.KeyCheck != "check" {
		t.Errorf("a late copy of the removal, after a snapshot: %+v, want ErrHoldConflict and the stamp of the newer write", late)
	}
	if h, changes, err := m.TrySwapHold(write(m, first, api.HoldRevision{})); err != nil || h.Err != nil || changes {
		t.Errorf("a repetition of the last write: %+v, %t, %v, want success without a change", h, changes, err)
	}
	if h := mustApply(t, m, write(m, Hold{}, created.Stamp.Revision)).(Holding); h.Err != nil || h.Hold.Counter != 0 {
		t.Errorf("a removal with the current revision: %+v, want the hold removed", h)
	}
}
