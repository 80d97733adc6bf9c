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

// Call makes the outbound requests of one function call. It limits their total number, and how many are in flight at once.
type Call struct {
	project      *Project
	permits      permits
	requestsLeft atomic.Int64
}

// Call returns the Call for one function call of the project.
func (p *Project) Call() *Call {
	c := &Call{project: p, permits: make(permits, maxCallRequests)}
	c.requestsLeft.Store(MaxRequests)
	return c
}

// Fetch implements engine.Fetcher. The context bounds the whole request, including reading the response's body. An error that
// the script may see is an *engine.FetchError.
func (c *Call) Fetch(ctx context.Context, r *engine.FetchRequest) (*engine.FetchResponse, error) {
	req, err := newRequest(r)
	if err != nil {
		return nil, err
	}
	release, err := c.acquireSlots(ctx)
	if err != nil {
		return nil, err
	}
	requestCtx, cancel := context.WithCancel(ctx)
	bodyOwnsRequest := false // once this is set, the response's body calls cancel and release
	// Free the slots after an error or a panic.
	defer func() {
		if !bodyOwnsRequest {
			cancel()
			release()
		}
	}()

	resp, redirected, err := c.followRedirects(requestCtx, req)
	if err != nil {
		return nil, explainFailure(ctx, req.to, err)
	}
	bodyOwnsRequest = true
	finalURL := r.URL
	if redirected {
		finalURL = req.url.String()
	}
	raw := startReadAhead(resp.Body, cancel, release)
	context.AfterFunc(ctx, func() { _ = raw.Close() }) // in case the script never closes the body
	return &engine.FetchResponse{
		Status:     resp.StatusCode,
		StatusText: statusText(resp),
		URL:        finalURL,
		Redirected: redirected,
		Header:     responseHeader(resp.Header),
		Body:       newBody(ctx, req.to, resp.Header, raw),
	}, nil
}

// permits is a semaphore that holds a token for each request in flight.
type permits chan struct{}

// acquireSlots waits until the limits of the call, of the project and of the machine all allow another request. So one call
// cannot use all of its project's capacity, and one project cannot use all of the machine's.
func (c *Call) acquireSlots(ctx context.Context) (release func(), err error) {
	semaphores := []permits{c.permits, c.project.permits}
	free := func(taken []permits) {
		for _, s := range taken {
			<-s
		}
	}
	for i, s := range semaphores {
		select {
		case s <- struct{}{}:
		case <-ctx.Done():
			free(semaphores[:i])
			return nil, errQueueTimeout
		}
	}
	machine := c.project.client.requestSlots
	if err := machine.Wait(ctx, c.project); err != nil {
		free(semaphores)
		return nil, errQueueTimeout
	}
	return func() {
		machine.Leave(c.project)
		free(semaphores)
	}, nil
}

var errQueueTimeout = fetchError("the request waited too long for others: read the bodies of their responses, or cancel them")

// followRedirects sends the request, and follows redirects as far as its redirect mode allows.
func (c *Call) followRedirects(ctx context.Context, req *request) (resp *http.Response, redirected bool, err error) {
	for redirects := 0; ; redirects++ {
		resp, err = c.sendOnce(ctx, req)
		if err != nil {
			return nil, false, err
		}
		if !isRedirect(resp.StatusCode) || req.redirectMode == "manual" {
			return resp, redirects > 0, nil
		}
		location := resp.Header.Get("Location")
		if location == "" && req.redirectMode != "error" {
			return resp, redirects > 0, nil // a redirect without a location is an ordinary response
		}

		const maxDrainBytes = 2 << 10
		if resp.ContentLength >= 0 && resp.ContentLength <= maxDrainBytes {
			_, _ = io.Copy(io.Discard, resp.Body) // so that the connection can be used again
		}
		resp.Body.Close()
		switch {
		case req.redirectMode == "error":
			return nil, false, fetchError(req.to.String() + " redirects, which the request forbids")
		case redirects == MaxRedirects:
			return nil, false, fetchError("more than 20 redirects")
		}
		if err := req.applyRedirect(resp.StatusCode, location); err != nil {
			return nil, false, err
		}
	}
}

// sendOnce makes one request to one server, if both the project and the operator allow it.
func (c *Call) sendOnce(ctx context.Context, req *request) (*http.Response, error) {
	p := c.project
	permissions := &p.client.cfg.Permissions
	listed, listedExactly := allowlist.Find(p.list, req.to)
	switch {
	case permissions.Off:
		return nil, fetchError("the operator of this function host has disabled fetch")
	case !listed:
		return nil, fetchError(req.describeTarget() +
			" is not listed: add it to `fetch` in project.yaml, as in `fetch: [" + req.to.String() + "]`, and deploy again")
	case req.to.Scheme == "http" && !permissions.allowsPlainHTTP(req.to):
		return nil, fetchError(req.describeTarget() + " has no TLS: use https, or ask the operator of this function host to add it to `fetch.plain`")
	}
	if c.requestsLeft.Add(-1) < 0 {
		return nil, fetchError("a call can make at most 256 requests, including redirects")
	}

	target := dialTarget{ctx: ctx, project: p, to: req.to, listedExactly: listedExactly}
	r, err := req.toHTTPRequest(context.WithValue(ctx, dialTargetKey{}, target))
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

// applyRedirect turns the request into the next one, as "HTTP-redirect fetch" in the Fetch Standard does.
func (q *request) applyRedirect(status int, location string) error {
	next, to, err := parseURL(q.url, location)
	if err != nil {
		refusal, _ := errors.AsType[*engine.FetchError](err) // parseURL returns no other type of error
		return fetchError("a redirect of " + q.to.String() + ": " + refusal.Reason)
	}
	if redirectsToGet(status, q.method) {
		q.method = http.MethodGet
		q.body = nil
		for _, name := range []string{"Content-Encoding", "Content-Language", "Content-Location", "Content-Type"} {
			q.header.Del(name)
		}
	}
	if to != q.to {
		// These credentials were meant for the previous server.
		q.header.Del("Authorization")
		q.header.Del("Cookie")
	}
	q.url = next
	q.redirectedFrom = q.to.String()
	q.to = to
	return nil
}

// redirectsToGet reports whether a redirect with this status changes the method to GET.
func redirectsToGet(status int, method string) bool {
	switch status {
	case http.StatusMovedPermanently, http.StatusFound:
		return method == http.MethodPost
	case http.StatusSeeOther:
		return method != http.MethodGet && method != http.MethodHead
	}
	return false
}

// describeTarget names the server for an error message. After a redirect, it also names the server that redirected, because
// the script does not know how the request got there.
func (q *request) describeTarget() string {
	if q.redirectedFrom == "" {
		return q.to.String()
	}
	return q.to.String() + ", to which " + q.redirectedFrom + " redirects,"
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
