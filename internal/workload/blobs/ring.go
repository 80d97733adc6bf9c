// Package blobs keeps the keys of a program's sealed blobs, for the root package and for App.Seal, and the private halves of
// its key pairs.
//
// A Ring makes four promises, which TestRingKeepsItsPromises checks on generated sequences:
//
//  1. A key that was in use keeps unsealing for at least 30 minutes of an outage.
//  2. A revoked build that reaches the cluster stops within 10 seconds.
//  3. Requests to the cluster do not grow with the number of bad blobs.
//  4. Every change of state is logged once, and Ready reports it.
//
// DESIGN.md has the rules behind them.
package blobs

import (
	"cmp"
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/claviger/claviger/enclave/seal"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/workload"
	"github.com/claviger/claviger/internal/workload/blobkey"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

const (
	// VersionLease is how long a process may seal without asking the cluster for the newest key version.
	VersionLease = workload.Lease
	// OfflineLimit is how long keys stay in memory after the cluster's last answer.
	OfflineLimit = time.Hour

	renewalAge = 30 * time.Minute // at which a key that is in use is requested again
)

// Config describes the blobs of one program.
type Config struct {
	Cluster *client.Client
	// Keys has the constraint of new blobs, and Session asks about it. Several Rings can share both.
	Keys    *workloadkeys.Keys
	Session *workload.Session
	// Name is the key's full name in the cluster.
	Name string
	Log  *slog.Logger
	// Offline replaces OfflineLimit, unless it is zero.
	Offline time.Duration

	// RecordHold lists the blobs' versions in the inventory. It runs before the first key request, and again after the versions
	// have changed. Calls do not overlap.
	RecordHold func(context.Context, *workloadkeys.Name) error
	// Inheritance is nil unless blobs of another constraint can be the program's own.
	Inheritance Inheritance
}

// Inheritance provides the keys that another constraint has handed over. Its calls do not overlap.
type Inheritance interface {
	// Check returns nil if the constraint's blobs are the program's own, and otherwise usually blobkey.ErrOtherConstraint.
	// It may use what the cluster has said in answer to a request that began at notBefore or later.
	Check(ctx context.Context, constraint string, notBefore time.Time) error
	// Key returns a key of a constraint that has passed Check.
	Key(ctx context.Context, req api.KeyRequest) (secret.Key, api.KeyReply, error)
}

// Ring has the keys of a program's blobs, and a Sealer that uses them. It is safe for concurrent use.
type Ring struct {
	cfg    Config
	sealer *seal.Sealer

	mu    sync.Mutex // serializes changes of state
	state atomic.Pointer[state]

	fetching      *workload.Queue // for all requests about the Ring's name
	fetcher       fetcher
	checksHold    atomic.Bool // observe has started checkHold
	prefetches    atomic.Bool // Prefetch has been called
	hasPrefetched atomic.Bool // and no outage has interrupted it
	prefetched    uint64      // the last version that prefetchNewVersion has tried

	startWatching func() // at the first use
	stopObserving func()
}

// New returns the Ring of a program. It sends no request until it is used. The caller closes it.
func New(cfg Config) (_ *Ring, err error) {
	cfg.Offline = cmp.Or(cfg.Offline, OfflineLimit)
	r := &Ring{cfg: cfg, fetching: cfg.Session.NewQueue(seal.ErrClosed)}
	r.state.Store(&state{})
	r.fetcher = fetcher{Ring: r, screen: screen{Ring: r, refusals: map[keyID]remembered[error]{}}}
	r.sealer, err = seal.NewWithCache(r, cfg.Keys.Constraint(), cfg.Name)
	if err != nil {
		return nil, err
	}
	r.startWatching = sync.OnceFunc(func() {
		cfg.Session.StartPolling()
		r.fetching.Go(r.renewKeys)
	})
	r.stopObserving = cfg.Session.Observe(r.observe)
	return r, nil
}

// Sealer returns the Sealer, which takes its keys from the Ring.
func (r *Ring) Sealer() *seal.Sealer { return r.sealer }

// Connect asks the Session's first question, about the hold of the blobs. If that hold exists, the answer carries the key of new blobs.
// It precedes all other calls.
func (r *Ring) Connect(ctx context.Context) error {
	var name *workloadkeys.Name
	err := r.cfg.Session.Connect(ctx, func(ctx context.Context) (_ api.HoldReply, err error) {
		name, err = r.cfg.Keys.NameAndNewestKey(ctx, r.cfg.Name, seal.Purpose)
		if err != nil {
			return api.HoldReply{}, err
		}
		hold := name.View()
		return api.HoldReply{Epoch: hold.Epoch, Live: hold.Live, Unconfirmed: hold.Unconfirmed}, nil
	})
	if err != nil {
		return err
	}
	r.startWatching()
	_, _ = workload.InTurn(ctx, r.fetching, func(ctx context.Context) (bool, error) { // a call would report the error
		s := r.state.Load()
		r.fetcher.noteHold(name, s)
		return r.fetcher.adoptKey(ctx, s, name)
	})
	return nil
}

// AwaitFirstAnswer does the work of Connect and Prefetch for a Ring that other callers may be using already. It returns at once if that
// is done, or cannot be done now. The error only says that ctx has ended; Ready has the answer.
func (r *Ring) AwaitFirstAnswer(ctx context.Context) error {
	r.startWatching()
	if _, err := r.cfg.Session.Since(ctx, time.Time{}); err != nil {
		return err
	}
	isReady := func() bool { return r.state.Load().Err == nil && r.Ready() == nil }
	if !r.hasPrefetched.Load() && isReady() {
		r.Prefetch(ctx)
		r.hasPrefetched.Store(ctx.Err() == nil && isReady())
	}
	return nil
}

// ForSealing implements blobkey.Cache, by the rule of workload.Session.ForWriting.
func (r *Ring) ForSealing(ctx context.Context) (*blobkey.Key, error) {
	t := time.Now().Add(-VersionLease)
	if s := r.state.Load(); s.sealing != nil && !s.awaitsRepair() && r.cfg.Session.MayWrite(s.Standing, t) {
		return s.sealing.use(), nil
	}
	e, err := r.awaitKeyForSealing(ctx, t)
	if err != nil {
		return nil, err
	}
	return e.use(), nil
}

func (r *Ring) awaitKeyForSealing(ctx context.Context, t time.Time) (*entry, error) {
	for {
		s, err := r.stateBy(ctx, t, r.cfg.Session.ForWriting)
		if err != nil {
			return nil, err
		}
		if s.sealing != nil {
			return s.sealing, nil
		}
		_, err = workload.InTurn(ctx, r.fetching, func(ctx context.Context) (struct{}, error) {
			return struct{}{}, r.fetcher.fetchForSealing(ctx)
		})
		if err != nil {
			return nil, err
		}
	}
}

// stateBy returns a state from which the key of a new blob may be chosen. A method of the Session decides what is recent enough.
func (r *Ring) stateBy(ctx context.Context, t time.Time, rule func(context.Context, time.Time) (*workload.Standing, error)) (*state, error) {
	if err := r.fetching.Err(); err != nil {
		return nil, err
	}
	r.startWatching()
	if _, err := rule(ctx, t); err != nil {
		return nil, cmp.Or(r.fetching.Err(), err)
	}
	if r.state.Load().awaitsRepair() {
		if err := r.checkHold(ctx); err != nil {
			return nil, err
		}
	}
	s := r.state.Load()
	if s.awaitsRepair() {
		return nil, workloadkeys.ErrUnconfirmed
	}
	return s, nil
}

// checkHold finds out whether the hold of the blobs is confirmed.
func (r *Ring) checkHold(ctx context.Context) error {
	_, err := workload.InTurn(ctx, r.fetching, func(ctx context.Context) (*workloadkeys.Name, error) {
		return r.fetcher.readHold(ctx, r.state.Load())
	})
	return err
}

// ForUnsealing implements blobkey.Cache. It needs the cluster only for a key that the Ring lacks, because a blob names its key.
func (r *Ring) ForUnsealing(ctx context.Context, constraint string, v api.Version) (*blobkey.Key, error) {
	id := r.idOf(constraint, v)
	if e := r.state.Load().keys[id]; e != nil {
		return e.use(), nil
	}
	if id.inherited != "" && r.cfg.Inheritance == nil {
		return nil, blobkey.ErrOtherConstraint
	}
	r.startWatching()
	called := time.Now()
	return workload.InTurn(ctx, r.fetching, func(ctx context.Context) (*blobkey.Key, error) {
		return r.fetcher.fetchForBlob(ctx, id, v, called)
	})
}

// NewestVersion returns the counter that a new blob would get now.
func (r *Ring) NewestVersion(ctx context.Context) (uint64, error) {
	return r.NewestVersionSince(ctx, time.Now().Add(-VersionLease))
}

// NewestVersionSince returns the newest counter, by an answer to a question that began after t.
func (r *Ring) NewestVersionSince(ctx context.Context, t time.Time) (uint64, error) {
	policy, err := r.PolicySince(ctx, t)
	return policy.Live.Counter, err
}

// CheckRefusal is workload.Session.CheckRefusal.
func (r *Ring) CheckRefusal(ctx context.Context, err error) error {
	return r.cfg.Session.CheckRefusal(ctx, err)
}

// Ready returns nil, or why the Ring cannot seal. It reports the cluster's last answer, and does not wait.
func (r *Ring) Ready() error {
	s := r.state.Load()
	switch {
	case r.fetching.Err() != nil:
		return r.fetching.Err()
	case s.Verdict != nil:
		return s.Verdict
	case s.Err != nil && s.sealing != nil && r.cfg.Session.MayWriteOffline():
		return nil
	case s.Err != nil:
		return s.Err
	case s.awaitsRepair():
		return workloadkeys.ErrUnconfirmed
	}
	return nil
}

// Close ends all requests, and destroys the keys. Further calls fail with seal.ErrClosed.
func (r *Ring) Close() {
	r.fetching.Close()
	r.stopObserving()
	r.update((*state).dropAllKeys)
}
