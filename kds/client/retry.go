package client

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptrace"
	"time"

	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/internal/refusal"
	"github.com/claviger/claviger/kds/api"
)

const (
	firstPause = 50 * time.Millisecond // after the first fruitless round over all endpoints; doubles from there
	lastPause  = 2 * time.Second
	maxHops    = 3 // hints followed in one round: two nodes that name each other must not spin us
)

// The paths that a client with Config.AnyMember may use.
const (
	pathCluster = "/v1/cluster"
	pathAdmin   = "/v1/admin/statements"
)

// call is one request and what its reply must satisfy. The reply is checked against the highest epoch seen when the
// request was sent.
type call struct {
	method, path string
	request      any // nil: no body
	reply        any
	check        func(epoch uint64) error
}

// fate says what an error means for the call.
type fate int

const (
	later    fate = iota // passing trouble: another endpoint, or the same one after a pause
	unproved             // the endpoint is not a node of ours, of an epoch that has ended, or at fault: leave it alone in this call
	doubted              // the answer is no, but the host of that node could have caused it: see tour.refused
	final                // the answer is no, or the fault is on this side
)

// fateOf judges an error of one attempt.
func fateOf(err error) fate {
	if r, ok := errors.AsType[*ratls.RefusedError](err); ok {
		_, proved := errors.AsType[*refusedError](err)
		switch {
		case r.Code == ratls.CodeInternal || proved && api.Code(r.Code).Retry():
			return later
		case proved && refusal.KindOf(err).OneHostCanCause():
			return doubted
		case proved && api.Code(r.Code) != api.CodeEnded && api.Code(r.Code) != api.CodeInternal:
			return final
		default:
			return unproved // words of someone who has shown nothing, of an epoch that has ended, or of a node at fault
		}
	}
	if p, ok := errors.AsType[*api.Problem](err); ok {
		return fateOfProblem(p)
	}
	for _, e := range []error{ErrReply, ErrClosed, ratls.ErrAttest, ratls.ErrConfig} {
		if errors.Is(err, e) {
			return final
		}
	}
	for _, e := range []error{
		ErrNode, ErrOutdated, ratls.ErrALPN, ratls.ErrLeaf, ratls.ErrSameKey, ratls.ErrClusterID, ratls.ErrEpoch, ratls.ErrNoEvidence,
		ratls.ErrEvidence, ratls.ErrUnbound, ratls.ErrFrame, ratls.ErrFrameSize,
	} {
		if errors.Is(err, e) {
			return unproved
		}
	}
	return later
}

// fateOfProblem judges a refusal. Of a code that this build does not know, the status says what it means for the caller.
func fateOfProblem(p *api.Problem) fate {
	switch p.Code {
	case api.CodeEnded, // another may be of the epoch that follows; this one will not say more
		api.CodeInternal,     // a fault of this node, and perhaps of no other
		api.CodeNodeOutdated: // another may have been updated
		return unproved
	}
	switch {
	case p.Code.Retry():
		return later
	case refusal.KindOf(p).OneHostCanCause():
		return doubted
	case p.Code.Known():
		return final
	case p.Status == http.StatusServiceUnavailable, p.Status == http.StatusTooManyRequests:
		return later
	case p.Status >= http.StatusInternalServerError:
		return unproved
	}
	return final
}

// do runs a call to its end: an answer, a refusal, no endpoint left, or the end of ctx.
func (c *Client) do(ctx context.Context, cl call) error { return c.try(ctx, cl, func(error) {}) }

// try is do, and tells of each attempt that failed.
func (c *Client) try(ctx context.Context, cl call, failed func(error)) error {
	err := c.ask(ctx, cl, failed)
	if err == nil {
		c.follow(ctx, cl)
	}
	return err
}

// ask goes from endpoint to endpoint until one of them ends the call.
func (c *Client) ask(ctx context.Context, cl call, failed func(error)) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(c.ctx, func() { cancel(ErrClosed) })()
	if c.ctx.Err() != nil {
		return ErrClosed
	}
	if c.cfg.AnyMember && cl.path != pathCluster && cl.path != pathAdmin {
		return fmt.Errorf("%w: a client of any member may look at the cluster and submit statements, and nothing else", ErrConfig)
	}
	c.renew()
	t := newTour(c.endpoints.order())
	t.majority = c.endpoints.majority()
	return c.race(ctx, cl, t, failed)
}

// ended is the error of a call whose context ended, with what was in the way.
func ended(ctx context.Context, last error) error {
	cause := context.Cause(ctx)
	if last == nil {
		return fmt.Errorf("kds client: %w", cause)
	}
	return fmt.Errorf("kds client: %w; last: %w", cause, last)
}

