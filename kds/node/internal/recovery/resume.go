package recovery

import (
	"context"
	"errors"
	"slices"

	"github.com/claviger/claviger/kds"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/state"
)

// Resumable returns the newest history (log of an old server) and its root secrets, for a simulated cluster that continues
// in the same epoch. The history is nil if a recovery is needed: entries are lost, operators have ended the epoch, or an
// earlier recovery was interrupted.
func Resumable(ctx context.Context, c Config, manifest *api.Manifest) (*History, *kds.Secrets, error) {
	r := &recovery{Config: c, manifest: manifest, survivors: NewSurvivors(&c)}
	if err := r.unwrapRoots(ctx); err != nil {
		return nil, nil, err
	}
	r.gatherHistories(ctx)
	if err := errors.Join(ctx.Err(), r.refreshProofs()); err != nil {
		return nil, nil, err
	}
	if r.newest == nil {
		return nil, nil, nil
	}
	h := r.newest
	view := h.Outcome.Machine.View()
	// An epoch is fully open once a node was admitted in it. Members from earlier epochs have Admitted == 0.
	opened := slices.ContainsFunc(view.Members, func(m state.Member) bool { return m.Admitted > 0 })
	if !opened || view.Ended {
		return nil, nil, nil
	}
	losesEntries := h.describeLoss(h, r.histories) != ""
	hasOtherRoots := r.roots.generationFor(h) != view.Generation
	if losesEntries || hasOtherRoots {
		return nil, nil, nil
	}
	return h, r.roots.secretsFor(h), nil
}
