package client

import (
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/claviger/claviger/internal/exchange"
	"github.com/claviger/claviger/internal/pause"
	"github.com/claviger/claviger/internal/threads"
	"github.com/claviger/claviger/kds/api"
)

// attemptStack is about as large as the stack that an attempt uses.
type attemptStack [8 << 10]byte

// errOvertaken is the error of an attempt that was still running when another attempt succeeded. The slower node may still have executed
// the request.
var errOvertaken = errors.New("kds client: another node has answered first")

// oneAtATime reports whether the call must go to only one node at a time. A delayed copy of a write to a hold (see
// Client.Hold) could undo a newer write, unless the write specifies the revision that it replaces. An offer of keys does not change
// that revision. A delayed list for a repair could undo a newer one too. The second copy of a statement could be refused because of
// the first. Operations on a rollback register specify the register's version, so sending them twice is safe.
func (cl call) oneAtATime() bool {
	switch r := cl.request.(type) {
	case api.AdminRequest, api.StatementRequest, api.SecretWrite, api.RepairRequest:
		return true
	case api.HoldRequest:
		return r.Set != nil && (r.Revision == nil || len(r.Set.Wrapped) > 0)
	}
	return false
}

// raceEndpoints asks the endpoints that picker chooses, until one gives a final answer. It passes the error of each failed
// attempt to onFailure. A slow attempt continues while the next one starts, because it may only be waiting for a slow
// quote. A final answer cancels the other attempts, and their handshakes.
//
// If a call must go to one node at a time, the endpoints first get a probe that changes nothing. The node that answers first gets
// the call.
func (c *Client) raceEndpoints(ctx context.Context, cl call, picker *endpointPicker, onFailure func(error)) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(exchange.ErrNotNeeded) // a context that has already ended keeps its cause
	probing := cl.oneAtATime() && len(picker.all) > 1
	answers := make(chan rawAnswer)
	finished := make(chan struct{})
	defer close(finished)

	fetch := func(endpoint string) rawAnswer {
		return c.askWithCollateral(ctx, func() rawAnswer { return c.fetchAnswer(ctx, endpoint, cl) })
	}
	attempt := func(endpoint string, delay time.Duration) {
		threads.GrowStack[attemptStack]()
		var a rawAnswer
		switch err := pause.For(ctx, delay); {
		case err != nil:
			a = noAnswer(endpoint, err)
		case probing:
			a = c.askWithCollateral(ctx, func() rawAnswer { return c.probeEndpoint(ctx, endpoint) })
		default:
			a = fetch(endpoint)
		}
		select {
		case answers <- a:
		case <-finished:
			clear(a.body)
		}
	}

	if err := c.awaitFirstQuote(ctx); err != nil {
		return err
	}
	timer := c.newHedgeTimer()
	for {
		var check <-chan time.Time
		if ctx.Err() == nil { // after ctx has ended, only wait for the running attempts
			if endpoint, delay, ok := picker.nextEndpoint(); ok {
				picker.noteAsked(endpoint)
				go attempt(endpoint, delay)
				check = time.After(timer.start(endpoint, delay))
			}
		}
		if len(picker.running) == 0 {
			if ctx.Err() != nil {
				return contextError(ctx, picker.joinErrors())
			}
			return fmt.Errorf("kds client: no endpoint proved to be an available node of cluster %s: %w", c.cfg.ClusterID, picker.joinErrors())
		}
		a, answered := awaitAnswer(answers, check, &timer)
		if !answered {
			continue
		}
		if probing && a.err == nil {
			a = fetch(a.endpoint)
		}
		overtook := picker.running[0] != a.endpoint
		done, err := c.handleAnswer(ctx, cl, picker, a, onFailure)
		if done && err == nil && !overtook && !probing { // otherwise the time says nothing about the cluster's load
			c.hedging.noteLatency(time.Since(timer.began)-timer.handshakeTime(), timer.hasHedged)
		}
		if done && err == nil && timer.noteSuccess(a.endpoint, overtook) {
			// Another node gets the longer wait. Otherwise a host could answer just after each hedge, and keep its clients.
			c.endpoints.putLast(a.endpoint)
			c.leader.noteFailure(a.endpoint)
		}
		if done {
			return err
		}
	}
}

// awaitAnswer reports false if it is time to ask another endpoint. It waits without a limit if check is nil.
func awaitAnswer(answers <-chan rawAnswer, check <-chan time.Time, timer *hedgeTimer) (rawAnswer, bool) {
	for {
		select {
		case a := <-answers:
			return a, true
		case <-check:
		}
		wait := timer.check()
		if wait == 0 {
			return rawAnswer{}, false
		}
		check = time.After(wait)
	}
}

// probeEndpoint sends a request that changes nothing. The result never has a body, and has no error if a node has answered.
func (c *Client) probeEndpoint(ctx context.Context, endpoint string) rawAnswer {
	ctx, cancel := context.WithTimeout(ctx, c.cfg.AttemptTimeout)
	defer cancel()
	_, err := c.revisionOf(ctx, endpoint, math.MaxUint64) // no cached revision is that high, so this always sends a request
	return noAnswer(endpoint, err)
}

// handleAnswer decodes the answer of one attempt, and records its outcome in picker and in the order of the endpoints. If the
// answer ends the call, done is true, and err is the result of the call.
func (c *Client) handleAnswer(ctx context.Context, cl call, picker *endpointPicker, a rawAnswer, onFailure func(error)) (done bool, err error) {
	overtaken := picker.noteAnswered(a.endpoint)
	if a.isShed {
		c.leader.noteFailure(a.endpoint)
	}
	err = a.decodeAndCheck(ctx, cl)
	if err == nil {
		for _, slow := range overtaken {
			c.endpoints.putLast(slow)
			c.leader.noteFailure(slow)
		}
		if len(picker.running) > 0 {
			onFailure(errOvertaken)
		}
		c.endpoints.noteSuccess(a.endpoint)
		c.cfg.Stragglers.noteAnswer(a.endpoint, overtaken)
		return true, nil
	}
	c.leader.noteFailure(a.endpoint)
	class := classifyError(err)
	if class == endsCall {
		return true, err
	}
	if class == needsMajority {
		if agreed := picker.countRefusal(a.endpoint, c.endpoints.slotOf(a.server), err); agreed != nil {
			return true, agreed
		}
	}
	onFailure(err)
	c.endpoints.putLast(a.endpoint)
	if ctx.Err() != nil && class != needsMajority {
		picker.noteInterrupted(a.endpoint, err)
	} else {
		picker.noteFailure(a.endpoint, err)
	}
	return false, nil
}
