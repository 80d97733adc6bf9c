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
// choose the policy by writing its id into register r, in place of the digest of a state.
//
// Operators copy the command for that from a log, which the host may have changed. So the register's name must make the meaning of
// their signature clear.
func Heir(ctx context.Context, r persist.Register) (string, error) {
	n, id, err := r.Read(ctx)
	switch {
	case n == 0 && errors.Is(err, persist.ErrUnconfirmed): // a recovery has lost entries; that is safe here, because each store checks its own register
		return "", nil
	case errors.Is(err, &api.Problem{Code: api.CodeNodeOutdated}): // a cluster without registers
		return "", nil
	case err != nil || n == 0:
		return "", err
	}
	return policyPrefix + hex.EncodeToString(id[:]), nil
}

// Command returns the command with which operators write a policy's id into a build's register (see Heir).
func Command(build, register, policy string) string {
	return fmt.Sprintf("claviger cluster registers --constraint '%s' --name %s --accept %s --key KEY", build, remedy.Word(register), policy)
}

// Admission extends a policy's refusal with the command that fixes it, by creating the policy or by allowing this build. The
// function own returns the build's constraint. The argument approver is the value of --key in that command.
func Admission(err error, constraint string, own func() (string, error), approver string) error {
	problem, refused := errors.AsType[*api.Problem](err)
	id, bound := strings.CutPrefix(constraint, policyPrefix)
	if !refused || !bound || errors.Is(err, workloadkeys.ErrRetired) || errors.Is(err, workloadkeys.ErrNoVersion) { // ErrRetired and ErrNoVersion have the same code as a missing policy
		return err
	}
	switch problem.Code {
	case api.CodeNotFound:
		return fmt.Errorf("%w; if the policy has not been created yet, run: claviger policy propose FILE --key %s", err, remedy.Path(approver))
	case api.CodePolicyDenied:
		if build, oerr := own(); oerr == nil {
			code, _, _ := strings.Cut(build, " SEC:")
			return fmt.Errorf("%w; if this build is missing from the policy, its approvers can allow it: claviger policy allow %s %s --key %s%s", err, id, code, remedy.Path(approver), Weakness(build))
		}
	}
	return err
}

// WarnWithoutPolicy logs a warning at startup that only the running build can open the data. The warning explains how to hand the
// data over to a policy. The parameter named "then" is the last step of those instructions.
func WarnWithoutPolicy(log *slog.Logger, build, register, name, then string) {
	code, _, _ := strings.Cut(build, " SEC:")
	log.Warn("only this exact build can decrypt the data. A new build loses access, and in a confidential VM so does this build after a firmware "+
		"update by the provider. Create a policy that allows this build, have the cluster's operators run the command in this log entry, "+then+Weakness(build), "build", build,
		"policy", fmt.Sprintf("claviger policy new TEAM/%s --allow '%s' --approver KEY.pub >policy.yaml; claviger policy propose policy.yaml --key KEY", name, code),
		"command", Command(build, register, "ID-OF-THE-POLICY"))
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
