package state

import (
	"bytes"
	"crypto/ed25519"
	"errors"
	"testing"

	"github.com/claviger/claviger/kds/api"
)

var joinKey, otherJoinKey = ed25519.NewKeyFromSeed(bytes.Repeat([]byte{0x10}, 32)), ed25519.NewKeyFromSeed(bytes.Repeat([]byte{0x11}, 32))

func allowMoves(key ed25519.PrivateKey, moves uint64) *api.MovesAllowance {
	return &api.MovesAllowance{Key: api.ID(key.Public().(ed25519.PublicKey)), Allow: moves}
}

// machineWithJoinKey has slots a, b and c on platforms 9, 2 and 3, no open slot, and a join key.
func machineWithJoinKey(t testing.TB, moves uint64) *Machine {
	m := machineWith(t, genesisOf(t, func(m *api.Manifest) { m.OpenSlots = 2 }), collateralEntry(1), admitEntry(), joinEntry("b", 2, 2), joinEntry("c", 3, 3))
	mustOperate(t, m, allowMoves(joinKey, moves))
	return m
}

// moveEntry returns the entry that reschedules a slot to another platform, signed with a join key.
func moveEntry(t testing.TB, m *Machine, key ed25519.PrivateKey, slot string, server, platform byte) *Move {
	t.Helper()
	v := m.View()
	e := &Move{Admit: *joinEntry(slot, server, platform), After: v.Moves.Count}
	e.Admit.Epoch = v.Epoch
	for _, old := range v.Members {
		if old.Slot == slot {
			e.Admit.Incarnation = old.Incarnation + 1
		}
	}
	var err error
	if e.Signature, err = (api.MoveClaim{ClusterID: v.ClusterID, Epoch: v.Epoch, Slot: slot, ServerID: e.Admit.ServerID}).Sign(key); err != nil {
		t.Fatal(err)
	}
	return e
}

// Rescheduling a slot to another machine uses one of the join key's moves, and is recorded. A restart on the same machine uses none.
func TestMovesAreCountedAndRecorded(t *testing.T) {
	t.Parallel()
	m := machineWithJoinKey(t, 2)
	got := mustApply(t, m, moveEntry(t, m, joinKey, "b", 20, 20)).(Moved)
	if want := (api.MoveRecord{Slot: "b", Incarnation: 2, From: api.ID{2}, To: api.ID{20}}); got.Record != want || got.Left != 1 || got.Member.PlatformID != want.To {
		t.Errorf("the first move: %+v, want the record %+v and one move left", got, want)
	}
	if _, free := mustApply(t, m, moveEntry(t, m, joinKey, "b", 21, 20)).(Admitted); !free || m.View().Moves.Left != 1 {
		t.Errorf("a restart on the same machine has cost a move: %+v", m.View().Moves)
	}
	back := &moveEntry(t, m, joinKey, "b", 22, 2).Admit
	expectRejected(t, "the old machine without the key", m, back, ErrTicket)

	m = restoreCopy(t, m)
	mustApply(t, m, moveEntry(t, m, joinKey, "c", 30, 30))
	expectRejected(t, "a key that is used up", m, moveEntry(t, m, joinKey, "a", 40, 40), ErrMove)
	if v := restoreCopy(t, m).View().Moves; v.Left != 0 || v.Count != 2 || len(v.Recent) != 2 || v.Recent[1].Slot != "c" {
		t.Errorf("at the end: %+v, want 2 recorded moves, the last of slot c, and none left", v)
	}
}

func TestRecordOfMovesIsBounded(t *testing.T) {
	t.Parallel()
	m := machineWithJoinKey(t, api.MaxMoves)
	for i := range byte(api.MaxMoves + 1) {
		if i == api.MaxMoves {
			mustOperate(t, m, allowMoves(joinKey, 1))
		}
		mustApply(t, m, moveEntry(t, m, joinKey, "b", 100+i, 100+i))
	}
	if v := restoreCopy(t, m).View().Moves; v.Count != api.MaxMoves+1 || len(v.Recent) != api.MaxMoves || v.Recent[0].Incarnation != 3 {
		t.Errorf("%d moves, %d on record, want %d moves, all but the oldest on record", v.Count, len(v.Recent), api.MaxMoves+1)
	}
}

