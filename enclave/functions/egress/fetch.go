package egress

import (
	"context"
	"errors"
	"io"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"

	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/enclave/functions/internal/allowlist"
)

// Call is one call of a function, which may ask for a number of things, and for some
// of them at once.
type Call struct {
	project *Project
	permits permits
	left    atomic.Int64 // requests
}

// Call returns the way out of one call.
func (p *Project) Call() *Call {
	c := &Call{project: p, permits: make(permits, maxCallRequests)}
	c.left.Store(MaxRequests)
	return c
}

// Fetch implements engine.Fetcher. ctx bounds the whole request, the response's body
// included. What the script may know of a failure is an *engine.FetchError.
func (c *Call) Fetch(ctx context.Context, r *engine.FetchRequest) (*engine.FetchResponse, error) {
	q, err := newRequest(r)
	if err != nil {
		return nil, err
	}
	leave, err := c.enter(ctx)
	if err != nil {
		return nil, err
	}
	own, cancel := context.WithCancel(ctx)
	end := func() { cancel(); leave() }
	defer func() { end() }() // whatever happens, others find room again
	resp, redirected, err := c.follow(own, q)
	if err != nil {
		return nil, explain(ctx, q.to, err)
	}
	end = func() {}
	to := r.URL
	if redirected {
		to = q.url.String()
	}
	raw := readOn(resp.Body, cancel, leave)
	context.AfterFunc(ctx, func() { _ = raw.Close() }) // a body that nobody closes ends with the call
	return &engine.FetchResponse{
		Status: resp.StatusCode, StatusText: statusText(resp), URL: to, Redirected: redirected,
		Header: responseHeader(resp.Header), Body: newBody(ctx, q.to, resp.Header, raw),
	}, nil
}

// permits has a token for each request under way.
type permits chan struct{}

// enter waits for the request's turn. One call gets a part of the project's requests,
// and one project a part of the machine's, so that others find room.
func (c *Call) enter(ctx context.Context) (leave func(), err error) {
	own := []permits{c.permits, c.project.permits}
	free := func(taken []permits) {
		for _, s := range taken {
			<-s
		}
	}
	for i, s := range own {
		select {
		case s <- struct{}{}:
		case <-ctx.Done():
			free(own[:i])
			return nil, errCrowded
		}
	}
	machine := c.project.client.places
	if err := machine.Wait(ctx, c.project); err != nil {
		free(own)
		return nil, errCrowded
	}
	return func() { machine.Leave(c.project); free(own) }, nil
}

var errCrowded = refuse("the request waited too long for others: read the bodies of their responses, or cancel them")

// follow sends the request and goes where the answers lead.
func (c *Call) follow(ctx context.Context, q *request) (resp *http.Response, redirected bool, err error) {
	for n := 0; ; n++ {
		if resp, err = c.send(ctx, q); err != nil {
			return nil, false, err
		}
		location := resp.Header.Get("Location")
		if !isRedirect(resp.StatusCode) || q.mode == "manual" || (q.mode != "error" && location == "") {
			return resp, n > 0, nil
		}
		if resp.ContentLength >= 0 && resp.ContentLength <= 2<<10 {
			_, _ = io.Copy(io.Discard, resp.Body) // so that the connection can be used again
		}
		resp.Body.Close()
		switch {
		case q.mode == "error":
			return nil, false, refuse(q.to.String() + " redirects, which the request forbids")
		case n == MaxRedirects:
			return nil, false, refuse("more than 20 redirects")
		}
		if err := q.redirect(resp.StatusCode, location); err != nil {
			return nil, false, err
		}
	}
}

// send makes one request to one server, if project and operator allow it.
func (c *Call) send(ctx context.Context, q *request) (*http.Response, error) {
	p := c.project
	permitted := &p.client.cfg.Permissions
	listed, named := allowlist.Find(p.list, q.to)
	switch {
	case permitted.Off:
		return nil, refuse("the operator of this function host has disabled fetch")
	case !listed:
		return nil, refuse(q.name() + " is not listed: add it to `fetch` in project.yaml, as in `fetch: [" + q.to.String() + "]`, and deploy again")
	case q.to.Scheme == "http" && !permitted.plain(q.to):
		return nil, refuse(q.name() + " has no TLS: use https, or ask the operator of this function host to add it to `fetch.plain`")
	case c.left.Add(-1) < 0:
		return nil, refuse("a call can make at most 256 requests, including redirects")
	}
	r, err := q.http(context.WithValue(ctx, hopKey{}, hop{ctx: ctx, project: p, to: q.to, named: named}))
	if err != nil {
		return nil, err
	}
	resp, err := p.transport.RoundTrip(r)
	if err != nil {
		return nil, err
	}
	if resp.StatusCode == http.StatusSwitchingProtocols {
		resp.Body.Close()
		return nil, errProtocol
	}
	return resp, nil
}

var errProtocol = errors.New("egress: unexpected protocol upgrade")

func isRedirect(status int) bool {
	return slices.Contains([]int{301, 302, 303, 307, 308}, status)
}

// redirect turns the request into the next one, as the Fetch standard's HTTP-redirect
// fetch does.
func (q *request) redirect(status int, location string) error {
	next, to, err := parseURL(q.url, location)
	if err != nil {
		refusal, _ := errors.AsType[*engine.FetchError](err)
		return refuse("a redirect of " + q.to.String() + ": " + refusal.Reason)
	}
	if ((status == 301 || status == 302) && q.method == http.MethodPost) ||
		(status == 303 && q.method != http.MethodGet && q.method != http.MethodHead) {
		q.method, q.body = http.MethodGet, nil
		for _, name := range []string{"Content-Encoding", "Content-Language", "Content-Location", "Content-Type"} {
			q.header.Del(name)
		}
	}
	if to != q.to {
		// They were meant for the other server.
		q.header.Del("Authorization")
		q.header.Del("Cookie")
	}
	q.url, q.from, q.to = next, q.to.String(), to
	return nil
}

// name is the server, and what led there if the script does not know it.
func (q *request) name() string {
	if q.from == "" {
		return q.to.String()
	}
	return q.to.String() + ", to which " + q.from + " redirects,"
}

func statusText(resp *http.Response) string {
	return toText(strings.TrimSpace(strings.TrimPrefix(resp.Status, strconv.Itoa(resp.StatusCode))))
}

func responseHeader(h http.Header) (list [][2]string) {
	for _, name := range slices.Sorted(maps.Keys(h)) {
		for _, value := range h[name] {
			list = append(list, [2]string{strings.ToLower(name), toText(value)})
		}
	}
	return list
}
