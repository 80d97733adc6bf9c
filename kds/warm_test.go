package kds

import (
	"bytes"
	"slices"
	"testing"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// countVerifications returns how many quotes and certificate chains the verifier has been asked to check.
func (w *world) countVerifications() uint64 {
	s := w.service.judge.Verifier().Stats()
	return s.Chains.Hits + s.Chains.Misses + s.Quotes.Hits + s.Quotes.Misses
}

// warmCache releases keys until the evidence is cached, and checks that it is not verified again.
func (w *world) warmCache(ev api.Evidence, req api.KeyRequest) {
	w.t.Helper()
	w.mustRelease(ev, req) // replicates the collateral
	w.mustRelease(ev, req)
	before := w.countVerifications()
	w.mustRelease(ev, req)
	if after := w.countVerifications(); after != before {
		w.t.Errorf("the same evidence was verified again: %d verifications", after-before)
	}
}

// A cached verification does not outlive its basis. If the collateral or the time changes between two requests on one channel,
// the second is refused for that reason.
func TestCachedEvidenceIsRecheckedForEachRelease(t *testing.T) {
	t.Parallel()
	today := func(w *world, name string) api.Evidence {
		return w.newEvidence(w.newPlatform(name, attest.StatusUpToDate), appReport())
	}
	with := func(tokens string) api.KeyRequest {
		req := newKeyRequest()
		req.Constraint = code + tokens
		return req
	}
	for name, c := range map[string]struct {
		req    api.KeyRequest
		change func(w *world)
		code   api.Code
		why    string // the clause that denies, or the stage that refuses
	}{
		"a TCB recovery that another app has brought": {with(" SEC:SECURE"), func(w *world) {
			w.clock = w.clock.AddDate(0, 0, 2)
			if err := w.pki.Recover(w.clock.AddDate(0, 0, -1)); err != nil {
				t.Error(err)
			}
			w.mustRelease(w.newEvidence(w.newPlatform("patched", ""), appReport()), newKeyRequest())
		}, api.CodePolicyDenied, "SEC:SECURE"},
		"a revocation that another app has brought": {newKeyRequest(), func(w *world) {
			w.clock = w.clock.AddDate(0, 0, 1)
			w.pki.Revoke(w.newPlatform("one", ""), w.clock)
			w.mustRelease(today(w, "two"), newKeyRequest())
		}, api.CodeEvidenceRefused, "revocation"},
		"a revocation in evidence that was refused": {newKeyRequest(), func(w *world) {
			w.clock = w.clock.AddDate(0, 0, 1)
			w.pki.Revoke(w.newPlatform("one", ""), w.clock)
			w.wantKeyRefused("another quote of the platform", today(w, "one"), newKeyRequest(), api.CodeEvidenceRefused)
		}, api.CodeEvidenceRefused, "revocation"},
		"a day":              {with(" EXPIRE:P1D"), func(w *world) { w.clock = w.clock.AddDate(0, 0, 2) }, api.CodePolicyDenied, "EXPIRE"},
		"an end of validity": {newKeyRequest(), func(w *world) { w.clock = w.clock.AddDate(0, 0, 31) }, api.CodeEvidenceRefused, "revocation"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newWorld(t)
			ev := w.newEvidence(w.newPlatform("one", ""), appReport())
			w.warmCache(ev, c.req)
			c.change(w)
			for range 2 { // not only at the moment of the change
				if p := w.wantKeyRefused("the next request", ev, c.req, c.code); p.Stage != c.why && !slices.Equal(clausesOfProblem(p), []string{c.why}) {
					t.Errorf("refused for stage %q, clauses %q, want %q: %s", p.Stage, clausesOfProblem(p), c.why, p.Detail)
				}
			}
		})
	}
}

// A build whose evidence is cached gets no more keys once the approvers have revoked it.
func TestWarmChannelAfterAStatement(t *testing.T) {
	t.Parallel()
	w, p := newPolicyWorld(t, ordersDocument(3))
	ev := w.newEvidence(w.newPlatform("one", ""), appReport())
	w.warmCache(ev, policyKeyRequest(p))
	must[api.StatementReply](t)(w.submitStatement(w.nextStatement(govern.Change, func(s *govern.Statement) { s.Document = ordersDocument(4) }), alice, bob))
	if got := clausesOfProblem(w.wantKeyRefused("the next request", ev, policyKeyRequest(p), api.CodePolicyDenied)); !slices.Equal(got, []string{"REVOKE"}) {
		t.Errorf("clauses %q, want REVOKE", got)
	}
}

// When operators remove GRACE from the node policy, an open channel that relied on it gets no more keys.
func TestWarmChannelAfterANodePolicy(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ev := w.newEvidence(w.newPlatform("one", ""), appReport())
	w.mustOperate(&api.NodePolicyChange{Parent: 1, Constraints: []string{nodePolicy + " GRACE:P14D"}})
	w.warmCache(ev, newKeyRequest())
	w.clock = start.AddDate(0, 0, 40) // ten days after the next update was due
	w.mustRelease(ev, newKeyRequest())
	w.mustRelease(ev, newKeyRequest())
	w.mustOperate(&api.NodePolicyChange{Parent: 2, Constraints: []string{nodePolicy}})
	if p := w.wantKeyRefused("the next request", ev, newKeyRequest(), api.CodeEvidenceRefused); p.Stage != "revocation" {
		t.Errorf("stage %q: got %s, want stage revocation", p.Stage, p.Detail)
	}
}

// A cached verification applies neither to another channel nor to modified evidence.
func TestCachedVerdictAppliesOnlyToItsEvidence(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ev := w.newEvidence(w.newPlatform("one", ""), appReport())
	w.warmCache(ev, newKeyRequest())

	relayed := ev
	relayed.Binding[0]++
	w.wantKeyRefused("the quote of another channel", relayed, newKeyRequest(), api.CodeEvidenceRefused)
	relayed.Binding = [64]byte{}
	w.wantKeyRefused("without a channel", relayed, newKeyRequest(), api.CodeEvidenceRefused)
	relayed.KeyBinding = ev.Binding
	if got := clausesOfProblem(w.wantKeyRefused("as if it were of a TLS key", relayed, newKeyRequest(), api.CodePolicyDenied)); !slices.Equal(got, []string{"freshness"}) {
		t.Errorf("clauses %q, want freshness", got)
	}
	for _, at := range []int{60, 440, len(ev.Quote) - 200} { // in the report, its signature, and the chain
		forged := ev
		forged.Quote = bytes.Clone(ev.Quote)
		forged.Quote[at] ^= 1
		w.wantKeyRefused("a changed quote", forged, newKeyRequest(), api.CodeEvidenceRefused)
	}
	other := newKeyRequest()
	other.Constraint = "C:" + string(bytes.Repeat([]byte("b2"), 32))
	if got := clausesOfProblem(w.wantKeyRefused("a key of other code", ev, other, api.CodePolicyDenied)); !slices.Equal(got, []string{"C"}) {
		t.Errorf("clauses %q, want C", got)
	}
	before := w.countVerifications()
	w.mustRelease(ev, newKeyRequest())
	if after := w.countVerifications(); after != before {
		t.Error("the refused requests evicted the channel's cached verification")
	}
}
