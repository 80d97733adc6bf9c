// Package workloadkeystest provides an in-memory policy, for tests of code that holds keys.
package workloadkeystest

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"maps"
	"sync"

	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
	"github.com/claviger/claviger/kds/api"
)

// Policy imitates a cluster's record of one policy. It is safe for concurrent use.
type Policy struct {
	name string

	mu    sync.Mutex
	live  workloadkeys.Span
	holds map[workloadkeys.Holder]uint64
}

// NewPolicy returns a policy that was never rotated. Its keys are derived from its name.
func NewPolicy(name string) *Policy {
	return &Policy{name: name, live: workloadkeys.First, holds: map[workloadkeys.Holder]uint64{}}
}

// Rotate adds a version.
func (p *Policy) Rotate() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.live.Newest++
}

// Retire retires all versions except the newest. It fails if a holder needs one of them.
func (p *Policy) Retire() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	for h, version := range p.holds {
		if h.Kind != workloadkeys.Backup && version >= p.live.Oldest && version < p.live.Newest {
			return fmt.Errorf("%s %s needs version %d", h.Kind, h.Name, version)
		}
	}
	p.live.Oldest = p.live.Newest
	return nil
}

// RetireUnsafe retires all versions except the newest, even if a holder needs them.
func (p *Policy) RetireUnsafe() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.live.Oldest = p.live.Newest
}

// Disable disables all versions except the newest, until Enable is called.
func (p *Policy) Disable() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.live.Disabled = p.live.Newest - 1
}

// Enable enables the disabled versions again.
func (p *Policy) Enable() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.live.Disabled = 0
}

// Holds returns all holders with their versions.
func (p *Policy) Holds() map[workloadkeys.Holder]uint64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return maps.Clone(p.holds)
}

// Keys returns the keys as one process sees them. Like a real process, it notices a rotation only after Refresh.
func (p *Policy) Keys() *Keys {
	p.mu.Lock()
	defer p.mu.Unlock()
	return &Keys{policy: p, seen: p.live}
}

// Keys is a workloadkeys.Source, and a workloadkeys.Unversioned.
type Keys struct {
	policy *Policy
	seen   workloadkeys.Span // guarded by policy.mu
}

var _ workloadkeys.Source = (*Keys)(nil)

// Live implements workloadkeys.Source.
func (k *Keys) Live() workloadkeys.Span {
	k.policy.mu.Lock()
	defer k.policy.mu.Unlock()
	return k.seen
}

// Refresh implements workloadkeys.Source.
func (k *Keys) Refresh(context.Context) (workloadkeys.Span, error) {
	k.policy.mu.Lock()
	defer k.policy.mu.Unlock()
	k.seen = k.policy.live
	return k.seen, nil
}

// At implements workloadkeys.Source. All keys have 32 bytes.
func (k *Keys) At(_ context.Context, name, purpose string, version uint64) (secret.Key, error) {
	k.policy.mu.Lock()
	defer k.policy.mu.Unlock()
	if live := k.policy.live; version < live.Oldest || version > live.Newest {
		return secret.Key{}, fmt.Errorf("no version %d of %s: there are %d to %d", version, name, live.Oldest, live.Newest)
	}
	if version <= k.policy.live.Disabled {
		k.policy.holds[workloadkeys.Holder{Kind: api.HolderAsked, Name: name}] = version
		return secret.Key{}, api.NewProblem(api.CodeDisabled, fmt.Sprintf("version %d of the keys is disabled, until the approvers run 'claviger key enable %s'"+
			"; a revoked build that has had this version could then forge data", version, k.policy.name))
	}
	sum := sha256.Sum256(fmt.Appendf(nil, "%q %q %q %d", k.policy.name, name, purpose, version))
	return secret.New(sum[:])
}

// Key implements workloadkeys.Unversioned.
func (k *Keys) Key(ctx context.Context, name, purpose string) (secret.Key, error) {
	return k.At(ctx, name, purpose, k.Live().Newest)
}

// Held implements workloadkeys.Source.
func (k *Keys) Held(_ context.Context, h workloadkeys.Holder) (uint64, error) {
	k.policy.mu.Lock()
	defer k.policy.mu.Unlock()
	return k.policy.holds[h], nil
}

// Hold implements workloadkeys.Source.
func (k *Keys) Hold(_ context.Context, h workloadkeys.Holder, version uint64) error {
	k.policy.mu.Lock()
	defer k.policy.mu.Unlock()
	if k.policy.holds[h] = version; version == 0 {
		delete(k.policy.holds, h)
	}
	return nil
}

// MoveHold implements workloadkeys.Source.
func (k *Keys) MoveHold(_ context.Context, h workloadkeys.Holder, from, to uint64) error {
	k.policy.mu.Lock()
	defer k.policy.mu.Unlock()
	if held := k.policy.holds[h]; held != 0 && held < from {
		return workloadkeys.ErrLowered
	}
	k.policy.holds[h] = to
	return nil
}

// Pin implements workloadkeys.Source.
func (k *Keys) Pin(_ context.Context, name string, first uint64) (uint64, error) {
	k.policy.mu.Lock()
	defer k.policy.mu.Unlock()
	h := workloadkeys.Holder{Kind: workloadkeys.Program, Name: name}
	if k.policy.holds[h] == 0 {
		k.policy.holds[h] = first
	}
	return k.policy.holds[h], nil
}

// ForWriting imitates workloadkeys.Keys.ForWriting.
func (k *Keys) ForWriting(_ context.Context, name string) (uint64, error) {
	k.policy.mu.Lock()
	defer k.policy.mu.Unlock()
	h := workloadkeys.Holder{Kind: workloadkeys.Program, Name: name}
	k.policy.holds[h] = max(cmp.Or(k.policy.holds[h], k.policy.live.Newest), k.policy.live.Oldest)
	return k.policy.holds[h], nil
}

// Moved imitates workloadkeys.Keys.Moved.
func (k *Keys) Moved(ctx context.Context, name string, version uint64) error {
	return k.Hold(ctx, workloadkeys.Holder{Kind: workloadkeys.Program, Name: name}, version)
}

// ForReading imitates workloadkeys.Keys.ForReading in a cluster that was never recovered.
func (k *Keys) ForReading(_ context.Context, name string, counter uint64) (bool, error) {
	k.policy.mu.Lock()
	defer k.policy.mu.Unlock()
	return counter >= k.policy.holds[workloadkeys.Holder{Kind: workloadkeys.Program, Name: name}] && counter <= k.policy.live.Newest, nil
}
