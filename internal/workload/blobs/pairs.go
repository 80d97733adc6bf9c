package blobs

import (
	"context"
	"time"

	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/pause"
	"github.com/claviger/claviger/internal/workload"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
)

// maxPairs is how many names of key pairs a Ring keeps.
const maxPairs = 64

// PairID identifies a private key of the Ring's policy.
type PairID struct {
	Name, Purpose string
	Counter       uint64
}

// pair is the result of a request for a private key.
type pair struct {
	key any
	err error
}

// PolicySince returns the policy's versions, by an answer to a question that began after t. It ignores SealOffline.
func (r *Ring) PolicySince(ctx context.Context, t time.Time) (workload.Policy, error) {
	s, err := r.stateBy(ctx, t, r.cfg.Session.Allowed)
	if err != nil {
		return workload.Policy{}, err
	}
	return s.Policy, nil
}

// PolicyAfterMiss is PolicySince for a call whose input no known version has opened. Its sender may have seen a rotation first.
// Anybody can cause a miss, so after many of them it waits until the next question is due.
func (r *Ring) PolicyAfterMiss(ctx context.Context, called time.Time) (workload.Policy, error) {
	if s := r.state.Load(); !s.AskedAt.After(called) && !r.fetcher.screen.failures.Take() {
		_ = pause.For(ctx, VersionLease-time.Since(s.AskedAt)) // the question notices the end
	}
	return r.PolicySince(ctx, called)
}

// FollowVersions is workloadkeys.FollowVersions for a result of PolicySince.
func (r *Ring) FollowVersions(ctx context.Context, policy workload.Policy, use func(workload.Policy) error) error {
	ask := func() (workload.Policy, error) { return r.PolicyAfterMiss(ctx, time.Now()) }
	return workloadkeys.FollowVersions(policy, ask, use)
}

// PrivateKey returns what parse has made of a key. The caller has taken the counter from PolicySince, and always passes the same
// function for a purpose.
func PrivateKey[T any](ctx context.Context, r *Ring, id PairID, parse func(secret.Key) (T, error)) (none T, err error) {
	p, found := r.findPair(id)
	if !found {
		p.key, p.err = workload.InTurn(ctx, r.fetching, func(ctx context.Context) (any, error) {
			return r.fetchPair(ctx, id, func(key secret.Key) (any, error) { return parse(key) })
		})
	}
	if p.err != nil {
		return none, p.err
	}
	return p.key.(T), nil
}

// findPair returns a failure only if many requests have failed, so that a program usually works as soon as the approvers have acted.
func (r *Ring) findPair(id PairID) (_ pair, found bool) {
	s := r.state.Load()
	p := s.pairs[id]
	return p.value, p.holds(s) && (p.value.err == nil || !r.fetcher.screen.failures.HasRoom())
}

// fetchPair runs in the Ring's queue for key requests.
func (r *Ring) fetchPair(ctx context.Context, id PairID, parse func(secret.Key) (any, error)) (any, error) {
	if p, found := r.findPair(id); found { // an earlier caller has fetched it
		return p.key, p.err
	}
	before := r.state.Load()
	var p pair
	lifetime := renewalAge
	released, err := r.cfg.Keys.DerivedKey(ctx, id.Name, id.Purpose, id.Counter, before.Live.Counter)
	switch {
	case err == nil:
		p.key, p.err = parse(released)
		released.Destroy()
	case ctx.Err() != nil:
		return nil, err
	default:
		r.fetcher.screen.failures.Take()
		p.err = r.CheckRefusal(ctx, err)
		lifetime = workload.PollInterval
	}
	_, after := r.update(func(s *state) {
		if s.Verdict == nil { // otherwise the host has delayed the key until after the revocation
			s.keepPair(id, remember(p, before, lifetime))
		}
	})
	if after.Verdict != nil {
		return nil, after.Verdict
	}
	return p.key, p.err
}

// keepPair replaces the map, which earlier states share. If that is full, an arbitrary other name leaves it.
func (s *state) keepPair(id PairID, p remembered[pair]) {
	pairs := map[PairID]remembered[pair]{}
	names := map[string]bool{id.Name: true}
	for other, kept := range s.pairs {
		if names[other.Name] || len(names) < maxPairs {
			names[other.Name] = true
			pairs[other] = kept
		}
	}
	pairs[id] = p
	s.pairs = pairs
}
