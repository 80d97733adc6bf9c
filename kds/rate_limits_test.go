package kds

import (
	"testing"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/state"
)

// The rate limit ignores a request for an unknown version. A release that is decided again because the policy changed counts
// once.
func TestRateLimitCountsEachReleaseOnce(t *testing.T) {
	t.Parallel()
	w, p := governed(t, orders(3, func(d *govern.Document) { d.Limits = &govern.Limits{ReleasesPerMinute: 1} }))
	ev := w.evidence(w.platform("one", attest.StatusUpToDate), app())
	later := bound(p)
	later.Version.Counter = 9
	w.refused("a counter to come", ev, later, api.CodeNotFound)
	w.store.before = func(e state.Entry) error {
		if !releases(e) {
			return nil
		}
		w.store.before = nil
		_, err := w.governs(w.after(govern.RotateKeys, func(s *govern.Statement) { s.Counter = 2 }), alice, bob)
		return err
	}
	w.release(ev, bound(p))
	w.refused("the second one in a minute", ev, bound(p), api.CodeBusy)
}