func sleep(ctx context.Context, d time.Duration) error {
	if d <= 0 {
		return ctx.Err()
	}
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// answer is what one endpoint has sent, before it is decoded.
type answer struct {
	endpoint string
	err      error // why there is no answer

	server   api.ID // the node that has answered, or refused the handshake
	epoch    uint64 // the reply must not be of a lower one
	revision uint64 // of the API at that node
	status   int
	body     []byte // may hold a key: clear it
}

// fetch sends the call to one endpoint. It does not touch cl.reply, so several can run at once.
func (c *Client) fetch(ctx context.Context, endpoint string, cl call) answer {
	ctx, cancel := context.WithTimeout(ctx, c.cfg.AttemptTimeout)
	defer cancel()
	request, err := c.encode(ctx, endpoint, cl.request)
	if err != nil {
		return noAnswer(endpoint, err)
	}
	res, peer, err := c.send(ctx, endpoint, cl.method, cl.path, request)
	if err != nil {
		return noAnswer(endpoint, err)
	}
	defer res.Body.Close()
	a := answer{endpoint: endpoint, server: peer.Key, epoch: peer.Epoch, revision: c.learn(endpoint, res), status: res.StatusCode}
	if a.revision < request.spoke && res.StatusCode != http.StatusOK {
		return noAnswer(endpoint, fmt.Errorf("%s: an older node has taken this address, of revision %d after %d: asking it anew", endpoint, a.revision, request.spoke))
	}
	// One buffer of the announced size: a growing one would leave copies of a key behind.
	buf := bytes.NewBuffer(make([]byte, 0, min(max(res.ContentLength, 512), api.MaxReplyBody)+1))
	_, a.err = buf.ReadFrom(io.LimitReader(res.Body, api.MaxReplyBody+1))
	a.body = buf.Bytes()
	return a
}

func noAnswer(endpoint string, err error) answer {
	a := answer{endpoint: endpoint, err: err}
	if r, ok := errors.AsType[*refusedError](err); ok {
		a.server = r.server
	}
	return a
}

// send sends a request to one endpoint. The reply must not be of an epoch below that of the peer.
func (c *Client) send(ctx context.Context, endpoint, method, path string, request encoded) (*http.Response, ratls.Peer, error) {
	var peer ratls.Peer
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{GotConn: func(info httptrace.GotConnInfo) {
		if conn, ok := info.Conn.(*ratls.Conn); ok {
			peer = conn.Peer()
		}
	}})
	req, err := http.NewRequestWithContext(ctx, method, "https://"+endpoint+path, bytes.NewReader(request.body))
	if err != nil {
		return nil, ratls.Peer{}, fmt.Errorf("%w: %w", ErrConfig, err)
	}
	if request.body != nil {
		req.Header.Set("Content-Type", "application/json")
	}
	c.say(req.Header, request.needs)
	epoch := c.Epoch()
	res, err := c.transport.RoundTrip(req)
	if err != nil && ctx.Err() != nil && peer.Verified != nil {
		err = fmt.Errorf("no answer yet (a node holds a request while too few nodes answer it): %w", err)
	}
	if err != nil {
		return nil, ratls.Peer{}, fmt.Errorf("%s: %w", endpoint, err)
	}
	if peer.Verified == nil || peer.Epoch < epoch {
		// A pooled connection to a node of an epoch that has since been left: it must not answer any more.
		c.transport.Renew()
		return nil, ratls.Peer{}, errors.Join(fmt.Errorf("%s: the connection is of epoch %d, %d was seen: connecting anew", endpoint, peer.Epoch, epoch), res.Body.Close())
	}
	return res, peer, nil
}

// read decodes and checks the reply, or returns the refusal in its place.
func (a answer) read(ctx context.Context, cl call) error {
	defer clear(a.body)
	if a.err != nil {
		return a.err
	}
	if to, ok := ctx.Value(shownRevision{}).(*uint64); ok && cl.path != pathCluster { // follow asks for the cluster with the same ctx
		*to = a.revision
	}
	if a.status != http.StatusOK {
		p := new(api.Problem)
		if err := api.DecodeOpen(a.body, api.MaxReplyBody, p); err != nil || p.Code == "" {
			return fmt.Errorf("%w: status %d without a problem document", ErrReply, a.status)
		}
		p.Status = a.status
		return p
	}
	if err := api.DecodeOpen(a.body, api.MaxReplyBody, cl.reply); err != nil {
		return fmt.Errorf("%w: %w", ErrReply, err)
	}
	if err := cl.check(a.epoch); err != nil {
		return fmt.Errorf("%w: %w", ErrReply, err)
	}
	return nil
}

// renew empties the pool when its connections have aged: collateral and policy move, and so must the proof of the nodes.
func (c *Client) renew() {
	now := c.cfg.Clock()
	c.mu.Lock()
	age := now.Sub(c.renewed)
	due := age >= c.cfg.Reattest || age < 0
	if due {
		c.renewed = now
	}
	c.mu.Unlock()
	if due {
		c.transport.Renew()
	}
}
