package kds

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/kds/api"
)

// GRACE in the node policy lets the cluster release keys with expired collateral for a limited time. It does not apply to
// attestation verdicts, and a key's constraint cannot set it.
func TestGraceOfTheNodePolicy(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ev := w.newEvidence(w.newPlatform("one", attest.StatusUpToDate), appReport())
	key := w.mustRelease(ev, newKeyRequest())
	w.clock = start.AddDate(0, 0, 40) // ten days after the next update was due
	if p := w.wantKeyRefused("collateral that has run out", ev, newKeyRequest(), api.CodeEvidenceRefused); p.Stage != string(attest.StageCollateral) && p.Stage != string(attest.StageRevocation) {
		t.Errorf("stage %q, want collateral or revocation", p.Stage)
	}
	w.mustOperate(&api.NodePolicyChange{Parent: 1, Constraints: []string{nodePolicy, nodePolicy + " GRACE:P14D"}})
	if again := w.mustRelease(ev, newKeyRequest()); !slices.Equal(again.Key, key.Key) {
		t.Error("the key changed during the grace period")
	}
	verdict := must[api.Verdict](t)(w.service.Attest(t.Context(), api.AttestRequest{Quote: ev.Quote, Collateral: ev.Collateral}))
	if verdict.OK || !strings.Contains(verdict.Error, "has expired") {
		t.Errorf("a verdict by collateral that has run out: got %+v, want a refusal for expiry", verdict)
	}
	w.clock = start.AddDate(0, 0, 50)
	w.wantKeyRefused("after the grace", ev, newKeyRequest(), api.CodeEvidenceRefused)

	w.clock = start.AddDate(0, 0, 41)
	req := newKeyRequest()
	req.Constraint += " GRACE:P14D"
	w.wantKeyRefused("a key with a grace of its own", ev, req, api.CodeBadRequest)
}

// Nodes of the first release know none of the newer tokens.
func TestNewConstraintTokensNeedTheirFeatureLevel(t *testing.T) {
	t.Parallel()
	change := &api.NodePolicyChange{Parent: 1, Constraints: []string{nodePolicy + " EVALUATION:17"}}
	if err := checkContent(change, 4); !errors.Is(err, &api.Problem{Code: api.CodeStatement}) || !strings.Contains(err.Error(), "feature level 5") {
		t.Errorf("level 4: got %v, want CodeStatement that names feature level 5", err)
	}
	if err := checkContent(change, 5); err != nil {
		t.Errorf("level 5: got %v, want success", err)
	}
}
