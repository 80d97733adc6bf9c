package kds

import (
	"errors"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/internal/refusal"
	"github.com/claviger/claviger/kds/api"
)

// A denial's clauses show whether a wrong clock could have caused it. A node that doubts its clock answers CodeBusy instead of
// such a denial, and still returns all other denials.
func TestNodeThatDoubtsItsClockAnswersBusy(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		constraint string
		status     attest.Status
		days       time.Duration // the number of days by which the clock advances
		code       api.Code
		timed      bool // whether a wrong clock could cause the refusal
	}{
		"expired collateral": {constraint, attest.StatusUpToDate, 40, api.CodeEvidenceRefused, true},
		"EXPIRE":             {constraint + " EXPIRE:P1D", attest.StatusUpToDate, 3, api.CodePolicyDenied, true},
		"status":             {code + " SEC:SECURE", attest.StatusOutOfDate, 0, api.CodePolicyDenied, true},
		"no debug enclave":   {code + " SEC:INSECURE", attest.StatusUpToDate, 0, api.CodePolicyDenied, false},
		"another build":      {"C:b" + constraint[3:] + " EXPIRE:P1D", attest.StatusUpToDate, 3, api.CodePolicyDenied, false},
	} {
		w, req := newWorld(t), newKeyRequest()
		ev := w.newEvidence(w.newPlatform("machine", c.status), appReport())
		req.Constraint, w.clock = c.constraint, w.clock.Add(c.days*24*time.Hour)
		if p := w.wantKeyRefused(name, ev, req, c.code); refusal.KindOf(p).OneHostCanCause() != c.timed {
			t.Errorf("%s: got %+v, want OneHostCanCause = %t", name, p, c.timed)
		}
		w.service.cannotJudge = func() error { return errors.New("not ready") }
		if !c.timed {
			w.wantKeyRefused(name, ev, req, c.code)
			continue
		}
		w.wantKeyRefused(name, ev, req, api.CodeBusy)
		if v, err := w.service.Attest(t.Context(), api.AttestRequest{Quote: ev.Quote, Collateral: ev.Collateral, Constraint: c.constraint}); !errors.Is(err, &api.Problem{Code: api.CodeBusy}) {
			t.Errorf("%s: the verdict is %t, %v; want CodeBusy", name, v.OK, err)
		}
	}
}
