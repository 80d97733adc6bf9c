package app

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/handover"
)

// HeirRegister, with the app's Name behind it, is the register by which people hand the data of an app without Config.Policy to a policy. It
// belongs to the constraint of the build, and holds the policy's id: only the build itself and the cluster's operators can write it. Its name says
// what operators sign, since the command that they give comes from a log that the host may have changed.
const HeirRegister = "enclave/app/readable-by-policy/"

// heir returns whom the data of this build belongs to: the policy that operators have named, or the build alone.
func (a *App) heir(ctx context.Context, own string) (string, error) {
	r, err := a.Cluster.Register(own, HeirRegister+a.cfg.Name)
	if err != nil {
		return "", err
	}
	if heir, err := handover.Heir(ctx, r); heir != "" || err != nil && !a.cfg.NoFreshnessUnsafe {
		return heir, err
	}
	a.Log.Warn("only this very build can read the app's data. To let the next build read it, create a policy that names both, let the cluster's operators give the command, start this build again, and set Config.Policy in the next one",
		"build", own, "command", handover.Command(own, HeirRegister+a.cfg.Name, "ID-OF-THE-POLICY"))
	return own, nil
}

// arriving is the directory in which a map is made that takes the place of another one.
const arriving = "arriving"

// takeOver moves a map that is bound to this very build to the app's policy.
func (a *App) takeOver(ctx context.Context, name string, o persist.Options, wrong error) (*persist.Map, error) {
	own, err := a.place.Constraint(ctx)
	if err != nil || own == a.Policy {
		return nil, errors.Join(wrong, err)
	}
	before, err := a.options(ctx, name, own)
	if err != nil {
		return nil, errors.Join(wrong, err)
	}
	defer before.Key.Destroy()
	if there, err := persist.Exists(o.Files, o.Name); err != nil {
		return nil, err
	} else if !there && a.table != nil {
		before = a.inTable(before)
	}
	dir := filepath.Join(a.data, arriving)
	if err := durable.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	s := handover.Store{From: before, To: o, Arriving: persist.Dir(dir), Arrive: func(file string) error {
		return durable.Rename(filepath.Join(dir, file), filepath.Join(a.data, file))
	}}
	if !o.NoFreshnessUnsafe {
		if s.Copied, err = a.Cluster.Register(own, a.cfg.Name+"/copied/"+name); err != nil {
			return nil, err
		}
	}
	switch err := s.Move(ctx); {
	case errors.Is(err, handover.ErrOutdated):
		return nil, fmt.Errorf("%w: put back a newer copy of the directory, or delete %s.a to begin anew", err, o.Name)
	case err != nil:
		return nil, err
	}
	a.Log.Info("a map was moved to the app's policy: make a new backup, since older ones open no more", "map", name, "policy", a.Policy)
	return persist.Open(ctx, o)
}
