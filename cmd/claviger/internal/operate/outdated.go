package operate

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/claviger/claviger/cmd/claviger/internal/clusteradmin"
	"github.com/claviger/claviger/cmd/claviger/internal/clusterfolder"
	"github.com/claviger/claviger/cmd/claviger/internal/journal"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/kds/api"
)

// An outdated cluster.yaml still lists what other operators have revoked, so its plan grants that again. A deliberate rollback
// looks the same, and so needs --bring-back.
const (
	revokedBuildWarning = "WARNING: an earlier node policy had this build, so it seems to be REVOKED. It would get the root secrets again. " +
		"Unless you mean to go back to it, get the current folder"

	// A machine does not remember its former keys, so every new grant gets this warning.
	revokedKeyWarning = "if you do not expect this grant, your folder may be outdated, and a REVOKED key would return"
)

// checkReturns refuses a plan that brings something back. It must precede writeFolder, which replaces the saved node policy.
func (p *plan) checkReturns() error {
	if p.bringBack {
		return nil
	}
	err := clusteradmin.RefuseReturns(p.returns)
	if err != nil && p.restore != nil {
		return fmt.Errorf("%w to '%s'", err, p.commandOfNextOperator())
	}
	return err
}

// newGrants returns the grants that a machine lacks, unless it has no list of keys yet.
func newGrants(status manageapi.Status, wanted manageapi.Access) manageapi.Access {
	if len(status.Access) == 0 {
		return nil
	}
	roles := rolesOf(status)
	return slices.DeleteFunc(slices.Clone(wanted), func(g manageapi.Grant) bool { return roles[g.Key.String()].Includes(g.Role) })
}

// checkGrants refuses to grant a management key if nobody reads the plan. The machines that would get no further key still revoke
// theirs, because one lying machine could otherwise block a revocation on all. A restore is exempt, because its disks may be older
// than a grant.
func (a *applier) checkGrants(ctx context.Context, machines []probedMachine) error {
	if !a.yes || a.bringBack || a.dryRun || a.restore != nil {
		return nil
	}
	listed, err := a.spec.Grants() // without the key for metrics that apply itself makes
	if err != nil {
		return err
	}
	var grants []string
	var others []probedMachine
	for _, m := range machines {
		lacking := newGrants(m.status, listed)
		if len(lacking) == 0 {
			others = append(others, m)
		}
		for _, g := range lacking {
			grants = append(grants, fmt.Sprintf("grant %s to %s (%.16s…) on %s", g.Role, g.Name, g.Key, m))
		}
	}
	if len(grants) == 0 {
		return nil
	}
	refusal := fmt.Errorf("--yes grants no management key, because it may be a REVOKED one from an outdated cluster.yaml:\n%s\n"+
		"NO KEY WAS REVOKED on these machines either. If you expect the grants, run the command without --yes, or add --bring-back.\n"+
		"Keep that flag out of a pipeline, because it also lets a revoked node build return",
		strings.Join(grants, "\n"))
	return errors.Join(a.executeRevocations(ctx, a.planRevocations(others)), refusal)
}

// formerConstraints returns constraints that the node policy once had. The cluster keeps no such list, so they come from the
// genesis, the folder's saved policy, and the signers' journals. A source that cannot be read is skipped.
//
// A restore may have lost an upgrade, which it must repeat. So only the builds that the signers have revoked count then.
func (p *plan) formerConstraints() (former []string) {
	manifest, err := api.ParseManifest(p.view.Manifest)
	if err != nil {
		return nil
	}
	var signed journal.Signer
	if mandate, err := p.view.Mandate(manifest); err == nil {
		signed, _ = journal.ReadSigner(p.Streams, journal.Paths(p.operatorKeys...), mandate.Operators.Keys...)
	}
	if p.restore != nil {
		if last := signed.LastNodePolicy(p.view.ClusterID, manifest); last != nil {
			return last.Revoked
		}
		return nil
	}

	former = append(former, manifest.NodePolicy...)
	if saved, _, err := clusterfolder.ReadPolicy(p.path(clusterfolder.PolicyFile), p.view.Manifest); err == nil {
		former = append(former, saved.Constraints...)
	}
	return append(former, signed.AppliedConstraints(p.view.ClusterID, p.view.AdminSequence)...)
}
