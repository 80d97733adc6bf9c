package functions

import (
	"context"
	"errors"
	"fmt"

	"github.com/claviger/claviger/enclave/persist"
)

// One process, the scribe, makes the commits of all hosts: see persist.Courier. Hosts find it by a hash, and need not agree. A host that does not
// reach the scribe commits by itself, and asks the next one afterwards.

const (
	scribeOf     = "commits" // what the hash is about
	scribePulses = 3         // for which a process is not asked again after it has failed
	scribeTries  = 2         // processes that a host passes over, before it takes the fault for its own
)

// errNoScribe: the process does not make the commits of others. It is of an older release, or has no registers.
var errNoScribe = errors.New("functions: this host makes no commits for others")

// scribe returns the way to the process that makes the commits, or nil if this one makes its own.
func (c *common) scribe() persist.Courier {
	c.mu.Lock()
	defer c.mu.Unlock()
	spared := 0
	for _, m := range c.members {
		if m.spared > 0 {
			spared++
		}
	}
	if spared >= scribeTries {
		return nil
	}
	id := c.firstOf([]byte(scribeOf), func(m *member) bool { return m.spared == 0 })
	m := c.members[id]
	if m == nil || id == c.me {
		return nil
	}
	return func(ctx context.Context, message []byte) ([]byte, error) {
		reply, err := c.host.exchange(ctx, m.Address, peerRequest{To: id, Commits: message})
		if err == nil && len(reply.Commits) == 0 {
			err = errNoScribe
		}
		if err != nil && ctx.Err() == nil {
			c.spare(m, err)
		}
		return reply.Commits, err
	}
}

// spare leaves a process alone for a while.
func (c *common) spare(m *member, why error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if m.spared == 0 && !errors.Is(why, errNoScribe) {
		c.host.cfg.Logger.Info("the function host that commits for all gave no answer: the next one is asked for a while", "address", m.Address, "error", why)
	}
	m.spared = scribePulses
}

// commitFor makes the commits of another host, if its request has some.
func (c *common) commitFor(ctx context.Context, message []byte) (answer []byte, err error) {
	if len(message) == 0 || c.heads == nil {
		return nil, nil
	}
	if answer, err = c.heads.Serve(ctx, message); err != nil {
		err = fmt.Errorf("%w: %w", ErrFormat, err)
	}
	return answer, err
}
