package state

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/internal/handover"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/derive"
	"github.com/claviger/claviger/kds/govern"
)

// counterEntry returns a statement about a key counter, signed by enough approvers. generation names a rotation's root, or is 0 for the
// default.
func counterEntry(t *testing.T, m *Machine, kind govern.Kind, counter, generation uint64) *Govern {
	return approvedBy(t, nextPolicyStatement(t, m, kind, func(s *govern.Statement) {
		s.Counter, s.Generation, s.LoseDataUnsafe = counter, generation, kind == govern.RetireKeys
	}), alice, bob)
}

func mustRotateKeys(t *testing.T, m *Machine) {
	mustApply(t, m, counterEntry(t, m, govern.RotateKeys, ordersPolicy(t, m).Counter+1, 0))
}

// fromItsSnapshot returns the machine that a snapshot of m gives.
func fromItsSnapshot(t *testing.T, m *Machine) *Machine {
	t.Helper()
	again := restoreCopy(t, m)
	if !bytes.Equal(snapshotBytes(t, again), snapshotBytes(t, m)) || again.data.holds.policyBytes != m.data.holds.policyBytes || again.data.policies.usedBytes != m.data.policies.usedBytes {
		t.Fatal("the restored state differs from the original")
	}
	return again
}

// Approvers can disable key versions that are neither retired nor the newest, and enable them again. The steps begin with four versions, of
// which the first is retired.
func TestDisableAndEnable(t *testing.T) {
	t.Parallel()
	m := machineWithPolicy(t)
	for range 3 {
		mustRotateKeys(t, m)
	}
	mustDisableAndRetire(t, m, 1)
	for _, step := range []struct {
		kind              govern.Kind
		counter, disabled uint64 // the statement's counter, and the highest disabled counter afterwards (0 for none)
		refusal           string // part of the expected error, or empty for success
	}{
		{govern.EnableKeys, 0, 0, "no version of acme/orders is disabled"},
		{govern.DisableKeys, 1, 0, "retired already"},
		{govern.DisableKeys, 4, 0, "is the newest"},
		{govern.DisableKeys, 5, 0, "does not exist"},
		{govern.DisableKeys, 3, 3, ""},
		{govern.DisableKeys, 2, 3, "disabled already"},
		{govern.RetireKeys, 2, 3, ""},
		{govern.EnableKeys, 0, 0, ""},
		{govern.EnableKeys, 0, 0, "no version of acme/orders is disabled"},
		{govern.DisableKeys, 3, 3, ""},
		{govern.RetireKeys, 3, 0, ""},
	} {
		err, _ := applyNext(t, m, counterEntry(t, m, step.kind, step.counter, 0)).(error)
		m = fromItsSnapshot(t, m)
		if (err == nil) != (step.refusal == "") {
			t.Fatalf("%+v: got error %v, want one only if the step names a refusal", step, err)
		}
		if err != nil && !strings.Contains(err.Error(), step.refusal) {
			t.Fatalf("%+v: refused with %v, want %q", step, err, step.refusal)
		}
		if got := ordersPolicy(t, m).Disabled(); got != step.disabled {
			t.Fatalf("%+v: disabled counter = %d, want %d", step, got, step.disabled)
		}
	}
}

