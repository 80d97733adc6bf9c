package stores

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"strings"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/remedy"
	"github.com/claviger/claviger/internal/workload/admission"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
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
	case err != nil || version == 0:
		return "", err
	}
	return policyPrefix + hex.EncodeToString(id[:]), nil
}

// Command returns the command with which operators write a policy's id into a build's register (see Heir).
func Command(build, register, policy string) string {
	return fmt.Sprintf("claviger cluster registers --policy '%s' --name %s --accept %s --key KEY",
		build, remedy.Word(register), policy)
}

// BuildHasStores reports whether the cluster has a rollback register under a build's own constraint. Only such a build may run on real
// hardware without a policy, because no other build can read its data. A new one must not begin to store any.
func BuildHasStores(ctx context.Context, cluster *client.Client, build string) (bool, error) {
	count, err := cluster.CountRegisters(ctx, api.RegisterCountRequest{Constraint: build})
	if err != nil {
		return false, fmt.Errorf("asking the cluster whether this build has data without a policy: %w", err)
	}
	return count.Registers > 0, nil
}

// WarnWithoutPolicy logs a warning at startup that only the running build can open the data. The warning explains how to hand the
// data over to a policy, and ends these instructions with lastStep.
func WarnWithoutPolicy(log *slog.Logger, build, register, name, lastStep string) {
	message := "only this exact build can decrypt the data. A new build loses access, and in a confidential VM so does this build after a firmware " +
		"update by the provider. Create a policy that allows this build, have the cluster's operators run the command in this log entry, " +
		lastStep
	command := Command(build, register, "ID-OF-THE-POLICY")
	if admission.IsWeak(build) { // no command would sign a policy with this entry
		log.Warn(message, "build", build, "command", command)
		return
	}
	code, _, _ := strings.Cut(build, " SEC:") // the constraint up to its SEC clause
	createPolicy := fmt.Sprintf(
		"claviger policy new TEAM/%s --allow '%s' --approver KEY.pub >policy.yaml; claviger policy propose policy.yaml --key KEY",
		name, code)
	log.Warn(message, "build", build, "policy", createPolicy, "command", command)
}
