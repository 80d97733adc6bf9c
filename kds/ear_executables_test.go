package kds

import (
	"encoding/hex"
	"testing"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/ear"
	"github.com/claviger/claviger/attest/sgx"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// attest/ear/DESIGN.md: "executables is 3 (approved at boot) if the measurements match the constraint. It is 33 (not recognised) if
// they do not, [...] and 96 for a revoked version". Under the simulated root, 3 becomes ear.UnderSimulatedRoot.
func TestTokenRatesExecutablesByTheCode(t *testing.T) {
	t.Parallel()
	other := appReport(func(r *sgx.Report) { r.MREnclave[0] = 0x01 })
	byName := func(reports ...sgx.Report) *govern.Document {
		return ordersDocument(1, func(d *govern.Document) { d.Allow = nil }, allowEnclaves(reports...))
	}
	onlyCurrentPlatforms := byName(other, appReport())
	for i := range onlyCurrentPlatforms.Allow {
		onlyCurrentPlatforms.Allow[i].TCB = &govern.TCB{Accept: []string{"UpToDate"}}
	}
	zeros := hex.EncodeToString(make([]byte, 47))
	nitro := ordersDocument(1, func(d *govern.Document) {
		d.Allow = []govern.Alternative{{Nitro: &govern.Nitro{PCR0: zeros + "01", PCR1: zeros + "02", PCR2: zeros + "03"}}}
	})

	for name, c := range map[string]struct {
		documents []*govern.Document
		platform  attest.Status
		approved  bool
	}{
		"the only build was revoked":                   {[]*govern.Document{byName(appReport()), byName()}, "", false},
		"min_svn has revoked a build that is named":    {[]*govern.Document{ordersDocument(4), byName(appReport())}, "", false},
		"the policy lists only code for another TEE":   {[]*govern.Document{ordersDocument(1), nitro}, "", false},
		"a listed build runs on an outdated processor": {[]*govern.Document{onlyCurrentPlatforms}, attest.StatusOutOfDate, true},
	} {
		t.Run(name, func(t *testing.T) {
			w, p := newPolicyWorld(t, c.documents[0])
			w.mustOperate(&api.AWSSwitch{Allow: true})
			for _, d := range c.documents[1:] {
				change := w.nextStatement(govern.Change, func(s *govern.Statement) { s.Document = d })
				must[api.StatementReply](t)(w.submitStatement(change, alice, bob))
			}
			ev := w.newEvidence(w.newPlatform("one", c.platform), appReport())
			v, r := w.attestWithToken(api.AttestRequest{Quote: ev.Quote, Collateral: ev.Collateral, Constraint: policyKeyRequest(p).Constraint})
			if v.OK || r.Appraisal.Status != ear.Contraindicated {
				t.Fatalf("OK is %t and the status %v, want a refusal", v.OK, r.Appraisal.Status)
			}
			if got := r.Appraisal.Vector.Executables; (got == ear.UnderSimulatedRoot) != c.approved {
				t.Errorf("executables = %d after the failed clauses %q, want approved: %t", got, clausesOfProblem(&api.Problem{Failures: v.Failures}), c.approved)
			}
		})
	}
}