// A move is rejected if its signature is by another key or for another boot, slot or cluster, if it breaks a rule of admission, or if the
// state has changed since the leader's decision. Rejected moves do not count against the join key.
func TestMovesThatAreRefused(t *testing.T) {
	t.Parallel()
	m := machineWithJoinKey(t, 9)
	changed := func(change func(*Move)) *Move {
		e := moveEntry(t, m, joinKey, "b", 20, 20)
		change(e)
		return e
	}
	expectRejected(t, "another key", m, moveEntry(t, m, otherJoinKey, "b", 20, 20), ErrMove)
	expectRejected(t, "a signature for another boot", m, changed(func(e *Move) { e.Admit.ServerID = [32]byte{21} }), ErrMove)
	expectRejected(t, "a signature for another slot", m, changed(func(e *Move) { e.Admit.Slot = "c" }), ErrMove)
	expectRejected(t, "a signature for another cluster", m, moveEntry(t, machineWith(t, genesisEntry(t), collateralEntry(1), admitEntry(), joinEntry("b", 2, 2)), joinKey, "b", 20, 20), ErrMove)
	expectRejected(t, "a decision by an older node policy", m, changed(func(e *Move) { e.Admit.NodePolicy = 7 }), ErrNodePolicy)
	expectRejected(t, "an older build", m, changed(func(e *Move) { e.Admit.Level = LevelMoves - 1 }), ErrLevel)
	expectRejected(t, "a new slot", m, moveEntry(t, m, joinKey, "d", 20, 20), ErrMove)
	expectRejected(t, "the machine of another slot", m, moveEntry(t, m, joinKey, "b", 20, 3), ErrOneSlot)

	// The leader decides on three moves from the same state. Only the first to be committed takes effect.
	first, sameSlot, otherSlot := moveEntry(t, m, joinKey, "b", 20, 20), moveEntry(t, m, joinKey, "b", 21, 21), moveEntry(t, m, joinKey, "c", 30, 30)
	mustApply(t, m, first)
	expectRejected(t, "a second claimant of the slot", m, sameSlot, ErrMove)
	expectRejected(t, "another slot at the same time", m, otherSlot, ErrMove)
	if _, free := mustApply(t, m, first).(Admitted); !free {
		t.Error("the same entry again has cost a move")
	}
	late := moveEntry(t, m, joinKey, "b", 21, 21)
	mustApply(t, m, &moveEntry(t, m, joinKey, "b", 22, 20).Admit)
	expectRejected(t, "the silent holder has restarted since", m, late, ErrIncarnation)
	expectRejected(t, "the signature of a boot that had the slot", m, moveEntry(t, m, joinKey, "b", 20, 23), ErrSuperseded)

	mustOperate(t, m, &api.RemoveSlot{Slot: "c"})
	expectRejected(t, "a slot that was removed", m, moveEntry(t, m, joinKey, "c", 30, 30), ErrMove)
	expectRejected(t, "a machine that was removed", m, moveEntry(t, m, joinKey, "b", 30, 3), ErrMove)
	if left := m.View().Moves.Left; left != 8 {
		t.Errorf("%d moves are left after one of 9, want 8", left)
	}
}

// A join key becomes invalid when it is withdrawn or replaced, or when the operators change. A move that was already decided is then rejected,
// and replaying the old statement does not restore the key.
func TestJoinKeyEnds(t *testing.T) {
	t.Parallel()
	operators := machineWithJoinKey(t, 1).View().Operators
	for name, body := range map[string]api.AdminBody{
		"a withdrawal": &api.MovesAllowance{}, "another key": allowMoves(otherJoinKey, 5), "a change of the operators": &api.OperatorsChange{Operators: operators},
	} {
		m := machineWith(t, genesisOf(t, func(m *api.Manifest) { m.OpenSlots = 1 }), collateralEntry(1), admitEntry(), joinEntry("b", 2, 2))
		allow := operatorSigned(adminStatement(t, m, allowMoves(joinKey, 5)))
		mustApply(t, m, allow)
		decided := moveEntry(t, m, joinKey, "b", 20, 20)
		mustOperate(t, m, body)
		m = restoreCopy(t, m)
		expectRejected(t, name+", and the old statement again", m, allow, ErrSequence)
		expectRejected(t, name, m, decided, ErrMove)
	}
	m := machineWithJoinKey(t, 1)
	expectRejected(t, "an operator's key as join key", m, operatorSigned(adminStatement(t, m, allowMoves(operatorKeys[0], 5))), ErrStatement)
	for _, bad := range []*api.MovesAllowance{allowMoves(joinKey, 0), allowMoves(joinKey, api.MaxMoves+1), {Allow: 1}} {
		if err := bad.Check(); !errors.Is(err, api.ErrAdmin) {
			t.Errorf("%+v: %v, want api.ErrAdmin", bad, err)
		}
	}
}

