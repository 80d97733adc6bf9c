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
	keyTime    = time.Minute     // how long a Client relies on the runtime's key
	askKeyTime = 5 * time.Second // for Client.AskKey
)

// runtimeKey is one version of the public key that requests are sealed to.
type runtimeKey struct {
	public  []byte
	version uint64 // 0: not known
}

// askedKey is the last answer of Client.AskKey.
type askedKey struct {
	asking sync.Mutex // one question at a time; guards at
	at     time.Time
	key    *runtimeKey // guarded by Client.mu; nil means the key of the Target
}

// rotates reports whether the keys of a runtime can be rotated.
func rotates(runtime string) bool { return strings.HasPrefix(runtime, "POLICY:") }

// knownKey returns the newest key that the Client knows. The caller holds knowledge.mu.
func (c *Client) knownKey() runtimeKey {
	known := c.known()
	if known.newest.key != nil {
		return *known.newest.key
	}
	return runtimeKey{c.Target.RuntimeKey, c.Target.KeyVersion}
}

// currentKey returns the key to seal to. It asks the cluster first, unless it has done so after since. The key is valid beside an error.
func (c *Client) currentKey(ctx context.Context, since time.Time) (_ runtimeKey, err error) {
	if c.AskKey != nil && rotates(c.Target.Runtime) {
		err = c.askKey(ctx, since)
	}
	known := c.known()
	known.mu.Lock()
	defer known.mu.Unlock()
	return c.knownKey(), err
}

func (c *Client) askKey(ctx context.Context, since time.Time) error {
	known := c.known()
	known.newest.asking.Lock()
	defer known.newest.asking.Unlock()
	if known.newest.at.After(since) {
		return nil
	}
	limited, cancel := context.WithTimeout(ctx, askKeyTime)
	defer cancel()
	began := time.Now()
	reply, err := c.AskKey(limited)
	if ctx.Err() == nil { // a caller that has given up must not make the others go without
		known.newest.at = began
	}
	if err != nil {
		return err
	}
	known.mu.Lock()
	defer known.mu.Unlock()
	known.newest.key = &runtimeKey{reply.PublicKey, reply.Version.Counter}
	return nil
}

// withKey sends a request with the runtime's key. If the host cannot open it and the cluster has another key, it sends the request again.
//
// The host's refusal proves nothing. So send must seal the same message both times: the runtime takes it once, as any request
// that is delivered twice.
func (c *Client) withKey(ctx context.Context, send func(key []byte) error) error {
	key, _ := c.currentKey(ctx, time.Now().Add(-keyTime)) // calls go on while the cluster is away
	err := send(key.public)
	if p, ok := errors.AsType[*Problem](err); !ok || p.Code != CodeCannotOpen || !rotates(c.Target.Runtime) {
		return err
	}
	if c.AskKey == nil {
		return fmt.Errorf("%w; if the policy's keys were retired, ask the cluster for Target.RuntimeKey again, or set Client.AskKey", err)
	}
	newest, asking := c.currentKey(ctx, time.Now())
	switch {
	case !bytes.Equal(newest.public, key.public):
		return send(newest.public)
	case asking != nil:
		return fmt.Errorf("%w; the runtime's key may have been retired, and the cluster did not return the newest one: %v", err, asking)
	}
	return err
}