// The state records a refused request for a disabled key, and a workload's offer to hand keys over. Both survive a snapshot and a recovery.
func TestRefusalsAndOffersOutliveSnapshotAndRecovery(t *testing.T) {
	t.Parallel()
	m := machineWithPolicy(t)
	mustRotateKeys(t, m)
	mustApply(t, m, counterEntry(t, m, govern.DisableKeys, 1, 0))
	p, b := ordersPolicy(t, m), currentBasis(m)
	b.Policy, b.Last = p.ID, p.Last
	who := Requester{Time: 1000, TEE: "sgx", Measurement: make([]byte, 32), Platform: [32]byte{7}}
	refusal := &NoteRequest{Basis: b, Name: "db", Generation: 1, Counter: 1, By: who}
	mustApply(t, m, refusal)
	mustApply(t, m, &OfferKeys{Basis: b, Name: "old", Hold: Hold{Generation: 1, Counter: 2, Wrapped: []byte("keys")}, Hashes: "hash ", By: who})
	for seconds, news := range map[int64]bool{refusalIntervalSeconds - 1: false, refusalIntervalSeconds: true} {
		refusal.By.Time = who.Time + seconds
		if m.IsNews(refusal) != news {
			t.Errorf("IsNews is wrong for the same refusal after %d s, want %t", seconds, news)
		}
	}
	m = recoverMachine(t, fromItsSnapshot(t, m), "")
	needs := m.Needs(ordersPolicy(t, m))
	if len(needs) != 2 {
		t.Fatalf("%d needs after a recovery, want the refusal and the offer", len(needs))
	}
	if needs[0].Holder.Kind != api.HolderAsked {
		t.Errorf("holder kind of the refusal = %v, want %v", needs[0].Holder.Kind, api.HolderAsked)
	}
	if needs[0].By.Platform != who.Platform {
		t.Errorf("platform of the refusal = %x, want %x", needs[0].By.Platform, who.Platform)
	}
	if needs[1].Offer.IsZero() {
		t.Error("the recovery lost the offer")
	}
	if ordersPolicy(t, m).Disabled() != 1 {
		t.Errorf("disabled counter after a recovery = %d, want 1", ordersPolicy(t, m).Disabled())
	}
}

// Each key counter belongs to one root generation. After a loss, a rotation keeps the previous root, because it may repeat a
// lost rotation. The approvers can name another root.
func TestRootsOfCounters(t *testing.T) {
	t.Parallel()
	m := machineWithPolicy(t)
	// want checks the root generation of each key counter, beginning with counter 1.
	want := func(when string, roots ...uint64) {
		t.Helper()
		var got []uint64
		m = fromItsSnapshot(t, m)
		for counter := range ordersPolicy(t, m).Counter {
			got = append(got, ordersPolicy(t, m).RootOf(counter+1))
		}
		if !slices.Equal(got, roots) {
			t.Fatalf("%s: the counters have the roots %v, want %v", when, got, roots)
		}
	}
	m = recoverMachine(t, m, "")
	mustRotateKeys(t, m)
	want("after a recovery", 1, 2)

	m = recoverMachine(t, recoverMachine(t, m, api.AcceptEntriesSentence), "") // the approvers have not looked at the loss yet
	mustRotateKeys(t, m)
	want("a rotation that may repeat a lost one", 1, 2, 2)
	mustRotateKeys(t, m)
	mustApply(t, m, counterEntry(t, m, govern.RotateKeys, 3, 3))
	want("the lost rotation had another root", 1, 2, 3, 2)
	mustApply(t, m, counterEntry(t, m, govern.RotateKeys, 3, 2))
	want("that was a mistake", 1, 2, 2, 2)
	expectRejected(t, "a repeated rotation without a root", m, counterEntry(t, m, govern.RotateKeys, 3, 0), ErrCounter)
	expectRejected(t, "a root to come", m, counterEntry(t, m, govern.RotateKeys, 5, 9), ErrGeneration)

	mustList(t, m, alice, bob)
	mustApply(t, m, counterEntry(t, m, govern.RotateKeys, 5, 4))
	m = recoverMachine(t, m, "")
	mustRotateKeys(t, m)
	want("after the confirmation", 1, 2, 2, 2, 4, 5)

	mustDisableAndRetire(t, m, 2)
	expectRejected(t, "another root for a retired counter", m, counterEntry(t, m, govern.RotateKeys, 2, 3), ErrCounter)
}

func wrappedKeys(purposes ...string) []byte {
	k := handover.Keys{Current: 1, Generations: 1}
	for _, p := range purposes {
		k.Purposes = append(k.Purposes, handover.Purpose{Name: p, Sealed: make([]byte, 60)})
	}
	raw, _ := k.Marshal()
	return raw
}

func confirmPolicyRegisters(t *testing.T, m *Machine) {
	mustApply(t, m, approvedBy(t, nextPolicyStatement(t, m, govern.ConfirmRegisters, func(*govern.Statement) {}), alice, bob))
}

// All archives are last night's copies, so a recovery loses a rotation without detecting any loss. The approvers rotate again, and must then
// be able to give that counter its original root.
func TestRotationThatIsLostWithoutNoticeCanBeRepaired(t *testing.T) {
	m := machineWithPolicy(t)
	lastNight := restoreCopy(t, m)
	mustRotateKeys(t, m)
	had := ordersPolicy(t, m).RootOf(2)
	m = recoverMachine(t, lastNight, "")
	mustRotateKeys(t, m)
	mustApply(t, m, counterEntry(t, m, govern.RotateKeys, 2, had))
	if p := ordersPolicy(t, m); p.RootOf(2) != had || p.Counter != 2 {
		t.Errorf("counter 2 had root %d, and has %d after the repair", had, p.RootOf(2))
	}
}

