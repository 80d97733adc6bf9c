// Package admission tells the owner of a refused workload how a policy can allow its build.
package admission

import (
	"errors"
	"fmt"
	"strings"

	"github.com/claviger/claviger/internal/lifecycle/workloadkeys"
	"github.com/claviger/claviger/internal/refusal"
	"github.com/claviger/claviger/internal/remedy"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/policy"
)

// AddHint adds a remedy to the cluster's refusal of a workload: the command that creates the missing policy, or the one that
// allows this build. It returns any other error unchanged. The function ownConstraint returns the build's constraint. approver
// is the approver's key file, which the command passes with --key.
func AddHint(err error, constraint string, ownConstraint func() (string, error), approver string) error {
	problem, refused := errors.AsType[*api.Problem](err)
	id, isPolicy := strings.CutPrefix(constraint, "POLICY:")
	if !refused || !isPolicy {
		return err
	}
	// ErrRetired and ErrNoVersion have the same code as a missing policy.
	if errors.Is(err, workloadkeys.ErrRetired) || errors.Is(err, workloadkeys.ErrNoVersion) {
		return err
	}

	switch problem.Code {
	case api.CodeNotFound:
		return fmt.Errorf("%w; if the policy has not been created yet, run: claviger policy propose FILE --key %s",
			err, remedy.Path(approver))
	case api.CodePolicyDenied:
		if len(refusal.DespiteListedCode(problem.Failures)) > 0 {
			return err // a second entry for this build would bypass the requirement that has failed
		}
		const advice = "if this build is missing from the policy and was not revoked, its approvers can allow it"
		build, ownErr := ownConstraint()
		if errors.Is(ownErr, policy.ErrUnknownKernel) { // an SEV-SNP guest cannot identify its own build
			return fmt.Errorf("%w; %s, with the constraint that 'claviger measure' prints for its image: claviger policy allow %s CONSTRAINT --key %s",
				err, advice, id, remedy.Path(approver))
		}
		if ownErr == nil {
			code, _, _ := strings.Cut(build, " SEC:") // the constraint up to its SEC clause
			return fmt.Errorf("%w; %s: claviger policy allow %s %s --key %s%s", err, advice, id, code, remedy.Path(approver), Weakness(build))
		}
	}
	return err
}

// Weakness returns sentences to append to a message about a build's own constraint. The sentences explain why the constraint is
// weak, and how a policy should name the build instead. The result is empty if the constraint is not weak.
func Weakness(build string) string {
	c, err := policy.ParseConstraint(build)
	if err != nil {
		return ""
	}
	var text string
	for _, weakness := range c.Weaknesses() {
		text += ". This build's own constraint is weak: " + weakness.Error()
		if errors.Is(weakness, policy.ErrAnyProcessor) {
			text += ". 'claviger policy' adds Genoa and Turin to such a build. On Milan, add AMDCPU:milan in that command if you accept that risk"
		}
	}
	if text == "" {
		return ""
	}
	return text + ". In a policy, use the constraint that 'claviger here' or 'claviger measure' prints"
}