// While an older node is a member, this build refuses what that node refuses, and writes snapshots that it reads.
func TestMovesWaitForTheLevel(t *testing.T) {
	t.Parallel()
	g := genesisEntry(t)
	g.Level = LevelMoves - 1
	m := machineWith(t, g, collateralEntry(1), admitEntry())
	expectRejected(t, "a join key", m, operatorSigned(adminStatement(t, m, allowMoves(joinKey, 5))), ErrStatement)
	expectRejected(t, "a move", m, moveEntry(t, m, joinKey, "a", 20, 20), ErrLevel)
	expectRejected(t, "a rollout", m, rolloutTo(t, m, []string{"C:aa", "C:bb"}, []string{"C:bb"}), ErrLevel)
	if raw := snapshotBytes(t, m); !bytes.Contains(raw, []byte(listsLabel)) || buildAt(LevelMoves-1).Restore(bytes.NewReader(raw)) != nil {
		t.Error("the snapshot is not in the format of the previous level")
	}
	mustApply(t, m, &RaiseLevel{Epoch: 1, Level: LevelMoves})
	mustOperate(t, m, allowMoves(joinKey, 5))
	mustApply(t, m, moveEntry(t, m, joinKey, "a", 20, 20))
}

func TestSnapshotsWithImpossibleMoves(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(*data){
		"moves without a key": func(d *data) { d.machineMoves.Key = api.ID{} },
		"too many moves":      func(d *data) { d.machineMoves.Left = api.MaxMoves + 1 },
		"an operator's key":   func(d *data) { d.machineMoves.Key = api.ID(d.operators.Keys[0]) },
		"a move off record":   func(d *data) { d.machineMoves.Count++ },
		"a record of no slot": func(d *data) { d.machineMoves.Recent[0].Slot = "\n" },
		"an unsigned rollout": func(d *data) { d.rollout.mandate = []byte{1} },
	} {
		m := machineWithJoinKey(t, 5)
		mustApply(t, m, moveEntry(t, m, joinKey, "b", 20, 20))
		change(&m.data)
		if err := New().Restore(bytes.NewReader(snapshotBytes(t, m))); !errors.Is(err, ErrSnapshot) {
			t.Errorf("%s: %v, want ErrSnapshot", name, err)
		}
	}
}

// recoverUntilAdmission recovers source into a new machine, which still waits for its first admission.
func recoverUntilAdmission(t testing.TB, source *Machine) (*Machine, *recoveryPlan) {
	t.Helper()
	m, p := New(), planRecovery(t, source)
	if err, bad := p.applyAll(m, MaxPart).(error); bad {
		t.Fatalf("apply the recovery: %v, want it accepted", err)
	}
	mustApply(t, m, rootsEntry(2, 1, 2))
	return m, p
}

func (p *recoveryPlan) termsEntry(change func(*api.RecoveryTerms)) *RecoverTerms {
	p.t.Helper()
	terms := &api.RecoveryTerms{Label: api.RecoveryTermsLabel, ClusterID: p.statement.ClusterID, Epoch: p.statement.Epoch, Enclave: p.statement.Enclave}
	change(terms)
	raw, err := api.MarshalCanonical(terms)
	if err != nil {
		p.t.Fatal(err)
	}
	return &RecoverTerms{Terms: raw, Approvals: api.Approve(raw, p.keys...)}
}

// admitRecoveringBoot admits the enclave that planRecovery names (0xee) to slot a, on that slot's platform (9).
func admitRecoveringBoot(t testing.TB, m *Machine) {
	mustApply(t, m, &moveEntry(t, m, joinKey, "a", 0xee, 9).Admit)
}