// After lost entries, the recovery guide tells approvers to sign lost handovers again, and to confirm last (recovery.md, "Repair after lost
// entries"). A workload must therefore be able to offer its keys while the policy is still unconfirmed.
func TestLostOfferCanBeMadeAgainBeforeTheConfirmation(t *testing.T) {
	m := recoverMachine(t, machineWithPolicy(t), api.AcceptEntriesSentence)
	got := applyProgramHold(t, m, "db", &Hold{Generation: 2, Counter: 1, Wrapped: wrappedKeys("raw/32")}, &Hold{}) // as Name.HandOver
	if got.Err != ErrHoldUnsigned {                                                                                // which the service turns into an offer
		t.Errorf("the lost offer cannot be made again: %v", got.Err)
	}
}

// After a loss, the approvers rotate to the new root explicitly. The next ordinary rotation must not return to the older root.
func TestRotationStaysOnARootThatApproversChose(t *testing.T) {
	m := recoverMachine(t, machineWithPolicy(t), api.AcceptEntriesSentence)
	mustList(t, m, alice, bob)
	mustApply(t, m, counterEntry(t, m, govern.RotateKeys, 2, 2))
	mustRotateKeys(t, m)
	if p := ordersPolicy(t, m); p.RootOf(3) < p.RootOf(2) {
		t.Errorf("counter 2 has root %d, and counter 3 has root %d, want no older root", p.RootOf(2), p.RootOf(3))
	}
}

// Applies random statements, holds and recoveries, and checks after each that the state can be restored from its snapshot.
func TestEveryStateOfHoldsRestores(t *testing.T) {
	testtier.Long(t)
	carried := map[string]int{}
	for seed := range uint64(6) {
		r := rand.New(rand.NewPCG(seed, 1))
		m := machineWithPolicy(t)
		for range 120 {
			p, b, v := ordersPolicy(t, m), currentBasis(m), m.View()
			b.Policy, b.Last = p.ID, p.Last
			binding, _ := derive.Registers(derive.Simulated, derive.Policy(p.ID))
			name := []string{"a", "b", strings.Repeat("n", api.MaxName)}[r.IntN(3)]
			counter, generation := 1+r.Uint64N(p.Counter), 1+r.Uint64N(v.Generation)
			who := Requester{Time: 1000 + r.Int64N(500), TEE: "sgx", Measurement: make([]byte, 32), Platform: [32]byte{byte(r.IntN(2))}}
			needs := m.Needs(p)
			var some []string
			for _, n := range needs {
				if r.IntN(4) > 0 && len(some) < 8 {
					some = append(some, n.Holder.String())
				}
			}
			sign := func(kind govern.Kind, fill func(*govern.Statement)) Entry {
				return approvedBy(t, nextPolicyStatement(t, m, kind, fill), alice, bob)
			}
			var e Entry
			what := r.IntN(16)
			switch what {
			case 0:
				e = counterEntry(t, m, govern.RotateKeys, p.Counter+1, r.Uint64N(v.Generation+1))
			case 1:
				e = counterEntry(t, m, govern.RotateKeys, counter, generation)
			case 2:
				e = counterEntry(t, m, govern.DisableKeys, counter, 0)
			case 3:
				e = counterEntry(t, m, govern.EnableKeys, 0, 0)
			case 4:
				e = sign(govern.RetireKeys, func(s *govern.Statement) {
					s.Counter, s.Gone, s.LoseDataUnsafe = min(counter, p.Disabled()), strings.Join(some, " "), r.IntN(3) > 0
					s.Counter = max(s.Counter, p.Retired+1)
				})
			case 5:
				e = sign(govern.MoveHolders, func(s *govern.Statement) {
					s.Counter, s.Generation, s.Holders = counter, generation, []string{"program:", "named:"}[r.IntN(2)]+name
				})
			case 6:
				e = &OfferKeys{Basis: b, Name: name, Hold: Hold{Generation: generation, Counter: counter, Wrapped: wrappedKeys("raw/32")}, Hashes: strings.Repeat("h", r.IntN(2)*api.MaxHashes), By: who}
			case 7:
				for _, n := range needs {
					if !n.Offer.IsZero() {
						e = sign(govern.SettleHandover, func(s *govern.Statement) {
							s.Handover = &govern.Handover{TEE: "sgx", Code: fmt.Sprintf("%x", who.Measurement), Reject: r.IntN(4) == 0, Keys: []govern.OfferedKey{{Name: n.Holder.Name, Offer: n.Offer, Replaces: n.Replaces}}}
						})
					}
				}
			case 8:
				if v.Epoch < 5 {
					m = recoverMachine(t, m, []string{"", api.AcceptEntriesSentence}[r.IntN(2)])
				}
			case 9:
				e = sign(govern.ConfirmRegisters, func(*govern.Statement) {})
			case 10, 11, 12:
				e = &NoteRequest{Basis: b, Name: name, Generation: generation, Counter: counter, Unheld: r.IntN(2) == 0, By: who}
			default:
				h := &PutHold{Basis: b, Binding: binding, Kind: []string{"program", "program", "named", "store"}[r.IntN(4)], Name: name, TEE: "sgx", Measurement: who.Measurement,
					Set: &Hold{Generation: generation, Counter: counter, Kept: r.IntN(2) == 0}}
				if r.IntN(8) == 0 {
					h.Set = &Hold{}
				} else if h.Kind == "program" && r.IntN(3) == 0 {
					h.Set.Wrapped = wrappedKeys("raw/32")
				}
				if row := m.data.holds.findRow(p.ID, h.Kind, name); row != nil && r.IntN(2) == 0 {
					h.If = new(row.Hold)
				}
				e = h
			}
			if e != nil {
				if _, refused := m.Apply(m.View().Applied+1, mustEncode(t, e)).(error); !refused {
					carried[fmt.Sprint(what)]++
				}
			}
			fromItsSnapshot(t, m)
		}
	}
	if len(carried) < 15 {
		t.Errorf("accepted entries by kind = %v, want all 15 kinds", carried)
	}
}

