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

// ErrShares means that the shares do not decrypt the wrapped roots, which are the root secrets, encrypted to the recovery key.
var ErrShares = errors.New("node: the shares do not restore the roots")

// unwrapRoots asks for shares until they decrypt the wrapped roots.
func (r *recovery) unwrapRoots(ctx context.Context) error {
	// The node policy in force is in the archives, which are still encrypted. So each operator must check this enclave's
	// code before sealing a share to it. prepareFirstMember checks the code again later.
	var refused error
	for {
		shares, err := r.Shares(ctx, refused)
		if err != nil {
			return err
		}
		held, err := r.rootsFrom(shares)
		if err == nil {
			for _, s := range held {
				r.roots.addOnce(s)
			}
			return nil
		}
		if ctx.Err() != nil {
			return err
		}
		refused = err
	}
}

// rootsFrom decrypts the files of wrapped roots with the shares. It fails only if no file can be decrypted.
func (r *recovery) rootsFrom(shares []kds.Share) ([]*kds.Secrets, error) {
	var held []*kds.Secrets
	var failed error
	for _, name := range r.Wrapped {
		s, err := r.unwrapFile(name, shares)
		if err != nil {
			failed = errors.Join(failed, fmt.Errorf("%s: %w", name, err))
			continue
		}
		held = append(held, s)
	}
	if len(held) == 0 {
		return nil, fmt.Errorf("%w: %w", ErrShares, failed)
	}
	if wrong := kds.WrongShares(shares); len(wrong) > 0 {
		r.Log.Warn("some shares are wrong, and were left out. Their operators need new shares", "shares", wrong)
	}
	if failed != nil {
		r.Log.Warn("some wrapped roots could not be used", "reason", failed)
	}
	return held, nil
}

func (r *recovery) unwrapFile(name string, shares []kds.Share) (*kds.Secrets, error) {
	raw, err := durable.Read(name, wrapped.MaxSize)
	if err != nil {
		return nil, err
	}
	return kds.UnwrapSecrets(raw, shares, r.IdentityKey)
}

// rootSets are all recovered sets of roots. The set with the most generations comes first.
type rootSets []*kds.Secrets

func (rs *rootSets) addOnce(s *kds.Secrets) {
	ids := s.GenerationIDs()
	for _, have := range *rs {
		if slices.Equal(have.GenerationIDs(), ids) && slices.Equal(have.RootEpochs(), s.RootEpochs()) {
			return
		}
	}
	*rs = append(*rs, s)
	slices.SortStableFunc(*rs, func(a, b *kds.Secrets) int { return cmp.Compare(b.Generation(), a.Generation()) })
}

// secretsFor returns the roots of a history (the log of an old server), or nil. It compares root ids, and not only
// generation numbers, because two recoveries from the same epoch make different roots with the same number.
func (rs rootSets) secretsFor(h *History) *kds.Secrets {
	v := h.Outcome.Machine.View()
	for _, s := range rs {
		if checkRootsFit(s, v) == nil && checkMayGetNewestRoot(s, h) == nil {
			return s
		}
	}
	return nil
}

// checkHasRootsOf refuses a history whose roots are not in rs. It returns nil while rs is empty. A survivor (an old server
// that still runs) must then hand over the roots, and they are checked at that time.
func (rs rootSets) checkHasRootsOf(h *History) error {
	if len(rs) == 0 || rs.secretsFor(h) != nil {
		return nil
	}
	var why error
	for _, s := range rs {
		fitErr := checkRootsFit(s, h.Outcome.Machine.View())
		newestRootErr := checkMayGetNewestRoot(s, h)
		why = errors.Join(why, cmp.Or(fitErr, newestRootErr))
	}
	return why
}

// generationFor returns the newest root generation that is held for a history. While this enclave has no roots, it returns
// the generation of the history's state, which the survivor holds. It returns 0 if no held roots fit the history.
func (rs rootSets) generationFor(h *History) uint64 {
	if s := rs.secretsFor(h); s != nil {
		return s.Generation()
	}
	if len(rs) > 0 {
		return 0
	}
	return h.Outcome.Machine.View().Generation
}

// logAbandonedRoots logs an error for each set of roots that the new epoch loses. Two earlier recoveries may have started from the same
// history, and each added a root. The new epoch can keep only one of these sets.
func (rs rootSets) logAbandonedRoots(log *slog.Logger, source state.View, carried *kds.Secrets) {
	for _, s := range rs {
		fitsSource := checkRootsFit(s, source) == nil
		allCarriedOver := carried.Check(s.GenerationIDs()) == nil
		if fitsSource && !allCarriedOver {
			log.Error(
				"ROOTS ARE LEFT BEHIND: this recovery abandons two epochs, and the new epoch inherits the roots of only one. Keep the wrapped roots of the other",
				"file", wrapped.FileOf(s))
		}
	}
}

// checkRootsFit checks that s has all roots that the history has committed to. v is the state of that history. Extra roots are
// allowed. They belong to a discarded epoch, and their generation numbers are not used again.
func checkRootsFit(s *kds.Secrets, v state.View) error {
	// A refusal names the file to copy. Its exact name is known only if the history has the id of its newest root.
	file := wrapped.Pattern
	if n := uint64(len(v.GenerationIDs)); n > 0 && n == v.Generation {
		file = wrapped.File(n, v.GenerationIDs[n-1])
	}
	refuse := func(why error) error {
		return fmt.Errorf("%w: the restored roots do not belong to this history: %w; copy %s from a node of its epoch", ErrRefused, why, file)
	}
	if err := s.Check(v.GenerationIDs); err != nil {
		return refuse(err)
	}
	if held := s.Generation(); held < v.Generation { // below state.LevelRoots, Check cannot notice a missing root
		return refuse(fmt.Errorf("they are of generation %d, the history is of generation %d", held, v.Generation))
	}
	return nil
}
