package stores

import (
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
)

// Rotation re-encrypts all stores of one owner with the newest version of their keys, while the owner keeps serving. It records in
// the cluster which version the stores still need, so that approvers know what they can disable. That record is called a hold.
//
// A hold on the newest version does not prove that the rotation is still finished, because older copies of the stores may have been
// restored since. So each start checks all stores, until the old versions are retired. It does so with UpToDate if it can, and
// otherwise with a pass that rekeys each store. During that pass, the hold is on the oldest version that is not retired.
//
// Only a whole pass raises the hold. That also applies if another process has lowered it, or a recovery of the cluster has lost it.
type Rotation struct {
	// Keys must be refreshed by the owner: see workload.Session.
	Keys workloadkeys.Source
	// Holder returns the name under which approvers see these stores. The name must stay the same after a restart, a move to
	// another machine, a store migration and a restore.
	Holder func() (string, error)
	// List returns the names of all stores, including closed stores.
	List func(context.Context) ([]string, error)
	// Rekey opens a store and moves it to the newest key version. It must return nil for a store that is gone or belongs to another
	// owner. It must fail for a copy that the store's rollback register does not name, because the current copy may need an old key.
	Rekey func(ctx context.Context, store string) error
	// UpToDate is optional, and is meant to be cheaper than Rekey. It reports whether a store is known to need no older key than the
	// given version. It must not re-encrypt an outdated store, because no hold protects that store yet. It need not read the
	// rollback register, because its answer never raises the hold.
	UpToDate func(ctx context.Context, store string, version uint64) bool
	Log      *slog.Logger

	mu             sync.Mutex
	outdatedStores map[string]uint64 // store name → the old key version that it was opened with
	sawOutdated    atomic.Bool       // an outdated store has been opened since the last pass was finished

	// Only Run uses the following fields.
	oldestNeeded  uint64    // the oldest key version that the stores need; 0 before the first hold is recorded
	recordedAt    time.Time // when the cluster recorded oldestNeeded; zero if it has not
	targetVersion uint64    // the goal of the current pass over all stores; 0 before the first pass
	storesLeft    []string  // the stores that this pass has not rekeyed yet
	failingSince  time.Time // the first failure in this pass; zero if there was none
	heldBefore    uint64    // the hold that this process has last found in the cluster
}

const (
	// pollInterval is the time between two polls. A poll reads only the cached versions, and does not ask the cluster.
	pollInterval = time.Second
	// recordInterval is how often the hold is renewed. A recovery can lose it.
	recordInterval = time.Minute
	maxBackoff     = time.Minute
	// maxRetryTime is how long failures may hold up a pass. After that, the pass is repeated before it raises the hold, because a
	// store that it has finished may since have been restored from a backup.
	maxRetryTime = 10 * time.Minute
)

const finishedMessage = "all stores have moved to the newest key version"