// After a loss, a name without a hold may have lost it, so it gets the oldest key version. It gets the newest only once the approvers have
// moved build:lost, the holder that stands for all workloads whose entries may be lost.
func TestNewNamesAfterALoss(t *testing.T) {
	t.Parallel()
	m := recoverMachine(t, machineWithPolicy(t), api.AcceptEntriesSentence)
	mustList(t, m, alice, bob)
	mustRotateKeys(t, m)
	lost := m.FirstCounter(ordersPolicy(t, m))
	mustApply(t, m, approvedBy(t, nextPolicyStatement(t, m, govern.MoveHolders, func(s *govern.Statement) { s.Holders, s.Counter = "build:lost", 2 }), alice, bob))
	if listed := m.FirstCounter(ordersPolicy(t, fromItsSnapshot(t, m))); lost != 1 || listed != 2 {
		t.Errorf("a name without a hold gets counter %d while its hold may be lost, and %d afterwards, want 1 and 2", lost, listed)
	}
}

// Approvers may change the key version of a function project only after a loss, or to undo such a change. Here they change it from 1 to 3 by
// mistake, in the statement that ends the loss by moving build:lost. They can still return it to 1, but make no other change.
func TestMoveOfAProjectKeyCanBeUndone(t *testing.T) {
	t.Parallel()
	const pin = "program:functions/project/p"
	m := recoverMachine(t, machineWithPolicy(t), api.AcceptEntriesSentence)
	moved := func(holders string, counter uint64) *Govern {
		return approvedBy(t, nextPolicyStatement(t, m, govern.MoveHolders, func(s *govern.Statement) { s.Holders, s.Counter = holders, counter }), alice, bob)
	}
	mustApply(t, m, moved(pin, 1))
	mustList(t, m, alice, bob)
	mustRotateKeys(t, m)
	mustRotateKeys(t, m)
	mustApply(t, m, moved("build:lost "+pin, 3))
	expectRejected(t, "a move to a third version", m, moved(pin, 2), ErrStatement)
	mustApply(t, m, moved(pin, 1))
	expectRejected(t, "a move without a loss", m, moved(pin, 3), ErrStatement)
}
