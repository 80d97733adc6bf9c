// Package blobs keeps the keys of a program's sealed blobs, for the root package and for App.Seal.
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
	"github.com/claviger/claviger/internal/workload/blobkey"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

const (
	// VersionLease is how long a process may seal without asking the cluster for the newest key version.
	VersionLease = time.Second
	// OfflineLimit is how long keys stay in memory after the cluster's last answer.
	OfflineLimit = time.Hour

	pollInterval   = 5 * time.Second
	renewalAge     = 30 * time.Minute // at which a key that is in use is requested again
	requestTimeout = 10 * time.Second // longer than an election, which should not count as an outage
)

// Config describes the blobs of one program.
type Config struct {
	Cluster *client.Client
	// Keys has the constraint of new blobs. The Ring keeps its live versions up to date.
	Keys *workloadkeys.Keys
	// Name is the key's full name in the cluster.
	Name string
	Log  *slog.Logger
	// Offline replaces OfflineLimit, unless it is zero.
	Offline time.Duration
	// SealOffline is how long after the cluster's last answer the Ring still seals with the version of that answer.
	SealOffline time.Duration
	// OwnerLogsOutages leaves it to the caller to log when an outage or a refusal begins and ends.
	OwnerLogsOutages bool

	// AddHint adds a remedy to the cluster's refusal of this build.
	AddHint func(context.Context, error) error
	// RecordHold protects the blobs' versions from retirement. It runs before the first key request, and again after the versions
	// have changed. Calls do not overlap.
	RecordHold func(context.Context, *workloadkeys.Name) error
	// SealsUnconfirmed leaves it to RecordHold to refuse while the policy awaits its repair. Otherwise the Ring seals nothing then,
	// because the restore may have lost a rotation.
	SealsUnconfirmed bool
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

	asking        queue // for questions about the policy
	fetching      queue // for key requests
	fetcher       fetcher
	prefetches    atomic.Bool           // Prefetch has been called
	hasPrefetched atomic.Bool           // and no outage has interrupted it
	rechecks      allowance             // of questions that only confirm bad news
	lastFailure   atomic.Pointer[error] // of an attempt at one node, since the last answer

	lifetime     context.Context
	end          context.CancelCauseFunc
	startWatcher func()
	running      sync.WaitGroup
}

// New returns the Ring of a program. It sends no request until it is used. The caller closes it.
func New(cfg Config) (_ *Ring, err error) {
	cfg.Offline = cmp.Or(cfg.Offline, OfflineLimit)
	r := &Ring{cfg: cfg, asking: make(queue, 1), fetching: make(queue, 1)}
	r.state.Store(&state{})
	r.fetcher = fetcher{Ring: r, screen: screen{Ring: r, refusals: map[keyID]remembered[error]{}}}
	r.lifetime, r.end = context.WithCancelCause(context.Background())
	r.startWatcher = sync.OnceFunc(func() { r.spawn(r.watch) })

	keys := struct {
		seal.Keys
		blobkey.Cache
	}{cfg.Cluster, r}
	r.sealer, err = seal.New(seal.Config{Keys: keys, Constraints: []string{cfg.Keys.Constraint()}, Name: cfg.Name})
	if err != nil {
		r.end(seal.ErrClosed)
		return nil, err
	}
	return r, nil
}

// Sealer returns the Sealer, which takes its keys from the Ring.
func (r *Ring) Sealer() *seal.Sealer { return r.sealer }

// Connect asks the cluster whether it allows this build. Unlike later calls, it logs no failure, which its caller explains.
func (r *Ring) Connect(ctx context.Context) error {
	a := r.askAboutHold(ctx)
	if a.err != nil {
		return a.err
	}
	r.noteAnswer(a)
	r.startWatcher()
	return nil
}

