package app

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/register"
	"github.com/claviger/claviger/internal/workload/stores"
	"github.com/claviger/claviger/kds/api"
)

// HeirRegister is the prefix of the name of a rollback register in the cluster. The app's Name follows it. That register does not
// protect a store. Instead, operators write a policy's id into it, to hand the data of an app without Config.Policy over to that
// policy, the "heir". The register belongs to the build's own constraint, and only the operators can write it.
//
// The name describes the effect, so that operators see what they sign. They copy the command from a log that the host may have changed.
const HeirRegister = register.AppHeirPrefix

// readHeir returns the policy that operators have named for this build's data, or "".
func (a *App) readHeir(ctx context.Context) (string, error) {
	r, err := a.Cluster.Register(a.buildConstraint, HeirRegister+a.cfg.Name)
	if err != nil {
		return "", err
	}
	return stores.Heir(ctx, r)
}

// distrustBuildUnlessHandedOver makes an app with Config.Policy ignore the maps, blobs and key records under its build's own constraint,
// unless operators have handed them over to that policy. The host may be able to satisfy that constraint on a machine that the policy
// refuses, and could plant such data from there.
func (a *App) distrustBuildUnlessHandedOver(ctx context.Context) error {
	if a.buildConstraint == a.Policy {
		return nil
	}
	heir, err := a.readHeir(ctx)
	// A refusal must not stop the app, because the policy may accept a machine that the build's constraint refuses.
	if err != nil && !isRefusedRegister(err) {
		return fmt.Errorf("app: asking the cluster whether this build's data was handed over to the policy: %w", err)
	}
	if heir != a.Policy {
		a.buildConstraint = a.Policy // from now on, the app sees only the policy's data
	}
	return nil
}

// isRefusedRegister reports whether the cluster has answered that this machine cannot use a register.
func isRefusedRegister(err error) bool {
	refusals := []error{
		persist.ErrUnconfirmed,
		persist.ErrRemoved,
		&api.Problem{Code: api.CodePolicyDenied},
		&api.Problem{Code: api.CodeEvidenceRefused},
		&api.Problem{Code: api.CodeBadRequest},
	}
	return slices.ContainsFunc(refusals, func(refusal error) bool { return errors.Is(err, refusal) })
}

// findDataOwner returns the constraint that owns this build's data: the policy that operators have named, or else the build itself.
func (a *App) findDataOwner(ctx context.Context) (string, error) {
	heir, err := a.readHeir(ctx)
	if heir != "" {
		return heir, err
	}
	if err != nil && !a.cfg.NoFreshnessUnsafe {
		return "", err
	}
	if err := a.checkMayLackPolicy(ctx); err != nil {
		return "", err
	}
	stores.WarnWithoutPolicy(a.Log, a.buildConstraint, HeirRegister+a.cfg.Name, a.cfg.Name,
		"restart this build, and follow the instructions in its log. Then set Config.Policy in the next build")
	return a.buildConstraint, nil
}

// checkMayLackPolicy refuses a new app without a policy. It does so at the start, because the app's code can also create data with
// App.Key and App.Seal.
func (a *App) checkMayLackPolicy(ctx context.Context) error {
	if a.place.Root.Simulated || a.cfg.NoPolicyUnsafe {
		return nil
	}
	hasStores, err := stores.BuildHasStores(ctx, a.Cluster, a.buildConstraint)
	if err != nil || hasStores {
		return err
	}
	return fmt.Errorf("%w: Policy is empty, so the next build could not read this app's data: create a policy as in "+
		"docs/how-to/policies.md, and set Policy to POLICY:<id>. If only this build may ever get its keys, set NoPolicyUnsafe", ErrConfig)
}

// handoverDir is the directory in which a handover makes the copy of a map.
const handoverDir = "arriving"

// handOverMap transfers a map from this build's constraint to the app's policy. The new map is stored in files. The argument openErr is
// the error from opening the map with the policy's key. handOverMap returns that error if the map does not belong to this build either.
func (a *App) handOverMap(ctx context.Context, name string, openErr error) error {
	// ErrLostRotation means that the map uses a rotated key. The map then belongs to the policy, because a build's key never rotates.
	if !a.isHandedOver() || errors.Is(openErr, persist.ErrLostRotation) {
		return openErr
	}
	handover, err := a.planHandover(name)
	if err != nil {
		return err
	}

	err = handover.Move(ctx)
	switch {
	case errors.Is(err, stores.ErrOutdated):
		return fmt.Errorf("%w: restore a newer copy of the directory, or delete %s.a to start without its data", err, handover.To.Name)
	case errors.Is(err, persist.ErrWrongKey):
		return openErr
	case err != nil:
		return err
	}
	a.Log.Info("a map was handed over to the app's policy: make a new backup, because older backups can no longer be opened",
		"map", name, "policy", a.Policy)
	return nil
}

// planHandover describes the handover of a map, and creates the directory for its copy.
func (a *App) planHandover(name string) (*stores.Handover, error) {
	dir := filepath.Join(a.dataDir, handoverDir)
	h := &stores.Handover{
		Arriving: persist.Dir(dir),
		Arrive: func(file string) error {
			return durable.Rename(filepath.Join(dir, file), filepath.Join(a.dataDir, file))
		},
	}

	var fromErr, toErr, copiedErr error
	h.From, fromErr = a.maps.fileOptions(name, a.keys.buildKeys.keys)
	h.To, toErr = a.maps.fileOptions(name, a.policyKeys)
	if !a.cfg.NoFreshnessUnsafe {
		h.Copied, copiedErr = a.Cluster.Register(a.buildConstraint, a.cfg.Name+"/copied/"+name)
	}
	inFiles, existsErr := persist.Exists(h.To.Files, h.To.Name)
	mkdirErr := durable.MkdirAll(dir, 0o700)
	if err := errors.Join(fromErr, toErr, copiedErr, existsErr, mkdirErr); err != nil {
		return nil, err
	}

	if !inFiles && a.maps.database() != nil {
		h.From = a.maps.withDatabase(h.From)
	}
	return h, nil
}