// A recovery invalidates the join key. Otherwise the host could show a history from before the key was withdrawn or used up,
// without the operators noticing a loss.
func TestRecoveryEndsTheJoinKey(t *testing.T) {
	t.Parallel()
	source := machineWithJoinKey(t, 5)
	mustApply(t, source, moveEntry(t, source, joinKey, "c", 30, 30))
	m, _ := recoverUntilAdmission(t, source)
	admitRecoveringBoot(t, m)
	expectRejected(t, "the key of the old epoch", m, moveEntry(t, m, joinKey, "b", 20, 20), ErrMove)
	if v := restoreCopy(t, m).View().Moves; !v.Key.IsZero() || v.Left != 0 || v.Count != 1 {
		t.Errorf("after the recovery: %+v, want no join key, no moves left and one move counted", v)
	}
}

// Recovery terms set the new epoch's join key, and assign slots to machines. They must be signed for this recovery, and cannot be replayed
// later. TryTerms predicts the result without changing the state.
func TestRecoveryTerms(t *testing.T) {
	t.Parallel()
	source := machineWithJoinKey(t, 5)
	m, p := recoverUntilAdmission(t, source)
	machines := func(list ...api.SlotMachine) *RecoverTerms {
		return p.termsEntry(func(t *api.RecoveryTerms) { t.Moves, t.Machines = *allowMoves(joinKey, 1), list })
	}
	unauthorized := machines()
	unauthorized.Approvals = api.Approve(unauthorized.Terms, joinKey)
	for name, c := range map[string]struct {
		terms *RecoverTerms
		want  error
	}{
		"of an unknown signer": {unauthorized, ErrRecovery},
		"of another cluster":   {p.termsEntry(func(t *api.RecoveryTerms) { t.ClusterID[0]++ }), ErrRecovery},
		"of another epoch":     {p.termsEntry(func(t *api.RecoveryTerms) { t.Epoch++ }), ErrRecovery},
		"of another enclave":   {p.termsEntry(func(t *api.RecoveryTerms) { t.Enclave[0]++ }), ErrRecovery},
		"an operator's key":    {p.termsEntry(func(t *api.RecoveryTerms) { t.Moves = *allowMoves(operatorKeys[0], 1) }), ErrStatement},
		"a slot twice":         {machines(api.SlotMachine{Slot: "b", PlatformID: api.ID{20}}, api.SlotMachine{Slot: "b", PlatformID: api.ID{21}}), ErrRecovery},
		"a new slot":           {machines(api.SlotMachine{Slot: "d", PlatformID: api.ID{20}}), ErrSlot},
		"two slots, a machine": {machines(api.SlotMachine{Slot: "b", PlatformID: api.ID{3}}), ErrOneSlot},
	} {
		expectRejected(t, name, m, c.terms, c.want)
		if _, err := source.TryTerms(&p.statement, c.terms); !errors.Is(err, c.want) {
			t.Errorf("%s, tried before: %v, want %v", name, err, c.want)
		}
	}
	good := machines(api.SlotMachine{Slot: "b", PlatformID: api.ID{3}}, api.SlotMachine{Slot: "c", PlatformID: api.ID{2}})
	if _, err := source.TryTerms(&p.statement, good); err != nil || source.View().Members[1].PlatformID != [32]byte{2} {
		t.Errorf("trying terms failed or changed the source: %v", err)
	}
	mustApply(t, m, good)
	m = restoreCopy(t, m)
	admitRecoveringBoot(t, m)
	mustApply(t, m, &moveEntry(t, m, joinKey, "b", 20, 3).Admit) // the two slots have swapped their machines
	old := moveEntry(t, m, joinKey, "c", 30, 30)
	old.Signature = moveEntry(t, source, joinKey, "c", 30, 30).Signature
	expectRejected(t, "a signature of the old epoch", m, old, ErrMove)
	mustApply(t, m, moveEntry(t, m, joinKey, "c", 30, 30))
	expectRejected(t, "the terms again, to refill the key", m, good, ErrRecovery)
}

// An operator's key must not be the join key, and the zero key stands for "no join key". If the operators list the zero key, snapshots must
// still restore, and withdrawing the join key must still work.
func TestZeroOperatorKeyIsNoJoinKey(t *testing.T) {
	t.Parallel()
	m := machineWithJoinKey(t, 1)
	operators := m.View().Operators
	operators.Keys = append([][]byte{make([]byte, 32)}, operators.Keys...)
	mustOperate(t, m, &api.OperatorsChange{Operators: operators})
	m = restoreCopy(t, m)
	mustOperate(t, m, &api.MovesAllowance{})
}
