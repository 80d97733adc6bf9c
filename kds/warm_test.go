package kds

import (
	"bytes"
	"slices"
	"testing"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// asked returns how many quotes and certificate chains the verifier has been asked to check.
func (w *world) asked() uint64 {
	s := w.service.judge.Verifier().Stats()
	return s.Chains.Hits + s.Chains.Misses + s.Quotes.Hits + s.Quotes.Misses
}

// warm releases keys until the evidence is cached, and checks that it is not verified again.
func (w *world) warm(ev api.Evidence, req api.KeyRequest) {
	w.t.Helper()
	w.release(ev, req) // replicates the collateral
	w.release(ev, req)
	before := w.asked()
	w.release(ev, req)
	if after := w.asked(); after != before {
		w.t.Errorf("the same evidence was verified again: %d verifications", after-before)
	}
}

// A cached verification does not outlive its basis. If the collateral or the time changes between two requests on one channel,
// the second is refused for that reason.
func TestWarmChannelIsJudgedForEachRelease(t *testing.T) {
	t.Parallel()
	today := func(w *world, name string) api.Evidence {
		return w.evidence(w.platform(name, attest.StatusUpToDate), app())
	}
	with := func(tokens string) api.KeyRequest {
		req := request()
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
			w.release(w.evidence(w.platform("patched", ""), app()), request())
		}, api.CodePolicyDenied, "SEC:SECURE"},
		"a revocation that another app has brought": {request(), func(w *world) {
			w.clock = w.clock.AddDate(0, 0, 1)
			w.pki.Revoke(w.platform("one", ""), w.clock)
			w.release(today(w, "two"), request())
		}, api.CodeEvidenceRefused, "revocation"},
		"a revocation in evidence that was refused": {request(), func(w *world) {
			w.clock = w.clock.AddDate(0, 0, 1)
			w.pki.Revoke(w.platform("one", ""), w.clock)
			w.refused("another quote of the platform", today(w, "one"), request(), api.CodeEvidenceRefused)
		}, api.CodeEvidenceRefused, "revocation"},
		"a day":              {with(" EXPIRE:P1D"), func(w *world) { w.clock = w.clock.AddDate(0, 0, 2) }, api.CodePolicyDenied, "EXPIRE"},
		"an end of validity": {request(), func(w *world) { w.clock = w.clock.AddDate(0, 0, 31) }, api.CodeEvidenceRefused, "revocation"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newWorld(t)
			ev := w.evidence(w.platform("one", ""), app())
			w.warm(ev, c.req)
			c.change(w)
			for range 2 { // not only at the moment of the change
				if p := w.refused("the next request", ev, c.req, c.code); p.Stage != c.why && !slices.Equal(clauses(p), []string{c.why}) {
					t.Errorf("refused for stage %q, clauses %q, want %q: %s", p.Stage, clauses(p), c.why, p.Detail)
				}
			}
		})
	}
}

func TestWarmChannelAfterAStatement(t *testing.T) {
	t.Parallel()
	w, p := governed(t, orders(3))
	ev := w.evidence(w.platform("one", ""), app())
	w.warm(ev, bound(p))
	must[api.StatementReply](t)(w.governs(w.after(govern.Change, func(s *govern.Statement) { s.Document = orders(4) }), alice, bob))
	if got := clauses(w.refused("the next request", ev, bound(p), api.CodePolicyDenied)); !slices.Equal(got, []string{"REVOKE"}) {
		t.Errorf("clauses %q, want REVOKE", got)
	}
}

// When operators remove GRACE from the node policy, an open channel that relied on it gets no more keys.
func TestWarmChannelAfterANodePolicy(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ev := w.evidence(w.platform("one", ""), app())
	w.operates(&api.NodePolicyChange{Parent: 1, Constraints: []string{nodePolicy + " GRACE:P14D"}})
	w.warm(ev, request())
	w.clock = start.AddDate(0, 0, 40) // ten days after the next update was due
	w.release(ev, request())
	w.release(ev, request())
	w.operates(&api.NodePolicyChange{Parent: 2, Constraints: []string{nodePolicy}})
	if p := w.refused("the next request", ev, request(), api.CodeEvidenceRefused); p.Stage != "revocation" {
		t.Errorf("stage %q: got %s, want stage revocation", p.Stage, p.Detail)
	}
}

// A cached verification applies neither to another channel nor to modified evidence.
func TestCachedVerdictAppliesOnlyToItsEvidence(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ev := w.evidence(w.platform("one", ""), app())
	w.warm(ev, request())

	relayed := ev
	relayed.Binding[0]++
	w.refused("the quote of another channel", relayed, request(), api.CodeEvidenceRefused)
	relayed.Binding = [64]byte{}
	w.refused("without a channel", relayed, request(), api.CodeEvidenceRefused)
	relayed.KeyBinding = ev.Binding
	if got := clauses(w.refused("as if it were of a TLS key", relayed, request(), api.CodePolicyDenied)); !slices.Equal(got, []string{"freshness"}) {
		t.Errorf("clauses %q, want freshness", got)
	}
	for _, at := range []int{60, 440, len(ev.Quote) - 200} { // in the report, its signature, and the chain
		forged := ev
		forged.Quote = bytes.Clone(ev.Quote)
		forged.Quote[at] ^= 1
		w.refused("a changed quote", forged, request(), api.CodeEvidenceRefused)
	}
	other := request()
	other.Constraint = "C:" + string(bytes.Repeat([]byte("b2"), 32))
	if got := clauses(w.refused("a key of other code", ev, other, api.CodePolicyDenied)); !slices.Equal(got, []string{"C"}) {
		t.Errorf("clauses %q, want C", got)
	}
	before := w.asked()
	w.release(ev, request())
	if after := w.asked(); after != before {
		t.Error("the refused requests evicted the channel's cached verification")
	}
}
