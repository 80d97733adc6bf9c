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
	w, p := newPolicyWorld(t, ordersDocument(3, func(d *govern.Document) { d.Limits = &govern.Limits{ReleasesPerMinute: 1} }))
	ev := w.newEvidence(w.newPlatform("one", attest.StatusUpToDate), appReport())
	later := policyKeyRequest(p)
	later.Version.Counter = 9
	w.wantKeyRefused("a counter to come", ev, later, api.CodeNotFound)
	w.store.before = func(e state.Entry) error {
		if !recordsReleases(e) {
			return nil
		}
		w.store.before = nil
		_, err := w.submitStatement(w.nextStatement(govern.RotateKeys, func(s *govern.Statement) { s.Counter = 2 }), alice, bob)
		return err
	}
	w.mustRelease(ev, policyKeyRequest(p))
	w.wantKeyRefused("the second one in a minute", ev, policyKeyRequest(p), api.CodeBusy)
}
