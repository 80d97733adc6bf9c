package state

import (
	"errors"
	"slices"
	"testing"

	"github.com/claviger/claviger/kds/api"
)

// expectPlatforms checks the platform of each slot, in a copy that has gone through a snapshot.
func expectPlatforms(t *testing.T, m *Machine, want ...byte) {
	t.Helper()
	var got []byte
	for _, member := range restoreCopy(t, m).View().Members {
		got = append(got, member.PlatformID[0])
	}
	if !slices.Equal(got, want) {
		t.Errorf("the slots have the platforms %v, want %v", got, want)
	}
}

// recoveredWithJoinKey has slots a, b and c on platforms 9, 2 and 3. Only a has been joined since the recovery.
func recoveredWithJoinKey(t *testing.T) *Machine {
	m, _ := recoverUntilAdmission(t, machineWithJoinKey(t, 5))
	admitRecoveringBoot(t, m)
	mustOperate(t, m, allowMoves(joinKey, 5))
	return m
}

// After a recovery, each of three nodes starts on the machine of the next. The last one needs no move.
func TestSlotsSwapPlatformsAfterARecovery(t *testing.T) {
	t.Parallel()
	m, p := recoverUntilAdmission(t, machineWithJoinKey(t, 5))
	mustApply(t, m, p.termsEntry(func(terms *api.RecoveryTerms) { terms.Moves = *allowMoves(joinKey, 1) }))
	mustApply(t, m, &moveEntry(t, m, joinKey, "a", 0xee, 2).Admit)
	expectPlatforms(t, m, 2, 9, 3)
	mustApply(t, m, moveEntry(t, m, joinKey, "b", 20, 3))
	expectPlatforms(t, m, 2, 3, 9)
	mustApply(t, m, &moveEntry(t, m, joinKey, "c", 30, 9).Admit)
	expectPlatforms(t, m, 2, 3, 9)
}

func TestTicketSwapsPlatforms(t *testing.T) {
	t.Parallel()
	m := recoveredWithJoinKey(t)
	mustOperate(t, m, &api.Ticket{Slot: "b", ServerID: api.ID{20}, PlatformID: api.ID{3}})
	if err := m.Entitled("b", [32]byte{20}, [32]byte{3}); err != nil {
		t.Errorf("a boot with a ticket: %v, want it entitled", err)
	}
	mustApply(t, m, &moveEntry(t, m, joinKey, "b", 20, 3).Admit)
	expectPlatforms(t, m, 9, 3, 2)

	mustOperate(t, m, &api.RemoveSlot{Slot: "c"}) // must not mark b's platform as removed
	expectPlatforms(t, m, 9, 3)
}

// A swap needs the same permission as any other change of the machine, and never lets a machine count twice.
func TestSwapsThatAreRefused(t *testing.T) {
	t.Parallel()
	m := recoveredWithJoinKey(t)
	expectRejected(t, "without a ticket or the join key", m, &moveEntry(t, m, joinKey, "b", 20, 3).Admit, ErrTicket)
	expectRejected(t, "onto the machine of a member", m, moveEntry(t, m, joinKey, "b", 20, 9), ErrOneSlot)
	expectRejected(t, "of a slot whose member may still vote", m, moveEntry(t, m, joinKey, "a", 10, 3), ErrOneSlot)
	newSlot := &api.Ticket{Slot: "d", ServerID: api.ID{40}, PlatformID: api.ID{3}}
	expectRejected(t, "of a new slot", m, operatorSigned(adminStatement(t, m, newSlot)), ErrOneSlot)
	if err := m.Entitled("b", [32]byte{20}, [32]byte{9}); !errors.Is(err, ErrOneSlot) {
		t.Errorf("a boot on the machine of a member: %v, want ErrOneSlot", err)
	}

	mustOperate(t, m, &api.Ticket{Slot: "b", ServerID: api.ID{20}, PlatformID: api.ID{3}})
	mustApply(t, m, &moveEntry(t, m, joinKey, "c", 30, 3).Admit)
	expectRejected(t, "with a ticket from before the other slot was joined", m, &moveEntry(t, m, joinKey, "b", 20, 3).Admit, ErrOneSlot)
}

func TestNoSwapBelowItsLevel(t *testing.T) {
	t.Parallel()
	genesis := genesisOf(t, func(m *api.Manifest) { m.OpenSlots = 2 })
	genesis.Level = LevelSwaps - 1
	p := planRecovery(t, machineWith(t, genesis, collateralEntry(1), admitEntry(), joinEntry("b", 2, 2), joinEntry("c", 3, 3)))
	p.level = LevelSwaps - 1
	m := New()
	p.applyAll(m, MaxPart)
	mustApply(t, m, rootsEntry(2, 1, 2))
	expectRejected(t, "the recovering boot", m, &moveEntry(t, m, joinKey, "a", 0xee, 2).Admit, ErrOneSlot)
	admitRecoveringBoot(t, m)
	mustOperate(t, m, allowMoves(joinKey, 5))
	expectRejected(t, "a move", m, moveEntry(t, m, joinKey, "b", 20, 3), ErrOneSlot)
	ticket := &api.Ticket{Slot: "b", ServerID: api.ID{20}, PlatformID: api.ID{3}}
	expectRejected(t, "a ticket", m, operatorSigned(adminStatement(t, m, ticket)), ErrOneSlot)

	mustApply(t, m, &RaiseLevel{Epoch: 2, Level: LevelSwaps})
	mustApply(t, m, moveEntry(t, m, joinKey, "b", 20, 3))
}
