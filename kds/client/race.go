package client

import (
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/claviger/claviger/internal/pause"
	"github.com/claviger/claviger/kds/api"
)

// firstPatience is how long a call waits for one node before it also asks the next. It doubles with each further node, so that a cluster
// that is slow as a whole gets few extra requests.
const firstPatience = time.Second

// errOvertaken is the error of an attempt that was still running when another attempt succeeded. The slower node may still have executed
// the request.
var errOvertaken = errors.New("kds client: another node has answered first")

// oneAtATime reports whether the call must go to only one node at a time. A delayed copy of a write to a hold could undo a newer write,
// unless it names a revision. The second copy of a statement could be refused because of the first. Steps of registers name their
// version, so they are safe.
func (cl call) oneAtATime() bool {
	switch r := cl.request.(type) {
	case api.AdminRequest, api.StatementRequest, api.SecretWrite:
		return true
	case api.HoldRequest:
		return r.Set != nil
	}
	return false
}

// raceEndpoints asks the endpoints of the tour until one gives a final answer. A slow attempt continues while the next one starts,
// because it may only be waiting for a slow quote. The caller cancels ctx afterwards.
//
// If a call must go to one node at a time, the endpoints first get a probe that changes nothing. The node that answers first gets the
// call.
func (c *Client) raceEndpoints(ctx context.Context, cl call, t *tour, failed func(error)) error {
	probing := cl.oneAtATime() && len(t.all)+len(t.spare) > 1
	answers, over := make(chan rawAnswer), make(chan struct{})
	defer close(over)
	attempt := func(endpoint string, delay time.Duration) {
		a := noAnswer(endpoint, pause.For(ctx, delay))
		if a.err == nil && probing {
			a = c.probeEndpoint(ctx, endpoint)
		} else if a.err == nil {
			a = c.fetchAnswer(ctx, endpoint, cl)
		}
		select {
		case answers <- a:
		case <-over:
			clear(a.body)
		}
	}
	for patience := firstPatience; ; {
		var late <-chan time.Time
		if ctx.Err() == nil { // after ctx has ended, only wait for the running attempts
			if endpoint, pause, ok := t.nextEndpoint(); ok {
				t.noteAsked(endpoint)
				go attempt(endpoint, pause)
				late = time.After(pause + patience)
			}
		}
		if len(t.running) == 0 {
			if ctx.Err() != nil {
				return contextError(ctx, t.joinErrors())
			}
			return fmt.Errorf("kds client: no endpoint proved to be an available node of cluster %s: %w", c.cfg.ClusterID, t.joinErrors())
		}
		select {
		case <-late:
			patience = min(2*patience, c.cfg.AttemptTimeout)
		case a := <-answers:
			if probing && a.err == nil {
				a = c.fetchAnswer(ctx, a.endpoint, cl)
			}
			if done, err := c.handleAnswer(ctx, cl, t, a, failed); done {
				return err
			}
		}
	}
}

// probeEndpoint sends a request that changes nothing. The answer has no error if a node is there.
func (c *Client) probeEndpoint(ctx context.Context, endpoint string) rawAnswer {
	ctx, cancel := context.WithTimeout(ctx, c.cfg.AttemptTimeout)
	defer cancel()
	_, err := c.revisionOf(ctx, endpoint, math.MaxUint64)
	return noAnswer(endpoint, err)
}

// handleAnswer reports whether the answer of one attempt ends the call.
func (c *Client) handleAnswer(ctx context.Context, cl call, t *tour, a rawAnswer, failed func(error)) (done bool, err error) {
	overtaken := t.noteAnswered(a.endpoint)
	err = a.decodeAndCheck(ctx, cl)
	if err == nil {
		for _, slow := range overtaken {
			c.endpoints.putLast(slow)
		}
		if len(t.running) > 0 {
			failed(errOvertaken)
		}
		c.endpoints.noteSuccess(a.endpoint)
		return true, nil
	}
	f := classifyError(err)
	if f == endsCall {
		return true, err
	}
	if f == needsMajority {
		if agreed := t.countRefusal(a.endpoint, c.endpoints.slotOf(a.server), err); agreed != nil {
			return true, agreed
		}
	}
	failed(err)
	c.endpoints.putLast(a.endpoint)
	if ctx.Err() != nil && f != needsMajority {
		t.noteCutShort(a.endpoint, err)
	} else {
		t.noteFailure(a.endpoint, err)
	}
	return false, nil
}
