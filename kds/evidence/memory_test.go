package evidence

import (
	"bytes"
	"testing"

	"github.com/claviger/claviger/attest"
)

// Repeated evidence is not verified again while the replicated set applies. It is still checked against the time, revocation
// lists and newer collateral.
func TestCachedEvidenceIsRecheckedWhenInputsChange(t *testing.T) {
	t.Parallel()
	w := newWorld(t, nil)
	p := w.newPlatform("one")
	q, bundle := newQuote(t, p), w.currentBundle()
	for range 3 {
		w.wantAccepted("again", q, bundle, ForChannel)
	}
	if s := w.judge.verifier.Stats(); s.Quotes.Misses != 1 || s.Quotes.Hits != 1 { // by the bundle, and by the replicated set
		t.Errorf("verified for three requests: got %+v, want one miss and one hit", s.Quotes)
	}
	changed := bytes.Clone(q)
	changed[60] ^= 1 // in the report
	w.wantRefused("changed", changed, bundle, ForChannel, attest.StageSignature)
	w.advanceClock(31 * day)
	w.wantRefused("its collateral has expired", q, bundle, ForChannel, attest.StageRevocation)
	w.wantAccepted("with collateral of today", q, w.currentBundle(), ForChannel)
	w.pki.Revoke(p, w.clock)
	w.wantRefused("revoked", q, w.currentBundle(), ForChannel, attest.StageRevocation)
	w.wantRefused("revoked, without the list", q, bundle, ForChannel, attest.StageRevocation)
}

// Evidence with a forged certificate chain takes no space in the cache.
func TestForgedPlatformsAreNotCached(t *testing.T) {
	t.Parallel()
	w := newWorld(t, nil)
	q := bytes.Clone(newQuote(t, w.newPlatform("one")))
	q[len(q)-200] ^= 1 // in the chain
	if _, err := w.judge.Assess(t.Context(), q, w.currentBundle(), ForChannel); err == nil {
		t.Fatal("a quote with a forged chain was accepted")
	}
	if n, m := w.judge.memory.quotes.Stats().Entries, w.judge.memory.bundles.Stats().Entries; n != 0 || m != 0 {
		t.Errorf("%d quotes and %d bundles are remembered, want none", n, m)
	}
}
