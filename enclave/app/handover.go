package app

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/lifecycle/stores"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

// HeirRegister is the prefix of a register's name. The app's Name follows it. Operators write a policy's id into that register, to hand over
// the data of an app without Config.Policy. The register belongs to the build's constraint, and only the operators can write it.
//
// The name describes the effect, so that operators see what they sign. They copy the command from a log that the host may have changed.
const HeirRegister = "enclave/app/readable-by-policy/"

// readHeir returns the policy that operators have named for this build's data, or "".
func (a *App) readHeir(ctx context.Context) (string, error) {
	r, err := a.Cluster.Register(a.buildConstraint, HeirRegister+a.cfg.Name)
	if err != nil {
		return "", err
	}
	return stores.Heir(ctx, r)
}

// distrustBuildUnlessHandedOver makes an app with Config.Policy ignore the maps, blobs and key records of its build's own constraint, unless
// operators have handed them to that policy. The host may satisfy that constraint on a machine that the policy refuses, and plant them there.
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
		a.buildConstraint = a.Policy
	}
	return nil
}

// isRefusedRegister reports whether the cluster has answered that this machine cannot use a register.
func isRefusedRegister(err error) bool {
	refusals := []error{
		persist.ErrUnconfirmed, persist.ErrRemoved, client.ErrOutdated,
		&api.Problem{Code: api.CodePolicyDenied}, &api.Problem{Code: api.CodeEvidenceRefused}, &api.Problem{Code: api.CodeBadRequest},
	}
	return slices.ContainsFunc(refusals, func(refusal error) bool { return errors.Is(err, refusal) })
}

// findDataOwner returns the constraint that owns this build's data: the policy that operators have named, or else the build itself.
func (a *App) findDataOwner(ctx context.Context) (string, error) {
	if heir, err := a.readHeir(ctx); heir != "" || (err != nil && !a.cfg.NoFreshnessUnsafe) {
		return heir, err
	}
	stores.WarnWithoutPolicy(a.Log, a.buildConstraint, HeirRegister+a.cfg.Name, a.cfg.Name, "restart this build, and follow the instructions in its log. Then set Config.Policy in the next build")
	return a.buildConstraint, nil
}

// handoverDir is the directory in which a handover makes the copy of a map.
const handoverDir = "arriving"

// handOverMap transfers a map from this build's constraint to the app's policy. The new map is stored in files. The parameter wrong is the
// error from opening the map with the policy's key. handOverMap returns that error if the map does not belong to this build either.
func (a *App) handOverMap(ctx context.Context, name string, wrong error) error {
	// ErrLostRotation means that the map uses a rotated key. The map then belongs to the policy, because a build's key never rotates.
	if a.buildConstraint == a.Policy || errors.Is(wrong, persist.ErrLostRotation) {
		return wrong
	}
	dir := filepath.Join(a.dataDir, handoverDir)
	s := stores.Handover{Arriving: persist.Dir(dir), Arrive: func(file string) error {
		return durable.Rename(filepath.Join(dir, file), filepath.Join(a.dataDir, file))
	}}
	var from, to, copied error
	s.From, from = a.maps.fileOptions(name, a.keys.ofBuild.keys)
	s.To, to = a.maps.fileOptions(name, a.policyKeys)
	if !a.cfg.NoFreshnessUnsafe {
		s.Copied, copied = a.Cluster.Register(a.buildConstraint, a.cfg.Name+"/copied/"+name)
	}
	inFiles, err := persist.Exists(s.To.Files, s.To.Name)
	if err := errors.Join(from, to, copied, err, durable.MkdirAll(dir, 0o700)); err != nil {
		return err
	}
	if !inFiles && a.maps.database() != nil {
		s.From = a.maps.withDatabase(s.From)
	}
	switch err := s.Move(ctx); {
	case errors.Is(err, stores.ErrOutdated):
		return fmt.Errorf("%w: restore a newer copy of the directory, or delete %s.a to start without its data", err, s.To.Name)
	case errors.Is(err, persist.ErrWrongKey):
		return wrong
	case err != nil:
		return err
	}
	a.Log.Info("a map was handed over to the app's policy: make a new backup, because older backups can no longer be opened", "map", name, "policy", a.Policy)
	return nil
}
