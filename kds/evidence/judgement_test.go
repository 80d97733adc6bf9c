package evidence

import (
	"bytes"
	"runtime"
	"sync"
	"testing"
	"unsafe"
)

// countVerifications counts what the judge has asked its verifier about quotes.
func (w *world) countVerifications() uint64 {
	s := w.judge.verifier.Stats().Quotes
	return s.Hits + s.Misses
}

// A client brings collateral that is issued in the node's future. It applies from its issue time on, even on a channel whose
// evidence is cached.
func TestFutureSetAppliesFromItsIssueTime(t *testing.T) {
	t.Parallel()
	w := newWorld(t, nil)
	q := newQuote(t, w.newPlatform("one"))
	w.wantAccepted("today", q, w.currentBundle(), ForChannel)
	w.advanceClock(2 * day)
	ahead := w.currentBundle()
	w.advanceClock(-2 * day)
	for range 2 {
		if _, version := w.wantAccepted("too early", q, ahead, ForChannel).Collateral(); version != 1 {
			t.Errorf("decided by version %d, want 1", version)
		}
	}
	w.advanceClock(2 * day)
	if _, version := w.wantAccepted("in time", q, ahead, ForChannel).Collateral(); version != 2 {
		t.Errorf("decided by version %d, want 2", version)
	}
}

// One boot's quote is verified once for many channels that have copies of one bundle. A different bundle is still examined.
func TestSameEvidenceOnAnotherChannel(t *testing.T) {
	t.Parallel()
	w := newWorld(t, nil)
	q, bundle := newQuote(t, w.newPlatform("one")), w.currentBundle()
	w.wantAccepted("replicates", q, bundle, ForChannel)
	w.wantAccepted("is remembered", q, bundle, ForChannel)
	before := w.countVerifications()
	for range 2 {
		w.wantAccepted("on another channel", bytes.Clone(q), bytes.Clone(bundle), ForChannel)
	}
	if after := w.countVerifications(); after != before {
		t.Errorf("verified %d more times, want 0", after-before)
	}
	w.advanceClock(day)
	if _, version := w.wantAccepted("with a newer bundle", q, w.currentBundle(), ForChannel).Collateral(); version != 2 {
		t.Errorf("decided by version %d, want 2", version)
	}
	if a, err := w.judge.Assess(t.Context(), q, []byte("{}"), ForChannel); err == nil || a != nil {
		t.Errorf("a malformed bundle: got %v, want an error", err)
	}
}

// Even for cached evidence, the node queries its collateral source, which may be the only one to know of a revocation.
func TestCachedEvidenceStillQueriesTheSource(t *testing.T) {
	t.Parallel()
	w, src := newSourcedWorld(t)
	p := w.newPlatform("one")
	q := newQuote(t, p)
	for range 3 {
		w.wantAccepted("today", q, nil, ForChannel)
	}
	before := src.asked
	w.advanceClock(day + 1)
	w.pki.Revoke(p, w.clock)
	w.wantRefused("revoked", q, nil, ForChannel, "revocation")
	if src.asked != before+1 {
		t.Errorf("the source was asked %d times, want once", src.asked-before)
	}
}

// Many channels present one quote concurrently while the collateral changes. No channel sees the version go backwards.
func TestManyChannelsAtOnce(t *testing.T) {
	t.Parallel()
	w := newWorld(t, nil)
	q, bundle := newQuote(t, w.newPlatform("one")), w.currentBundle()
	w.wantAccepted("replicates", q, bundle, ForChannel)
	w.clock = w.clock.Add(day)
	newer := w.currentBundle()
	var channels sync.WaitGroup
	for range 8 {
		channels.Go(func() {
			own, last := bytes.Clone(bundle), uint64(0)
			for range 50 {
				a, err := w.judge.Assess(t.Context(), q, own, ForChannel)
				if err != nil {
					t.Error(err)
					return
				}
				_, version := a.Collateral()
				if version < last || a.Verified().Claims().Collateral.Hash == [32]byte{} {
					t.Errorf("version %d after %d, want no decrease, and a collateral hash", version, last)
				}
				last = version
			}
		})
	}
	w.wantAccepted("brings a newer set", newQuote(t, w.newPlatform("two")), newer, ForChannel)
	channels.Wait()
	if _, version := w.wantAccepted("afterwards", q, bundle, ForChannel).Collateral(); version != 2 {
		t.Errorf("decided by version %d, want 2", version)
	}
}

// The cache identifies a bundle by its address. A new bundle that reuses freed memory must get a different identity.
func TestReusedAddressIsNotTheSameBundle(t *testing.T) {
	t.Parallel()
	seen, again := map[uintptr]sliceAddress{}, 0
	for i := 0; again < 10; i++ {
		if i == 1e5 {
			t.Fatal("no memory was used again")
		}
		bundle := make([]byte, 60<<10)
		at, here := uintptr(unsafe.Pointer(&bundle[0])), addressOf(bundle)
		if before, known := seen[at]; known {
			again++
			if before == here {
				t.Fatal("a new bundle has the identity of the freed one")
			}
		}
		seen[at] = here
		if i%50 == 0 {
			runtime.GC()
		}
	}
}
