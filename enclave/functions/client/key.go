package client

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"
)

const (
	keyMaxAge     = time.Minute     // how long a Client uses the runtime's key before it asks the cluster again
	askKeyTimeout = 5 * time.Second // for Client.AskKey
)

// runtimeKey is one version of the public key that requests are encrypted to.
type runtimeKey struct {
	public  []byte
	version uint64 // 0 if unknown
}

// cachedKey holds the last result of Client.AskKey.
type cachedKey struct {
	fetchMu   sync.Mutex // allows one call of AskKey at a time, and guards fetchedAt
	fetchedAt time.Time
	key       *runtimeKey // guarded by clientState.mu; nil means the key of the Target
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

// currentKey returns the key to encrypt to. It first asks the cluster, unless it has already asked since the cutoff. If that
// fails, it returns the last known key together with the error.
func (c *Client) currentKey(ctx context.Context, cutoff time.Time) (_ runtimeKey, err error) {
	if c.AskKey != nil && supportsRotation(c.Target.Runtime) {
		err = c.refreshKey(ctx, cutoff)
	}
	state := c.sharedState()
	state.mu.Lock()
	defer state.mu.Unlock()
	return c.knownKey(), err
}

// refreshKey calls AskKey and caches the result, unless AskKey has already been called since the cutoff.
func (c *Client) refreshKey(ctx context.Context, cutoff time.Time) error {
	state := c.sharedState()
	state.keyCache.fetchMu.Lock()
	defer state.keyCache.fetchMu.Unlock()
	if state.keyCache.fetchedAt.After(cutoff) {
		return nil
	}
	limited, cancel := context.WithTimeout(ctx, askKeyTimeout)
	defer cancel()
	began := time.Now()
	reply, err := c.AskKey(limited)
	// A failed attempt also counts as a fetch. The exception is an attempt that this caller has cancelled, which must not keep
	// other callers from asking.
	if ctx.Err() == nil {
		state.keyCache.fetchedAt = began
	}
	if err != nil {
		return err
	}
	state.mu.Lock()
	defer state.mu.Unlock()
	state.keyCache.key = &runtimeKey{reply.PublicKey, reply.Version.Counter}
	return nil
}

// withKey calls send with the runtime's key. If the host cannot decrypt the request and the cluster has a different key, it
// calls send again with that key.
//
// The host's refusal proves nothing, so send must encrypt the same message both times. The runtime then runs it at most once,
// like any request that is delivered twice.
func (c *Client) withKey(ctx context.Context, send func(key []byte) error) error {
	key, _ := c.currentKey(ctx, time.Now().Add(-keyMaxAge)) // calls continue while the cluster is unreachable
	err := send(key.public)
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
	case !bytes.Equal(newest.public, key.public):
		return send(newest.public)
	case askErr != nil:
		return fmt.Errorf("%w; the runtime's key may have been retired, and the cluster did not return the newest one: %v", err, askErr)
	}
	return err
}
