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
	p := w.platform("one")
	q, bundle := quote(t, p), w.bundle()
	for range 3 {
		w.accept("again", q, bundle, ForChannel)
	}
	if s := w.judge.verifier.Stats(); s.Quotes.Misses != 1 || s.Quotes.Hits != 1 { // by the bundle, and by the replicated set
		t.Errorf("verified for three requests: got %+v, want one miss and one hit", s.Quotes)
	}
	changed := bytes.Clone(q)
	changed[60] ^= 1 // in the report
	w.refuse("changed", changed, bundle, ForChannel, attest.StageSignature)
	w.pass(31 * day)
	w.refuse("its collateral has expired", q, bundle, ForChannel, attest.StageRevocation)
	w.accept("with collateral of today", q, w.bundle(), ForChannel)
	w.pki.Revoke(p, w.clock)
	w.refuse("revoked", q, w.bundle(), ForChannel, attest.StageRevocation)
	w.refuse("revoked, without the list", q, bundle, ForChannel, attest.StageRevocation)
}

// Evidence with a forged certificate chain takes no space in the cache.
func TestForgedPlatformsAreNotCached(t *testing.T) {
	t.Parallel()
	w := newWorld(t, nil)
	q := bytes.Clone(quote(t, w.platform("one")))
	q[len(q)-200] ^= 1 // in the chain
	if _, err := w.judge.Assess(t.Context(), q, w.bundle(), ForChannel); err == nil {
		t.Fatal("a quote with a forged chain was accepted")
	}
	if n, m := w.judge.memory.quotes.Stats().Entries, w.judge.memory.bundles.Stats().Entries; n != 0 || m != 0 {
		t.Errorf("%d quotes and %d bundles are remembered, want none", n, m)
	}
}