// Opened must be called when the owner has opened a store, with the key version that the store needs. That can be an old version,
// because the store was restored, or was copied from elsewhere.
func (r *Rotation) Opened(store string, needs uint64) {
	if needs >= r.Keys.Live().Newest {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.outdatedStores == nil {
		r.outdatedStores = map[string]uint64{}
	}
	r.outdatedStores[store] = needs
	r.sawOutdated.Store(true)
}

// Needs returns the key version that a store still needs. If some pages are still encrypted with earlier keys, the result is the
// previous version.
func Needs(s *persist.Stats) uint64 {
	if s.OlderPages {
		return s.KeyVersion - 1
	}
	return s.KeyVersion
}

// Recorded returns the oldest version that the stores need, according to their hold. Without a hold, it returns the oldest live
// version.
func (r *Rotation) Recorded(ctx context.Context) (uint64, error) {
	name, err := r.Holder()
	if err != nil {
		return 0, err
	}
	ctx, cancel := context.WithTimeout(ctx, recordInterval)
	defer cancel()
	needs, err := r.Keys.Held(ctx, workloadkeys.Holder{Kind: workloadkeys.Store, Name: name})
	return max(needs, r.Keys.Live().Oldest), err
}

// Run rotates the stores and updates the hold, until ctx ends.
func (r *Rotation) Run(ctx context.Context) {
	delay := pollInterval
	for {
		err := r.runDueSteps(ctx)
		if err == nil {
			delay = pollInterval
		} else {
			// The first failure is not logged. If the cluster refuses this process at startup, the process exits with a better
			// message.
			firstFailure := delay == pollInterval
			delay = min(2*delay, maxBackoff)
			if !firstFailure && ctx.Err() == nil {
				r.Log.Warn("the stores have not moved to the newest key version, or the cluster has not recorded that; retrying",
					"left", len(r.storesLeft), "error", err)
			}
		}

		select {
		case <-ctx.Done():
			return
		case <-time.After(delay):
		}
	}
}

// runDueSteps does one round of Run's work.
func (r *Rotation) runDueSteps(ctx context.Context) error {
	// 1. First protect any old version that a store needs. If that fails, the stores are re-encrypted anyway.
	live := r.Keys.Live()
	startErr := r.skipFinishedPass(ctx, live)
	if err := ctx.Err(); err != nil {
		return err // an interrupted check leaves the hold as it is
	}
	foundOutdated, holdErr := r.updateHold(ctx, live)
	holdErr = errors.Join(startErr, holdErr)

	// 2. Begin a pass if there is a new version, or an outdated store that the last pass has not seen.
	if r.targetVersion == 0 && live.Oldest == live.Newest {
		r.targetVersion = live.Newest // skip the pass, because only one version is live and every readable store uses it
	}
	if r.targetVersion != live.Newest || (foundOutdated && len(r.storesLeft) == 0) {
		list, err := r.List(ctx)
		if err != nil {
			return errors.Join(holdErr, err)
		}
		// With a random order, processes that use the same database share the work.
		rand.Shuffle(len(list), func(i, j int) { list[i], list[j] = list[j], list[i] })
		r.targetVersion = live.Newest
		r.storesLeft = list
		r.failingSince = time.Time{}
	}

	// 3. Rekey each store. A store that fails does not stop the others.
	began := time.Now()
	count := len(r.storesLeft)
	rekeyErr := r.rekeyStoresLeft(ctx)
	if err := errors.Join(holdErr, rekeyErr); err != nil {
		if r.failingSince.IsZero() {
			r.failingSince = time.Now()
		}
		return err
	}

	// 4. Only now raise the hold to targetVersion, which releases the old versions. Skip that if the hold is there already, if
	// another outdated store was opened meanwhile, or if the pass was held up for too long.
	if r.oldestNeeded >= r.targetVersion || r.oldestOutdatedVersion() != 0 {
		return nil
	}
	if !r.failingSince.IsZero() && time.Since(r.failingSince) > maxRetryTime {
		r.targetVersion = 0 // begins a new pass
		return nil
	}
	from := r.oldestNeeded
	r.oldestNeeded = r.targetVersion
	err := r.writeHold(ctx, from)
	if errors.Is(err, workloadkeys.ErrLowered) {
		return err // the next round finds the lower hold, and begins a new pass
	}
	message := finishedMessage
	sawOutdated := r.sawOutdated.Swap(false)
	if sawOutdated || r.heldBefore < r.targetVersion { // otherwise this pass has only confirmed an earlier one
		message += ". When 'claviger key inventory' shows no other holder of the old version, make a new backup. " +
			"Then disable the old version with 'claviger key disable'"
	}
	r.Log.Info(message, "version", r.targetVersion, "stores", count, "took", time.Since(began).Round(time.Millisecond))
	return err
}

// skipFinishedPass acts only before this process writes its first hold. It adopts a hold on the newest version if no store has been
// replaced by an older copy since an earlier pass recorded that hold.
func (r *Rotation) skipFinishedPass(ctx context.Context, live workloadkeys.Span) error {
	if r.oldestNeeded != 0 || live.Oldest == live.Newest {
		return nil
	}
	held, err := r.Recorded(ctx)
	if err != nil {
		return err
	}
	r.heldBefore = held

	began := time.Now()
	if held == live.Newest && r.allUpToDate(ctx, held) {
		r.oldestNeeded = held
		r.targetVersion = held
		r.recordedAt = began
		r.Log.Info(finishedMessage, "version", held, "took", time.Since(began).Round(time.Millisecond))
	}
	return nil
}

// allUpToDate reports whether all stores are known to need no older key than the given version.
func (r *Rotation) allUpToDate(ctx context.Context, version uint64) bool {
	if r.UpToDate == nil {
		return false
	}
	list, err := r.List(ctx)
	if err != nil {
		return false // the pass lists the stores again, and reports the error
	}
	for _, store := range list {
		if ctx.Err() != nil || !r.UpToDate(ctx, store, version) {
			return false
		}
	}
	return true
}

// updateHold writes the stores' hold if it is missing, too high or due for renewal. It never raises the hold. It also reports
// whether a store with an old key version was opened.
func (r *Rotation) updateHold(ctx context.Context, live workloadkeys.Span) (foundOutdated bool, err error) {
	oldest := r.oldestOutdatedVersion()
	foundOutdated = oldest != 0
	// A hold protects its version and all later ones. A version that is already retired cannot be protected any more.
	coversStores := !foundOutdated || max(oldest, live.Oldest) >= r.oldestNeeded
	if r.oldestNeeded != 0 && coversStores && time.Since(r.recordedAt) < recordInterval {
		return foundOutdated, nil
	}

	if foundOutdated {
		r.oldestNeeded = min(r.oldestNeeded, oldest)
	}
	r.oldestNeeded = min(max(r.oldestNeeded, live.Oldest), live.Newest) // only a live version can be held
	if r.oldestNeeded == live.Oldest {
		const fromAnyVersion = 0
		return foundOutdated, r.writeHold(ctx, fromAnyVersion)
	}

	// Another process may have lowered the hold, for a copy of the stores that this process cannot see.
	held, err := r.Recorded(ctx)
	switch {
	case err != nil && foundOutdated:
		held = live.Oldest // the store needs protection now, and this is the only value that cannot raise the hold
	case err != nil:
		return foundOutdated, err
	}
	r.heldBefore = held
	if held < r.oldestNeeded {
		r.oldestNeeded = held
		r.targetVersion = 0 // begins a new pass
	}
	return foundOutdated, r.writeHold(ctx, r.oldestNeeded) // it may have been lowered again since the read
}

// writeHold records oldestNeeded in the cluster, unless the hold is on a version older than from. After a failure, the next call of
// updateHold tries again.
func (r *Rotation) writeHold(ctx context.Context, from uint64) error {
	r.recordedAt = time.Time{}
	name, err := r.Holder()
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, recordInterval)
	defer cancel()
	holder := workloadkeys.Holder{Kind: workloadkeys.Store, Name: name}
	if err := r.Keys.MoveHold(ctx, holder, from, r.oldestNeeded); err != nil {
		return err
	}
	r.recordedAt = time.Now()
	return nil
}

