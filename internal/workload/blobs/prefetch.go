package blobs

import (
	"context"
	"time"

	"github.com/claviger/claviger/internal/workload"
	"github.com/claviger/claviger/internal/workload/keyroot"
	"github.com/claviger/claviger/kds/api"
)

// maxPrefetched is how many versions Prefetch requests. A program that finishes its rotations has one or two.
const maxPrefetched = 8

// Prefetch fetches the versions that the program's blobs may have, so that they open in an outage that begins before the first call.
// From then on, the Ring also fetches each new version, which another replica may use. Prefetch follows Connect. A failure is left
// for the first call to report.
func (r *Ring) Prefetch(ctx context.Context) {
	r.prefetches.Store(true)
	oldestHeld, err := workload.InTurn(ctx, r.fetching, r.fetcher.readOldestHeld)
	s := r.state.Load()
	if err != nil || oldestHeld == 0 || s.awaitsRepair() {
		return
	}
	if s.sealing == nil {
		if _, err := r.awaitKeyForSealing(ctx, time.Time{}); err != nil {
			return
		}
	}
	oldest := max(oldestHeld, s.OldestEnabled())
	for counter := s.Live.Counter - 1; counter >= oldest && s.Live.Counter-counter < maxPrefetched; counter-- {
		_, err := workload.InTurn(ctx, r.fetching, func(ctx context.Context) (*entry, error) { return r.fetcher.fetchCounter(ctx, counter) })
		if err != nil {
			return
		}
	}
}

// readOldestHeld returns the oldest version that the blobs may have, or 0 if there are none.
func (f *fetcher) readOldestHeld(ctx context.Context) (uint64, error) {
	name, err := f.readHold(ctx, f.state.Load())
	if err != nil {
		return 0, err
	}
	return name.Version().Counter, nil
}

// fetchCounter stores the key with which a version has sealed new blobs.
func (f *fetcher) fetchCounter(ctx context.Context, counter uint64) (*entry, error) {
	s := f.state.Load()
	key, reply, err := keyroot.ForCounter(ctx, heldKeys{f.cfg.Cluster}, f.requestFor(keyID{}, api.Version{}), counter)
	if err != nil {
		return nil, f.CheckRefusal(ctx, err)
	}
	const forSealing = false
	return f.store(s, f.idOf(f.cfg.Keys.Constraint(), reply.Version), key, &reply, forSealing)
}

// prefetchNewVersion fetches the key of new blobs after a rotation, once for each version.
func (r *Ring) prefetchNewVersion(s *state) {
	isDue := r.prefetches.Load() && len(s.keys) > 0 && s.sealing == nil && s.Live.Counter != r.prefetched
	if isDue && !s.awaitsRepair() {
		r.prefetched = s.Live.Counter
		r.fetching.Go(func(ctx context.Context) { _, _ = r.awaitKeyForSealing(ctx, time.Time{}) }) // a call would report the error
	}
}
