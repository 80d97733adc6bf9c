package operate

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/claviger/claviger/cmd/claviger/internal/clusteradmin"
	"github.com/claviger/claviger/cmd/claviger/internal/clusterfolder"
	"github.com/claviger/claviger/cmd/claviger/internal/clusterspec"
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

// checkGrants refuses to grant a management key if nobody reads the plan. It still revokes keys, because the new key may replace
// a stolen one, and one lying machine could otherwise block a revocation on all. A restore is exempt, because its disks may be older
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
	var revocations []step
	for _, m := range machines {
		lacking := newGrants(m.status, listed)
		for _, g := range lacking {
			grants = append(grants, fmt.Sprintf("grant %s to %s (%.16s…) on %s", g.Role, g.Name, g.Key, m))
		}
		for _, revocation := range a.planRevocations([]probedMachine{m}) {
			if len(lacking) > 0 {
				revocation = a.revocationWithoutGrants(m)
			}
			revocations = append(revocations, revocation)
		}
	}
	if len(grants) == 0 {
		return nil
	}
	refusal := fmt.Errorf("--yes grants no management key, because it may be a REVOKED one from an outdated cluster.yaml:\n%s\n"+
		"If you expect the grants, run the command without --yes, or add --bring-back.\n"+
		"Keep that flag out of a pipeline, because it also lets a revoked node build return",
		strings.Join(grants, "\n"))
	if len(revocations) == 0 {
		return refusal
	}
	if err := a.executeRevocations(ctx, revocations); err != nil {
		return errors.Join(refusal, err)
	}
	if err := a.checkRevoked(ctx); err != nil {
		return errors.Join(refusal, err)
	}
	return fmt.Errorf("%w.\nThe keys that %s no longer lists WERE REVOKED. The rest of the file was not applied", refusal, clusterspec.File)
}

func (a *applier) revocationWithoutGrants(m probedMachine) step {
	return step{
		text: fmt.Sprintf("revoke management keys of %s at %s%s", m, m.Management(), describeAccess(m.status, a.keptAccess(m.status))),
		run:  func(ctx context.Context) error { return a.narrowKeys(ctx, m.Machine) },
	}
}

// keptAccess returns the keys that both cluster.yaml and a machine list, each with the lower of its two roles.
func (a *applier) keptAccess(status manageapi.Status) (kept manageapi.Access) {
	roles := rolesOf(status)
	for _, g := range a.access {
		if current := roles[g.Key.String()]; !current.Includes(g.Role) {
			g.Role = current
		}
		if g.Role != "" {
			kept = append(kept, g)
		}
	}
	return kept
}

// narrowKeys is like replaceKeys, but grants nothing. The connection's own key must stay an admin, which also prevents a lockout.
func (a *applier) narrowKeys(ctx context.Context, to clusterspec.Machine) error {
	m := a.probeMachine(ctx, to)
	if m.problem != nil {
		return m.problem
	}
	kept := a.keptAccess(m.status)
	if kept.RoleOf(publicKeyHex(m.key)) != manageapi.Admin {
		return errors.New("NO KEY WAS REVOKED there, because none of your keys would remain an admin without the grants")
	}
	return a.sendPublic(ctx, m, manageapi.Stage{Files: keyFilesOf(kept)})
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
