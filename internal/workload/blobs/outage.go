package blobs

import (
	"context"
	"time"

	"github.com/claviger/claviger/internal/refusal"
	"github.com/claviger/claviger/internal/workload/keyroot"
	"github.com/claviger/claviger/kds/api"
)

// This file prepares a Ring for an outage, and seals during one.

const (
	// maxPrefetched is how many versions Prefetch requests. A program that finishes its rotations has one or two.
	maxPrefetched = 8
	// briefWait is how long sealing waits for the cluster, if it could also use the key of the last answer.
	briefWait = 2 * time.Second
)

// Prefetch fetches the versions that the program's blobs may have, so that they open in an outage that begins before the first call.
// From then on, the Ring also fetches each new version, which another replica may use. Prefetch follows Connect. A failure is left
// for the first call to report.
func (r *Ring) Prefetch(ctx context.Context) {
	r.prefetches.Store(true)
	s := r.state.Load()
	oldestHeld := s.oldestHeld
	if !s.hasReadHold {
		oldestHeld = r.askAboutHold(ctx).oldestHeld
	}
	if oldestHeld == 0 || s.unconfirmed {
		return
	}
	if _, err := r.awaitKeyForSealing(ctx); err != nil {
		return
	}
	oldest := max(oldestHeld, s.oldestEnabled())
	for counter := s.live.Counter - 1; counter >= oldest && s.live.Counter-counter < maxPrefetched; counter-- {
		_, err := runInTurn(ctx, r, r.fetching, func(ctx context.Context) (*entry, error) { return r.fetcher.fetchCounter(ctx, counter) })
		if err != nil {
			return
		}
	}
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
func (r *Ring) prefetchNewVersion(tried *uint64) {
	s := r.state.Load()
	isDue := r.prefetches.Load() && len(s.keys) > 0 && s.sealing == nil && s.live.Counter != *tried
	if isDue && r.obstacleToSealing(s) == nil {
		*tried = s.live.Counter
		r.spawn(func() { _, _ = r.awaitKeyForSealing(r.lifetime) }) // a call would report the error
	}
}

// keyForOutage returns the key that may seal without an answer from the cluster, or nil.
func (r *Ring) keyForOutage() *entry {
	s := r.state.Load()
	last := r.lastFailure.Load()
	isClosed := last != nil && refusal.RepairOf(*last) != refusal.NoRepair
	knowsOfChange := s.verdict != nil || s.unconfirmed || isClosed || s.epoch < r.cfg.Keys.Epoch()
	if knowsOfChange || time.Since(s.answeredAt) >= r.cfg.SealOffline {
		return nil
	}
	return s.sealing
}

// awaitKeyBriefly returns the key of new blobs without a long wait, if Config.SealOffline permits that. Otherwise it returns nil.
func (r *Ring) awaitKeyBriefly(ctx context.Context) *entry {
	if r.keyForOutage() != nil && r.state.Load().err == nil { // the outage is not known yet
		ctx, cancel := context.WithTimeout(ctx, briefWait)
		defer cancel()
		if e, err := r.awaitKeyForSealing(ctx); err == nil {
			return e
		}
	}
	return r.keyForOutage()
}
