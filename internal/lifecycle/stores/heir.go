package stores

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"strings"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/lifecycle/workloadkeys"
	"github.com/claviger/claviger/internal/remedy"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/policy"
)

const policyPrefix = "POLICY:"

// Heir returns the constraint of the policy that should take over a build's stores, or "" if there is no such policy. Operators
// choose the policy by writing its id into the rollback register r, in the field that normally holds the digest of a store's state.
//
// Operators copy the command for that from a log, which the host may have changed. So the name of r must make clear to them what
// they are signing.
func Heir(ctx context.Context, r persist.Register) (string, error) {
	version, id, err := r.Read(ctx)
	switch {
	case version == 0 && errors.Is(err, persist.ErrUnconfirmed):
		// A recovery has lost entries. It is safe to assume no policy, because each store checks its own register.
		return "", nil
	case errors.Is(err, &api.Problem{Code: api.CodeNodeOutdated}):
		// The cluster is too old to have registers.
		return "", nil
	case err != nil || version == 0:
		return "", err
	}
	return policyPrefix + hex.EncodeToString(id[:]), nil
}

// Command returns the command with which operators write a policy's id into a build's register (see Heir).
func Command(build, register, policy string) string {
	return fmt.Sprintf("claviger cluster registers --constraint '%s' --name %s --accept %s --key KEY",
		build, remedy.Word(register), policy)
}

// Admission adds a remedy to the cluster's refusal of a workload: the command that creates the missing policy, or the one that
// allows this build. It returns any other error unchanged. The function ownConstraint returns the build's constraint. approver
// is the approver's key file, which the command passes with --key.
func Admission(err error, constraint string, ownConstraint func() (string, error), approver string) error {
	problem, refused := errors.AsType[*api.Problem](err)
	id, isPolicy := strings.CutPrefix(constraint, policyPrefix)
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
		if build, ownErr := ownConstraint(); ownErr == nil {
			code, _, _ := strings.Cut(build, " SEC:") // the constraint up to its SEC clause
			return fmt.Errorf(
				"%w; if this build is missing from the policy and was not revoked, its approvers can allow it: claviger policy allow %s %s --key %s%s",
				err, id, code, remedy.Path(approver), Weakness(build))
		}
	}
	return err
}

// WarnWithoutPolicy logs a warning at startup that only the running build can open the data. The warning explains how to hand the
// data over to a policy, and ends these instructions with lastStep.
func WarnWithoutPolicy(log *slog.Logger, build, register, name, lastStep string) {
	code, _, _ := strings.Cut(build, " SEC:") // the constraint up to its SEC clause
	message := "only this exact build can decrypt the data. A new build loses access, and in a confidential VM so does this build after a firmware " +
		"update by the provider. Create a policy that allows this build, have the cluster's operators run the command in this log entry, " +
		lastStep + Weakness(build)
	createPolicy := fmt.Sprintf(
		"claviger policy new TEAM/%s --allow '%s' --approver KEY.pub >policy.yaml; claviger policy propose policy.yaml --key KEY",
		name, code)
	log.Warn(message, "build", build, "policy", createPolicy, "command", Command(build, register, "ID-OF-THE-POLICY"))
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
