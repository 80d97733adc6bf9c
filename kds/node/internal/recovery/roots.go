package recovery

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"

	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/kds"
	"github.com/claviger/claviger/kds/node/internal/wrapped"
	"github.com/claviger/claviger/kds/state"
)

// ErrShares says that shares and wrapped roots do not give back the roots.
var ErrShares = errors.New("node: the shares do not give back the roots")

// unwrap asks for shares until they give back the roots.
func (r *recovery) unwrap(ctx context.Context) error {
	// Whether the policy in force names this code is in the archives, which are
	// closed yet: who holds a share looks now, and prepare looks later.
	var refused error
	for {
		shares, err := r.Shares(ctx, refused)
		if err != nil {
			return err
		}
		held, err := r.rootsFrom(shares)
		if err == nil {
			for _, s := range held {
				r.roots.hold(s)
			}
			return nil
		}
		if ctx.Err() != nil {
			return err
		}
		refused = err
	}
}

// rootsFrom opens every file of wrapped roots that the shares open.
func (r *recovery) rootsFrom(shares []kds.Share) ([]*kds.Secrets, error) {
	var held []*kds.Secrets
	var failed error
	for _, name := range r.Wrapped {
		raw, err := durable.Read(name, wrapped.MaxSize)
		var s *kds.Secrets
		if err == nil {
			s, err = kds.UnwrapSecrets(raw, shares, r.IdentityKey)
		}
		if err != nil {
			failed = errors.Join(failed, fmt.Errorf("%s: %w", name, err))
			continue
		}
		held = append(held, s)
	}
	if len(held) == 0 {
		return nil, fmt.Errorf("%w: %w", ErrShares, failed)
	}
	if failed != nil {
		r.Log.Warn("some wrapped roots were of no use", "reason", failed)
	}
	return held, nil
}

// roots are all that were given back, the most generations first.
type roots []*kds.Secrets

// hold keeps roots, once.
func (rs *roots) hold(s *kds.Secrets) {
	ids := s.GenerationIDs()
	for _, have := range *rs {
		if slices.Equal(have.GenerationIDs(), ids) && slices.Equal(have.RootEpochs(), s.RootEpochs()) {
			return
		}
	}
	*rs = append(*rs, s)
	slices.SortStableFunc(*rs, func(a, b *kds.Secrets) int { return cmp.Compare(b.Generation(), a.Generation()) })
}

// of are the roots of a history, nil if none are held. Two sets may have the same
// generations: of epochs that both went on from the same one.
func (rs roots) of(h *History) *kds.Secrets {
	v := h.Outcome.Machine.View()
	for _, s := range rs {
		if fitting(s, v) == nil && entitled(s, h) == nil {
			return s
		}
	}
	return nil
}

// check refuses a history whose roots are not among those held; before any are, a
// survivor has to hand them over, and is held to them then.
func (rs roots) check(h *History) error {
	if len(rs) == 0 || rs.of(h) != nil {
		return nil
	}
	var why error
	for _, s := range rs {
		why = errors.Join(why, cmp.Or(fitting(s, h.Outcome.Machine.View()), entitled(s, h)))
	}
	return why
}

// generationFor is the newest root generation that is held for a history, here or
// by the survivor whose it is: a server holds the generations of its state.
func (rs roots) generationFor(h *History) uint64 {
	if s := rs.of(h); s != nil {
		return s.Generation()
	}
	if len(rs) > 0 {
		return 0
	}
	return h.Outcome.Machine.View().Generation
}

// tellLeftBehind tells of roots that fit the source, too, and are not carried on:
// of an epoch that this recovery gives up, beside another one that it gives up.
func (rs roots) tellLeftBehind(log *slog.Logger, source state.View, carried *kds.Secrets) {
	for _, s := range rs {
		if fitting(s, source) == nil && carried.Check(s.GenerationIDs()) != nil {
			log.Error("ROOTS ARE LEFT BEHIND: of two epochs that this recovery gives up, the new one carries on the roots of one. Keep the wrapped roots of the other",
				"file", wrapped.FileOf(s))
		}
	}
}

// fitting says why roots are not those of a history: it has committed to others,
// or to more. They may be more than it has: those of an epoch that is given up,
// whose numbers are not used again.
func fitting(s *kds.Secrets, v state.View) error {
	file := wrapped.Pattern
	if n := uint64(len(v.GenerationIDs)); n > 0 && n == v.Generation { // else its newest root has no id yet
		file = wrapped.File(n, v.GenerationIDs[n-1])
	}
	err := s.Check(v.GenerationIDs)
	if held := s.Generation(); err == nil && held < v.Generation { // below the level that has ids
		err = fmt.Errorf("they are of generation %d, the history is of generation %d", held, v.Generation)
	}
	if err != nil {
		return fmt.Errorf("%w: the roots that were given back do not belong to this history: %w; bring %s, of a node of its epoch", ErrRefused, err, file)
	}
	return nil
}
