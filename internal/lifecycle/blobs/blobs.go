// Package blobs keeps the keys of sealed blobs in step with a policy's key versions, for the root package and for App.Seal.
//
// Sealing needs a recent answer from the cluster. Otherwise a host could hide a rotation, and new blobs would get a key that a revoked
// build knows. Unsealing needs no such answer, because a blob names its version.
package blobs

import (
	"cmp"
	"context"
	"sync/atomic"
	"time"

	"github.com/claviger/claviger/enclave/seal"
	"github.com/claviger/claviger/internal/lifecycle/workloadkeys"
	"github.com/claviger/claviger/kds/api"
)

// VersionLease is how long a process may seal without asking the cluster for the newest key version.
const VersionLease = time.Second

// Config describes the blobs of one program.
type Config struct {
	// Keys has the constraint and its live versions. The caller refreshes them in the background, with workloadkeys.Watch.
	Keys *workloadkeys.Keys
	// Name is the key's full name in the cluster.
	Name string
	// Source fetches keys. It passes requests for the cluster through Sealers.PrepareRequest.
	Source seal.Keys
	// RecordHold protects the blobs' versions from retirement. It runs before the first use, and for each new Sealer.
	RecordHold func(context.Context) error
}

// Sealers provides the Sealer for the current key versions. It is safe for concurrent use.
type Sealers struct {
	cfg Config

	leaseLock  contextLock               // lets concurrent callers share one request
	leaseStart atomic.Pointer[time.Time] // when the last answered request to the cluster began

	replaceLock contextLock // lets concurrent callers share one Sealer, and so one key release
	current     atomic.Pointer[cachedSealer]
}

// cachedSealer is a Sealer for one state of the policy's versions. It is replaced when the versions change, so that no old or disabled key
// stays in its cache.
type cachedSealer struct {
	*seal.Sealer
	live      workloadkeys.Span
	epoch     uint64
	inherited string
}

// New returns the Sealers of a program. It does not contact the cluster.
func New(cfg Config) *Sealers {
	return &Sealers{cfg: cfg, leaseLock: make(contextLock, 1), replaceLock: make(contextLock, 1)}
}

// ForSealing returns a Sealer that knows of every rotation that was at least VersionLease before the call.
//
// That Sealer is from the current epoch. After a restore, the versions can look the same as before and yet have other keys.
func (s *Sealers) ForSealing(ctx context.Context) (*seal.Sealer, error) {
	if err := s.renewLease(ctx); err != nil {
		return nil, err
	}
	return s.findOrReplace(ctx, "", s.cfg.Keys.Epoch())
}

// ForUnsealing returns the Sealer for the versions that the process has last seen.
func (s *Sealers) ForUnsealing(ctx context.Context) (*seal.Sealer, error) {
	return s.ForInherited(ctx, "")
}

// ForInherited is like ForUnsealing, but the Sealer also opens the blobs of another constraint, unless that is empty. The caller must
// have checked that the constraint has handed its key over to the policy.
func (s *Sealers) ForInherited(ctx context.Context, constraint string) (*seal.Sealer, error) {
	const anyEpoch = 0 // a blob names its exact key
	return s.findOrReplace(ctx, constraint, anyEpoch)
}

func (s *Sealers) findOrReplace(ctx context.Context, constraint string, minEpoch uint64) (*seal.Sealer, error) {
	if sealer := s.findCached(constraint, minEpoch); sealer != nil {
		return sealer, nil
	}
	if err := s.replaceLock.lock(ctx); err != nil {
		return nil, err
	}
	defer s.replaceLock.unlock()
	if sealer := s.findCached(constraint, minEpoch); sealer != nil {
		return sealer, nil
	}

	live := s.cfg.Keys.Live()
	epoch := s.cfg.Keys.Epoch()
	if err := s.cfg.RecordHold(ctx); err != nil {
		return nil, err
	}
	constraints := []string{s.cfg.Keys.Constraint()}
	inherited := cmp.Or(constraint, s.Inherited())
	if inherited != "" {
		constraints = append(constraints, inherited)
	}
	sealer, err := seal.New(seal.Config{Keys: s.cfg.Source, Constraints: constraints, Name: s.cfg.Name})
	if err != nil {
		return nil, err
	}
	// The previous Sealer stays open for calls that still use it.
	s.current.Store(&cachedSealer{Sealer: sealer, live: live, epoch: epoch, inherited: inherited})
	return sealer, nil
}

// Inherited returns the other constraint whose blobs the current Sealer opens. It is empty if there is none.
func (s *Sealers) Inherited() string {
	if cached := s.current.Load(); cached != nil {
		return cached.inherited
	}
	return ""
}

// findCached returns the current Sealer, or nil if it must be replaced.
func (s *Sealers) findCached(inherited string, minEpoch uint64) *seal.Sealer {
	cached := s.current.Load()
	if cached == nil || cached.live != s.cfg.Keys.Live() || cached.epoch < minEpoch {
		return nil
	}
	if inherited != "" && inherited != cached.inherited {
		return nil
	}
	return cached.Sealer
}

// renewLease asks the cluster for the newest key version, unless the last answer is younger than VersionLease.
func (s *Sealers) renewLease(ctx context.Context) error {
	called := time.Now()
	if s.leaseCovers(called) {
		return nil
	}
	if err := s.leaseLock.lock(ctx); err != nil {
		return err
	}
	defer s.leaseLock.unlock()
	if s.leaseCovers(called) {
		return nil
	}
	began := time.Now()
	if _, err := s.cfg.Keys.Refresh(ctx); err != nil {
		return err
	}
	s.leaseStart.Store(&began)
	return nil
}

func (s *Sealers) leaseCovers(t time.Time) bool {
	start := s.leaseStart.Load()
	return start != nil && t.Sub(*start) < VersionLease
}

// PrepareRequest completes a Sealer's request for a key of the cluster, and protects the requested version if necessary.
func (s *Sealers) PrepareRequest(ctx context.Context, req api.KeyRequest) api.KeyRequest {
	req.Held = true                     // by Config.RecordHold
	req.Root = req.Version.GenerationID // a blob's header names the root that has derived its key
	if req.Constraint == s.cfg.Keys.Constraint() {
		s.protectVersion(ctx, req.Version.Counter)
	}
	return req
}

// protectVersion adds a hold for a blob whose version is older than the common hold of all blobs. That happens if a recovery has lost an
// earlier hold. The blob opens even if this fails.
func (s *Sealers) protectVersion(ctx context.Context, counter uint64) {
	live := s.cfg.Keys.Live()
	isOldButEnabled := live.OldestEnabled() <= counter && counter < live.Newest
	if !isOldButEnabled {
		return
	}
	keyState, err := s.cfg.Keys.Name(ctx, s.cfg.Name)
	if err != nil {
		return
	}
	v := api.Version{Generation: api.FirstGeneration, Counter: counter}
	if counter < keyState.Version().Counter && !keyState.MovedPast(v) {
		_ = keyState.Need(ctx, v) // adds the hold
	}
}

// Close destroys the keys of the current Sealer.
func (s *Sealers) Close() error {
	if cached := s.current.Load(); cached != nil {
		return cached.Close()
	}
	return nil
}

// contextLock is a mutex whose waiters give up when their context ends. Its capacity is 1.
type contextLock chan struct{}

func (l contextLock) lock(ctx context.Context) error {
	select {
	case l <- struct{}{}:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

func (l contextLock) unlock() { <-l }