// AwaitFirstAnswer does the work of Connect and Prefetch for a Ring that other callers may be using already. It returns at once if that
// is done, or cannot be done now. The error only says that ctx has ended; Ready has the answer.
func (r *Ring) AwaitFirstAnswer(ctx context.Context) error {
	neverAsked := time.Time{}
	if !r.state.Load().askedAt.After(neverAsked) {
		if _, err := r.askUnlessAskedSince(ctx, justAfter(neverAsked), r.askAboutHold); err != nil {
			return err
		}
	}
	isReady := func() bool {
		now, _ := r.state.Load().condition()
		return now == ready
	}
	if !r.hasPrefetched.Load() && isReady() {
		r.Prefetch(ctx)
		r.hasPrefetched.Store(ctx.Err() == nil && isReady())
	}
	return nil
}

// ForSealing implements blobkey.Cache. The key reflects every rotation that was at least VersionLease before the call. Otherwise a
// host could hide a rotation, and new blobs would get a key that a revoked build knows. Config.SealOffline accepts that for a while.
func (r *Ring) ForSealing(ctx context.Context) (*blobkey.Key, error) {
	if s := r.state.Load(); s.sealing != nil && r.maySealWithoutAsking(s) {
		return s.sealing.use(), nil
	}
	if e := r.awaitKeyBriefly(ctx); e != nil {
		return e.use(), nil
	}
	e, err := r.awaitKeyForSealing(ctx)
	if err != nil {
		return nil, err
	}
	return e.use(), nil
}

func (r *Ring) awaitKeyForSealing(ctx context.Context) (*entry, error) {
	called := time.Now()
	for {
		s, err := r.stateForSealing(ctx, called)
		if err != nil {
			return nil, err
		}
		if s.sealing != nil {
			return s.sealing, nil
		}
		_, err = runInTurn(ctx, r, r.fetching, func(ctx context.Context) (struct{}, error) {
			return struct{}{}, r.fetcher.fetchForSealing(ctx, called)
		})
		if err != nil {
			return nil, err
		}
	}
}

func (r *Ring) maySealWithoutAsking(s *state) bool {
	if !r.cfg.Keys.Governed() { // its keys change only with a restore
		return s.epoch >= r.cfg.Keys.Epoch()
	}
	return r.obstacleToSealing(s) == nil && time.Since(s.askedAt) < VersionLease
}

func (r *Ring) obstacleToSealing(s *state) error {
	if s.err == nil && s.unconfirmed && !r.cfg.SealsUnconfirmed {
		return workloadkeys.ErrUnconfirmed
	}
	return s.err
}

// stateForSealing returns a state that is recent enough to choose the key of a new blob.
func (r *Ring) stateForSealing(ctx context.Context, called time.Time) (*state, error) {
	s, err := r.recentState(ctx, called)
	if err != nil {
		return nil, err
	}
	if s.err == nil && s.epoch < r.cfg.Keys.Epoch() { // another request of this process has met the nodes of a restore
		s, err = r.stateSince(ctx, justAfter(s.askedAt))
		if err != nil {
			return nil, err
		}
	}
	return s, r.obstacleToSealing(s)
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
	called := time.Now()
	return runInTurn(ctx, r, r.fetching, func(ctx context.Context) (*blobkey.Key, error) {
		return r.fetcher.fetchForBlob(ctx, id, v, called)
	})
}

// NewestVersion returns the counter that a new blob would get now.
func (r *Ring) NewestVersion(ctx context.Context) (uint64, error) {
	s, err := r.stateForSealing(ctx, time.Now())
	if err != nil {
		return 0, err
	}
	return s.live.Counter, nil
}

// Ready returns nil, or why the Ring cannot seal. It reports the cluster's last answer, and does not wait.
func (r *Ring) Ready() error {
	now, reason := r.state.Load().condition()
	if now == away && r.keyForOutage() != nil {
		return nil
	}
	return reason
}

// Close ends all requests, and destroys the keys. Further calls fail with seal.ErrClosed.
func (r *Ring) Close() {
	r.mu.Lock()
	r.end(seal.ErrClosed)
	r.mu.Unlock()
	r.running.Wait()
	r.update(func(s *state) {
		s.err = seal.ErrClosed
		s.verdict = nil
		s.dropKeys(everyKey)
	})
}

// spawn runs work in a goroutine that Close waits for. It reports false if the Ring is closed.
func (r *Ring) spawn(work func()) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.lifetime.Err() != nil {
		return false
	}
	r.running.Go(work)
	return true
}
