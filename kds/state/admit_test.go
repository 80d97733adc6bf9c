package state

import (
	"bytes"
	"errors"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/kds/api"
)

// A superseded boot never gets its slot back, however many boots followed it, and also not after a snapshot.
func TestSupersededBootCannotReturn(t *testing.T) {
	t.Parallel()
	m := machineWith(t, genesisEntry(t), collateralEntry(1), admitEntry())
	apply := func(e *Admit) any { return m.Apply(m.View().Applied+1, mustEncode(t, e)) }
	for i := range 40 {
		e := admitEntry()
		e.Incarnation, e.ServerID = uint64(i)+2, [32]byte{2, byte(i)}
		if _, ok := apply(e).(Admitted); !ok {
			t.Fatalf("boot %d was not admitted", i)
		}
		back := admitEntry() // the very first boot
		back.Incarnation = e.Incarnation + 1
		if err, _ := apply(back).(error); !errors.Is(err, ErrSuperseded) {
			t.Fatalf("after %d newer boots: %v, want ErrSuperseded", i+1, err)
		}
		if got := m.View().Members[0]; got.ServerID != e.ServerID || got.Incarnation != e.Incarnation {
			t.Fatalf("the slot's holder changed: %+v", got)
		}
	}
	restored := New()
	if err := restored.Restore(bytes.NewReader(snapshotBytes(t, m))); err != nil {
		t.Fatal(err)
	}
	back := admitEntry()
	back.Incarnation = m.View().Members[0].Incarnation + 1
	if err, _ := restored.Apply(m.View().Applied+1, mustEncode(t, back)).(error); !errors.Is(err, ErrSuperseded) {
		t.Fatalf("after a snapshot: %v, want ErrSuperseded", err)
	}
}

// The list of a slot's former boots is bounded, and a snapshot with a full list can be restored.
func TestFormerBootsAreBounded(t *testing.T) {
	t.Parallel()
	m := machineWith(t, genesisEntry(t), collateralEntry(1), admitEntry())
	for i := range MaxFormer + 10 {
		e := admitEntry()
		e.Incarnation, e.ServerID = uint64(i)+2, [32]byte{2, byte(i), byte(i >> 8)}
		if _, ok := m.Apply(m.View().Applied+1, mustEncode(t, e)).(Admitted); !ok {
			t.Fatalf("boot %d was not admitted", i)
		}
	}
	if got := len(m.View().Members[0].Former); got != MaxFormer {
		t.Errorf("%d former boots are kept, want %v", got, MaxFormer)
	}
	if err := New().Restore(bytes.NewReader(snapshotBytes(t, m))); err != nil {
		t.Error(err)
	}
}

// After an interrupted admission, the same boot can be admitted again. That needs current collateral, and leaves the member
// unchanged.
func TestReadmittingTheCurrentBootChangesNothing(t *testing.T) {
	t.Parallel()
	m := machineWith(t, genesisEntry(t), collateralEntry(1), admitEntry(), collateralEntry(2))
	before := m.View().Members
	e := admitEntry()
	if err, _ := applyNext(t, m, e).(error); !errors.Is(err, ErrCollateral) {
		t.Fatalf("admission with outdated collateral: %v, want ErrCollateral", err)
	}
	e.CollateralVersion = 2
	got, ok := applyNext(t, m, e).(Admitted)
	if !ok || !reflect.DeepEqual(got.Member, before[0]) || !reflect.DeepEqual(m.View().Members, before) {
		t.Fatalf("repeated admission = %+v, want the members unchanged: %+v", got, before)
	}
}

// Parts of a set are signed one by one: a set is as old as its oldest part.
func TestASetIsAsOldAsItsOldestPart(t *testing.T) {
	t.Parallel()
	for name, m := range map[string]CollateralMeta{
		"list":        {TCBInfoIssue: 9, QEIdentityIssue: 9, PCKCRLIssue: 2, LatestIssue: 9},
		"TCB info":    {TCBInfoIssue: 2, QEIdentityIssue: 9, PCKCRLIssue: 9, LatestIssue: 9},
		"QE identity": {TCBInfoIssue: 9, QEIdentityIssue: 2, PCKCRLIssue: 9, LatestIssue: 9},
	} {
		if m.Oldest() != 2 {
			t.Errorf("Oldest with an old %s = %d, want 2", name, m.Oldest())
		}
	}
}

