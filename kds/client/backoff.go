package client

import (
	"bytes"
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/internal/pause"
	"github.com/claviger/claviger/internal/refusal"
)

const (
	firstBackoff = time.Second
	// maxBackoff lets a call with the common timeout of 30 seconds outlast any backoff.
	maxBackoff = 27 * time.Second
	// timeToAskAgain is how much of its time a call must have left after a backoff, for the wait to be of use.
	timeToAskAgain = time.Second
	// backoffRecheck is how often a waiting call checks whether the backoff has ended early.
	backoffRecheck = time.Second
)

// refusalBackoff keeps a client from showing refused evidence again in every call. Expired collateral concerns all machines of a
// kind at once, and their handshakes would overload the nodes.
//
// Only a final refusal starts a backoff, so neither an outage nor one host's wrong clock does. It applies to new channels to the
// endpoints that have refused, and only for the evidence that they have refused.
type refusalBackoff struct {
	mu       sync.Mutex
	refusals map[string]*refusedError // by endpoint
	length   time.Duration            // of the last backoff, before jitter
	until    time.Time
}

// withJitter shortens d by up to a fifth, so that clients that have started together drift apart.
func withJitter(d time.Duration) time.Duration { return d - rand.N(d/5+1) }

// end returns when the last backoff ends or has ended. It is zero after a successful handshake.
func (b *refusalBackoff) end() time.Time {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.until
}

// reset ends the backoff, because a node has accepted the evidence.
func (b *refusalBackoff) reset() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.refusals = nil
	b.length = 0
	b.until = time.Time{}
}

// checkEndpoint returns the endpoint's last refusal, if it is too early to show it this evidence again.
func (b *refusalBackoff) checkEndpoint(endpoint string, ev ratls.Evidence) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	last := b.refusals[endpoint]
	if last == nil || time.Until(b.until) <= 0 {
		return nil
	}
	if !bytes.Equal(ev.Quote, last.evidence.Quote) || !bytes.Equal(ev.Collateral, last.evidence.Collateral) {
		return nil
	}
	repeated := *last
	repeated.remembered = true
	return &repeated
}

// noteFinalRefusal takes the errors that have together ended a call, and remembers the refused handshakes among them. It reports
// whether one of them came from checkEndpoint, and not from a node.
func (b *refusalBackoff) noteFinalRefusal(errs []error) (anyRemembered bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, err := range errs {
		r, inHandshake := errors.AsType[*refusedError](err)
		if !inHandshake {
			continue
		}
		if r.remembered {
			anyRemembered = true
			continue
		}
		if time.Until(b.until) <= 0 {
			b.length = min(max(2*b.length, firstBackoff), maxBackoff)
			b.until = time.Now().Add(withJitter(b.length))
			b.refusals = map[string]*refusedError{}
		}
		b.refusals[r.endpoint] = r
	}
	return anyRemembered
}

// raceWithBackoff runs raceEndpoints. If remembered refusals would fail the call, and its deadline allows, it waits for the end of
// the backoff and asks the nodes again. A revoked machine does not wait, because that refusal does not go away.
func (c *Client) raceWithBackoff(ctx context.Context, cl call, first string, onFailure func(error)) error {
	backoffEnd := c.backoff.end() // a later backoff comes from refusals that are newer than this call
	for {
		duringBackoff := !backoffEnd.IsZero() && time.Until(backoffEnd) > 0
		picker := newEndpointPicker(c.endpoints.orderForCall())
		picker.startWith(first)
		picker.majority = c.endpoints.majoritySize()
		err := c.raceEndpoints(ctx, cl, picker, onFailure)
		kind := refusal.KindOf(err)
		if kind == refusal.Other {
			return err
		}

		anyRemembered := c.backoff.noteFinalRefusal(append(picker.refusals(), err))
		mayBeOutdated := duringBackoff && anyRemembered && !kind.IsVerdict()
		if !mayBeOutdated || !lastsUntil(ctx, backoffEnd.Add(timeToAskAgain)) {
			return err
		}
		if len(picker.running) > 0 {
			onFailure(errOvertaken)
		}
		if pause.For(ctx, min(time.Until(backoffEnd), backoffRecheck)) != nil {
			return contextError(ctx, err)
		}
	}
}

func lastsUntil(ctx context.Context, t time.Time) bool {
	deadline, limited := ctx.Deadline()
	return !limited || deadline.After(t)
}
