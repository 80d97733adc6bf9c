package refusal

import (
	"errors"
	"fmt"
	"testing"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/pck"
	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/kds/api"
)

// KindOf classifies a refusal by how much it proves. Unproved and OldPlatform can result from a node's wrong clock, whereas ShutOut means
// a denied build or a revoked machine. Within a policy's alternative the severest failure counts, and among alternatives the mildest.
func TestKindOf(t *testing.T) {
	refused := func(stage attest.Stage, why error) error {
		return api.NewProblem(api.CodeEvidenceRefused, (&attest.Error{Stage: stage, Err: why}).Error())
	}
	denied := func(failures ...api.Failure) error {
		return fmt.Errorf("a call: %w", &api.Problem{Code: api.CodePolicyDenied, Failures: failures})
	}
	first := func(clause, want string) api.Failure {
		return api.Failure{Alternative: "allow 1", Clause: clause, Want: want}
	}
	expired, status := first("EXPIRE", ""), first("SEC:SECURE", "UpToDate")
	for name, c := range map[string]struct {
		err  error
		want Kind
	}{
		"no error":                        {nil, Other},
		"no quorum":                       {api.NewProblem(api.CodeNoQuorum, ""), Other},
		"only the text of a refusal":      {errors.New(refused(attest.StageRevocation, pck.ErrRevoked).Error()), Other},
		"an expired list":                 {refused(attest.StageRevocation, snp.ErrCRLExpired), Unproved},
		"revoked collateral":              {refused(attest.StageCollateral, pck.ErrRevoked), Unproved},
		"the date of a quote":             {api.NewProblem(api.Code(ratls.CodeStale), ""), Unproved},
		"max_age":                         {denied(expired), Unproved},
		"max_age, or another build":       {denied(expired, api.Failure{Alternative: "allow 2: C:bb", Clause: "C"}), Unproved},
		"status and max_age":              {denied(expired, status), OldPlatform},
		"a status that is not listed":     {denied(first("tcb.accept", "UpToDate or SWHardeningNeeded")), OldPlatform},
		"an advisory":                     {denied(first("ADVISORY", "")), OldPlatform},
		"an evaluation number":            {denied(api.Failure{Alternative: "EVALUATION:19", Clause: "EVALUATION"}), OldPlatform},
		"a debug enclave":                 {denied(first("SEC:SECURE", "a production enclave")), ShutOut},
		"another build and max_age":       {denied(expired, api.Failure{Alternative: "allow 1: C:aa", Clause: "C"}), ShutOut},
		"a constraint's code and EXPIRE":  {denied(api.Failure{Clause: "EXPIRE"}, api.Failure{Alternative: "C:aa", Clause: "C"}), ShutOut},
		"a denial without clauses":        {denied(), ShutOut},
		"a list that quotes a revocation": {refused(attest.StageRevocation, fmt.Errorf("issuer %v", refused(attest.StageRevocation, pck.ErrRevoked))), Unproved},
		"a revocation in a handshake":     {api.NewProblem(api.CodeEvidenceRefused, (&api.Problem{Title: "evidence refused", Stage: "revocation", Detail: "attest: stage revocation: evidence: " + pck.ErrRevoked.Error()}).Error()), ShutOut},
		"a revocation by Intel":           {refused(attest.StageRevocation, pck.ErrRevoked), ShutOut},
		"a revocation by AMD":             {refused(attest.StageRevocation, snp.ErrRevoked), ShutOut},
	} {
		if got := KindOf(c.err); got != c.want {
			t.Errorf("%s: kind %d, want %d", name, got, c.want)
		}
	}
}
