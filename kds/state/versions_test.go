package state

import (
	"bytes"
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// counting is a statement about a counter, signed by all approvers.
func counting(t *testing.T, m *Machine, kind govern.Kind, counter, generation uint64) *Govern {
	return by(t, following(t, m, kind, func(s *govern.Statement) { s.Counter, s.Generation = counter, generation }), alice, bob)
}

func rotates(t *testing.T, m *Machine) {
	accept(t, m, counting(t, m, govern.RotateKeys, theirs(t, m).Counter+1, 0))
}

// fromItsSnapshot returns the machine that a snapshot of m gives.
func fromItsSnapshot(t *testing.T, m *Machine) *Machine {
	t.Helper()
	again := restored(t, m)
	if !bytes.Equal(snap(t, again), snap(t, m)) || again.d.holds.policies != m.d.holds.policies || again.d.governed.bytes != m.d.governed.bytes {
		t.Fatal("a restored state is another one")
	}
	return again
}

func TestDisableAndEnable(t *testing.T) {
	t.Parallel()
	m := governed(t)
	for range 3 {
		rotates(t, m)
	}
	accept(t, m, counting(t, m, govern.RetireKeys, 1, 0))
	for _, step := range []struct {
		kind              govern.Kind
		counter, disabled uint64
		refusal           string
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
		err, _ := next(t, m, counting(t, m, step.kind, step.counter, 0)).(error)
		if m = fromItsSnapshot(t, m); (err == nil) != (step.refusal == "") || err != nil && !strings.Contains(err.Error(), step.refusal) || theirs(t, m).Disabled() != step.disabled {
			t.Fatalf("%+v: %v, and %d is disabled", step, err, theirs(t, m).Disabled())
		}
	}
}

func TestRefusalsAndOffersOutliveSnapshotAndRecovery(t *testing.T) {
	t.Parallel()
	m := governed(t)
	rotates(t, m)
	accept(t, m, counting(t, m, govern.DisableKeys, 1, 0))
	p, b := theirs(t, m), basis(m)
	b.Policy, b.Last = p.ID, p.Last
	who := Requester{Time: 1000, TEE: "sgx", Measurement: make([]byte, 32), Platform: [32]byte{7}}
	refusal := &NoteRequest{Basis: b, Name: "db", Generation: 1, Counter: 1, By: who}
	accept(t, m, refusal)
	accept(t, m, &OfferKeys{Basis: b, Name: "old", Hold: Hold{Generation: 1, Counter: 2, Wrapped: []byte("keys")}, Hashes: "hash ", By: who})
	for seconds, news := range map[int64]bool{askedEvery - 1: false, askedEvery: true} {
		if refusal.By.Time = who.Time + seconds; m.IsNews(refusal) != news {
			t.Errorf("the same refusal after %d s: news is not %t", seconds, news)
		}
	}
	m = after(t, fromItsSnapshot(t, m), "")
	needs := m.Needs(theirs(t, m))
	if len(needs) != 2 || needs[0].Holder.Kind != api.HolderAsked || needs[0].By.Platform != who.Platform || needs[1].Offer.IsZero() || theirs(t, m).Disabled() != 1 {
		t.Errorf("after a recovery: %+v", needs)
	}
}

func TestRootsOfCounters(t *testing.T) {
	t.Parallel()
	m := governed(t)
	want := func(when string, roots ...uint64) {
		t.Helper()
		var got []uint64
		m = fromItsSnapshot(t, m)
		for counter := range theirs(t, m).Counter {
			got = append(got, theirs(t, m).RootOf(counter+1))
		}
		if !slices.Equal(got, roots) {
			t.Fatalf("%s: the counters have the roots %v", when, got)
		}
	}
	m = after(t, m, "")
	rotates(t, m)
	want("after a recovery", 1, 2)

	m = after(t, after(t, m, api.AcceptEntriesSentence), "") // the approvers have not looked at the loss yet
	rotates(t, m)
	want("a rotation that may repeat a lost one", 1, 2, 2)
	rotates(t, m)
	accept(t, m, counting(t, m, govern.RotateKeys, 3, 3))
	want("the lost rotation had another root", 1, 2, 3, 2)
	accept(t, m, counting(t, m, govern.RotateKeys, 3, 2))
	want("that was a mistake", 1, 2, 2, 2)
	rejected(t, "a counter from before the loss", m, counting(t, m, govern.RotateKeys, 2, 3), ErrCounter)
	rejected(t, "a root to come", m, counting(t, m, govern.RotateKeys, 5, 9), ErrGeneration)

	accept(t, m, by(t, following(t, m, govern.ConfirmRegisters, func(*govern.Statement) {}), alice, bob))
	accept(t, m, counting(t, m, govern.RotateKeys, 5, 4))
	m = after(t, m, "")
	rotates(t, m)
	want("after the confirmation", 1, 2, 2, 2, 4, 5)

	retirement := func(gone string) *Govern {
		return by(t, following(t, m, govern.RetireKeys, func(s *govern.Statement) { s.Counter, s.Gone = theirs(t, m).Retired+1, gone }), alice, bob)
	}
	if err, _ := next(t, m, retirement("")).(error); !errors.Is(err, ErrNeeded) || !strings.Contains(err.Error(), "build:lost") {
		t.Errorf("a retirement after a confirmed loss: %v", err)
	}
	accept(t, m, retirement("build:lost"))
	accept(t, m, retirement(""))
	rejected(t, "a repair after the loss is settled", m, counting(t, m, govern.RotateKeys, 3, 3), ErrCounter)
}