// Two machines claim one slot at the same time: one is admitted.
func TestTwoClaimantsOneAdmitted(t *testing.T) {
	t.Parallel()
	m := machineWith(t, genesisEntry(t), collateralEntry(1), admitEntry())
	claim := func(id byte) any {
		e := admitEntry()
		e.Incarnation, e.ServerID = 2, [32]byte{id}
		return m.Apply(m.View().Applied+1, mustEncode(t, e))
	}
	if got := claim(2); got.(Admitted).Member.ServerID != [32]byte{2} {
		t.Fatalf("first claim: %v, want its admission", got)
	}
	if err, _ := claim(3).(error); !errors.Is(err, ErrIncarnation) {
		t.Fatalf("second claim: %v, want ErrIncarnation", err)
	}
}

// From LevelRTMRs on, the state records the RTMRs of a TDX member. Below that level it records only the MRTD, which older builds
// can read.
func TestMeasurementOfATD(t *testing.T) {
	t.Parallel()
	whole := make([]byte, lenTD)
	for i := range whole {
		whole[i] = byte(i)
	}
	low := genesisEntry(t)
	low.Level = LevelRTMRs - 1
	tdKey := CollateralKey{TEE: "tdx", FMSPC: [6]byte{1}, CA: "platform"}
	collateral := collateralEntry(1)
	collateral.Key = tdKey
	td := func(slot string, id byte, level uint64) *Admit {
		e := admitEntry()
		e.Slot, e.ServerID, e.PlatformID = slot, [32]byte{id}, [32]byte{id}
		e.TEE, e.CollateralKey, e.Measurement = "tdx", tdKey, MeasurementAt(level, whole)
		return e
	}
	m := machineWith(t, low, collateral, td("a", 1, LevelRTMRs-1))
	expectRejected(t, "below its level", m, td("b", 2, LevelRTMRs), ErrLevel)
	before := buildAt(LevelRTMRs - 1)
	if err := before.Restore(bytes.NewReader(snapshotBytes(t, m))); err != nil {
		t.Fatal(err)
	}
	if err, _ := applyNext(t, before, td("b", 2, LevelRTMRs)).(error); !errors.Is(err, ErrHalted) || !errors.Is(err, ErrKind) {
		t.Errorf("admission with RTMRs in an older build: %v, want ErrHalted and ErrKind", err)
	}
	if got := applyNext(t, m, &RaiseLevel{Epoch: 1, Level: LevelRTMRs}); got != (Raised{LevelRTMRs}) {
		t.Fatalf("raise the level: %v, want %+v", got, Raised{LevelRTMRs})
	}
	if got, ok := applyNext(t, m, td("b", 2, LevelRTMRs)).(Admitted); !ok || !bytes.Equal(got.Member.Measurement, whole) {
		t.Errorf("at its level: %+v, want a member with the whole measurement", got)
	}
	if v := m.View(); !bytes.Equal(v.Members[0].Measurement, whole[:lenMRTD]) {
		t.Errorf("measurement of the earlier member = %x, want only the MRTD", v.Members[0].Measurement)
	}
	again := New()
	if err := again.Restore(bytes.NewReader(snapshotBytes(t, m))); err != nil || !reflect.DeepEqual(again.View(), m.View()) {
		t.Errorf("restore the snapshot: %v, want no error and the same view", err)
	}
	var form rootsSnapshot
	if err := api.UnmarshalCanonical(snapshotBytes(t, m), maxStateBelowPolicies, &form); err != nil {
		t.Fatal(err)
	}
	form.State.Level--
	forged, err := api.MarshalCanonical(form)
	if err != nil {
		t.Fatal(err)
	}
	if err := New().Restore(bytes.NewReader(forged)); !errors.Is(err, ErrSnapshot) || !strings.Contains(err.Error(), "slot b") {
		t.Errorf("a snapshot of a lower level with registers: %v, want ErrSnapshot with %q", err, "slot b")
	}
}

func TestMeasurementLengths(t *testing.T) {
	t.Parallel()
	for tee, fits := range map[string][]int{"sgx": {lenMRENCLAVE}, "tdx": {lenMRTD, lenTD}, "sev": nil} {
		for _, n := range []int{0, lenMRENCLAVE, lenMRTD, 2 * lenMRTD, lenTD - 1, lenTD, lenTD + 1} {
			e := admitEntry()
			e.TEE, e.CollateralKey.TEE, e.Measurement = tee, tee, make([]byte, n)
			if _, err := Encode(e); (err == nil) != slices.Contains(fits, n) {
				t.Errorf("%s with %d bytes: %v, want success only for the lengths %v", tee, n, err, fits)
			}
		}
	}
}
