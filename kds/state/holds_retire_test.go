package state

import (
	"errors"
	"strings"
	"testing"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

func retirementStatement(t *testing.T, m *Machine, counter uint64, gone string, loseData bool) []byte {
	return nextPolicyStatement(t, m, govern.RetireKeys, func(s *govern.Statement) {
		s.Counter, s.Gone, s.LoseDataUnsafe = counter, gone, loseData
	})
}

func mustDisableAndRetire(t *testing.T, m *Machine, counter uint64) {
	t.Helper()
	mustApply(t, m, counterEntry(t, m, govern.DisableKeys, counter, 0))
	mustApply(t, m, approvedBy(t, retirementStatement(t, m, counter, "", true), alice, bob))
}

func TestRetirementNeedsADisabledVersionAndAcceptedLoss(t *testing.T) {
	t.Parallel()
	m := machineWithPolicy(t)
	applyProgramHold(t, m, "db", &Hold{Generation: 1, Counter: 1}, &Hold{})
	mustRotateKeys(t, m)
	mustRotateKeys(t, m)
	expectRejected(t, "an enabled version", m, approvedBy(t, retirementStatement(t, m, 1, "", true), alice, bob), ErrCounter)
	mustApply(t, m, counterEntry(t, m, govern.DisableKeys, 1, 0))
	expectRejected(t, "a version above the disabled one", m, approvedBy(t, retirementStatement(t, m, 2, "", true), alice, bob), ErrCounter)
	expectRejected(t, "all holders are gone", m, approvedBy(t, retirementStatement(t, m, 1, "program:db", false), alice, bob), ErrLosesData)
	expectRejected(t, "a proposal", m, approvedBy(t, retirementStatement(t, m, 1, "", false), alice), ErrLosesData)

	mustApply(t, m, approvedBy(t, retirementStatement(t, m, 1, "", true), alice, bob))
	if retired := ordersPolicy(t, m).Retired; retired != 1 {
		t.Errorf("retired counter = %d, want 1, although a holder needs it", retired)
	}
}

// The entries of an earlier level keep their results. A proposal that waits while the level rises cannot be completed.
func TestRetirementOfAnEarlierLevel(t *testing.T) {
	t.Parallel()
	m := machineWithPolicyAt(t, LevelUnsafeRetirement-1)
	applyProgramHold(t, m, "db", &Hold{Generation: 1, Counter: 1}, &Hold{})
	mustRotateKeys(t, m)
	mustRotateKeys(t, m)
	expectRejected(t, "a held version", m, approvedBy(t, retirementStatement(t, m, 1, "", false), alice, bob), ErrNeeded)
	mustApply(t, m, approvedBy(t, retirementStatement(t, m, 1, "program:db", false), alice, bob))
	mustApply(t, m, counterEntry(t, m, govern.DisableKeys, 2, 0))
	waiting := retirementStatement(t, m, 2, "", false)
	mustApply(t, m, approvedBy(t, waiting, alice))

	m = fromItsSnapshot(t, m)
	m.data.members[0].Level = LevelUnsafeRetirement
	mustApply(t, m, &RaiseLevel{Epoch: 1, Level: LevelUnsafeRetirement})
	expectRejected(t, "the last signature", m, approvedBy(t, waiting, bob), ErrLosesData)
	if retired := ordersPolicy(t, m).Retired; retired != 1 {
		t.Errorf("retired counter = %d, want 1", retired)
	}
}

func TestRetirementOfAnEarlierLevelAfterALoss(t *testing.T) {
	t.Parallel()
	const level = LevelUnsafeRetirement - 1
	m := recoverAtLevel(t, machineWithPolicyAt(t, level), api.AcceptEntriesSentence, level)
	m.data.closing.Enabled = false
	mustRotateKeys(t, m)
	mustRotateKeys(t, m)
	expectRejected(t, "an unconfirmed policy", m, approvedBy(t, retirementStatement(t, m, 1, "build:lost", false), alice, bob), ErrNeeded)
	mustApply(t, m, approvedBy(t, nextPolicyStatement(t, m, govern.ConfirmRegisters, func(*govern.Statement) {}), alice, bob))
	err, _ := applyNext(t, m, approvedBy(t, retirementStatement(t, m, 1, "", false), alice, bob)).(error)
	if !errors.Is(err, ErrNeeded) || !strings.Contains(err.Error(), "build:lost") {
		t.Errorf("a retirement after a confirmed loss: %v, want ErrNeeded with build:lost", err)
	}
	mustApply(t, m, approvedBy(t, retirementStatement(t, m, 1, "build:lost", false), alice, bob))
	mustApply(t, m, approvedBy(t, retirementStatement(t, m, 2, "", false), alice, bob))
}