// oldestOutdatedVersion returns the oldest version in outdatedStores, or 0 if no store is outdated.
func (r *Rotation) oldestOutdatedVersion() (oldest uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, needs := range r.outdatedStores {
		if oldest == 0 || needs < oldest {
			oldest = needs
		}
	}
	return oldest
}

// rekeyStoresLeft tries each store of the pass once, and returns the first failure.
func (r *Rotation) rekeyStoresLeft(ctx context.Context) (first error) {
	// Add the outdated stores to a pass that is under way, because List may not have returned them.
	if len(r.storesLeft) > 0 {
		r.mu.Lock()
		for store := range r.outdatedStores {
			r.storesLeft = append(r.storesLeft, store)
		}
		r.mu.Unlock()
	}

	tried := map[string]bool{}
	var failed []string
	for _, store := range r.storesLeft {
		if tried[store] {
			continue
		}
		tried[store] = true
		if err := r.rekeyStore(ctx, store); err != nil {
			// A store with a retired key also counts as failed, because a newer copy may exist elsewhere.
			failed = append(failed, store)
			if first == nil {
				first = &storeError{store, err}
			}
			continue
		}
		r.mu.Lock()
		delete(r.outdatedStores, store)
		r.mu.Unlock()
	}
	r.storesLeft = failed
	return first
}

// rekeyStore calls Rekey, unless ctx has ended.
func (r *Rotation) rekeyStore(ctx context.Context, store string) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	return r.Rekey(ctx, store)
}

// storeError adds the name of a store to an error.
type storeError struct {
	store string
	err   error
}

func (e *storeError) Error() string { return e.store + ": " + e.err.Error() }
func (e *storeError) Unwrap() error { return e.err }
