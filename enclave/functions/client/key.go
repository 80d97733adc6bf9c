package client

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"
)

const (
	keyMaxAge     = time.Minute      // how long a Client uses the runtime's key before it asks the cluster again
	askKeyTimeout = 30 * time.Second // for Client.AskKey; it outlasts a leader election
)

// runtimeKey is one version of the public key that requests are encrypted to.
type runtimeKey struct {
	public  []byte
	version uint64 // 0 if unknown
}

// cachedKey holds the last result of Client.AskKey.
type cachedKey struct {
	fetchLock chan struct{} // allows one call of AskKey at a time, and guards the next three fields
	fetchedAt time.Time     // when the last successful call began
	failedAt  time.Time     // when the last failed call ended
	failure   error         // of that call
	key       *runtimeKey   // guarded by clientState.mu; nil means the key of the Target
}

// supportsRotation reports whether the keys of a runtime can be rotated, which only a policy allows.
func supportsRotation(runtime string) bool { return strings.HasPrefix(runtime, "POLICY:") }

// knownKey returns the newest key that the Client knows. The caller holds clientState.mu.
func (c *Client) knownKey() runtimeKey {
	state := c.sharedState()
	if state.keyCache.key != nil {
		return *state.keyCache.key
	}
	return runtimeKey{c.Target.RuntimeKey, c.Target.KeyVersion}
}

// currentKey returns the key to encrypt to. If the key can be rotated, the cluster must have named it as the newest within keyMaxAge,
// and after the cutoff. The host can cause an outage, so an older key is no fallback: a revoked build may know it.
func (c *Client) currentKey(ctx context.Context, cutoff time.Time) (runtimeKey, error) {
	if c.AskKey != nil && supportsRotation(c.Target.Runtime) {
		if err := c.refreshKey(ctx, cutoff); err != nil {
			return runtimeKey{}, fmt.Errorf("functions: the cluster has not confirmed the runtime's newest key: %w", err)
		}
	}
	state := c.sharedState()
	state.mu.Lock()
	defer state.mu.Unlock()
	return c.knownKey(), nil
}

// refreshKey calls AskKey and caches the result, unless the cached key is recent and from after the cutoff.
func (c *Client) refreshKey(ctx context.Context, cutoff time.Time) error {
	state := c.sharedState()
	cache := &state.keyCache
	waitingSince := time.Now()
	select {
	case cache.fetchLock <- struct{}{}:
		defer func() { <-cache.fetchLock }()
	case <-ctx.Done():
		return ctx.Err()
	}
	// The monotonic clock stops while the machine is suspended, so the wall clock counts too.
	age := max(time.Since(cache.fetchedAt), time.Since(cache.fetchedAt.Round(0)))
	if age < keyMaxAge && cache.fetchedAt.After(cutoff) {
		return nil
	}
	if cache.failedAt.After(waitingSince) { // callers share a failure, or each would wait for its own timeout in turn
		return cache.failure
	}

	limited, cancel := context.WithTimeout(ctx, askKeyTimeout)
	defer cancel()
	began := time.Now()
	reply, err := c.AskKey(limited)
	if err != nil {
		if ctx.Err() == nil { // one caller's cancellation must not fail the others
			cache.failedAt = time.Now()
			cache.failure = err
		}
		return err
	}
	if err := c.Target.CheckEpoch(reply.Epoch); err != nil {
		return err
	}
	cache.fetchedAt = began
	state.mu.Lock()
	defer state.mu.Unlock()
	cache.key = &runtimeKey{reply.PublicKey, reply.Version.Counter}
	return nil
}

// withKey calls send with the runtime's key. If the host cannot decrypt the request and the cluster has a different key, it
// calls send again with that key.
//
// The host's refusal proves nothing, so send must encrypt the same message both times. The runtime then runs it at most once,
// like any request that is delivered twice.
func (c *Client) withKey(ctx context.Context, send func(key []byte) error) error {
	key, err := c.currentKey(ctx, time.Time{})
	if err != nil {
		return err
	}
	err = send(key.public)
	p, ok := errors.AsType[*Problem](err)
	cannotDecrypt := ok && p.Code == CodeCannotOpen
	if !cannotDecrypt || !supportsRotation(c.Target.Runtime) {
		return err
	}
	if c.AskKey == nil {
		return fmt.Errorf("%w; if the policy's keys were retired, ask the cluster for Target.RuntimeKey again, or set Client.AskKey", err)
	}
	newest, askErr := c.currentKey(ctx, time.Now())
	switch {
	case askErr != nil:
		return fmt.Errorf("%w; the runtime's key may have been retired: %v", err, askErr)
	case !bytes.Equal(newest.public, key.public):
		return send(newest.public)
	}
	return err
}
