package httpapi

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"runtime"
	"runtime/debug"

	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/internal/httpserver"
	"github.com/claviger/claviger/kds/api"
)

// codeOK is the metric label of a request that was served.
const codeOK = "ok"

// writeResponse writes the one response of a request and returns its code for the metrics.
func (h *handler) writeResponse(w http.ResponseWriter, r *http.Request, rt route, reply any, err error) string {
	body, encoded := reply.(encodedReply) // a route may have encoded its reply itself
	if err == nil && !encoded {
		body, err = api.MarshalFor(reply, api.Reader(r.Context()))
		if err != nil {
			err = fmt.Errorf("encoding the reply: %w", err)
		}
		wipeKey(reply)
	}
	if err != nil {
		p := h.problemOf(rt, err)
		h.writeProblem(w, r, p)
		return codeLabel(p.Code)
	}
	httpserver.Write(w, http.StatusOK, "application/json", body)
	clear(body) // it may hold a key
	return codeOK
}

// wipeKey clears the key of a reply that has been encoded, so that the key does not stay in memory after the request. It cannot
// reach the copies in the buffers of HTTP and TLS, but later traffic overwrites those.
func wipeKey(reply any) {
	switch r := reply.(type) {
	case api.KeyReply:
		clear(r.Key)
	case api.HoldReply:
		if r.Key != nil {
			clear(r.Key.Key)
		}
	case api.SecretReply:
		clear(r.Key)
	case api.SecretDraft:
		clear(r.Key)
	}
}

// problemOf converts err into the problem that the client sees. If err is not a refusal, it is logged in full, and the client gets
// no detail.
func (h *handler) problemOf(rt route, err error) *api.Problem {
	if p, ok := errors.AsType[*api.Problem](err); ok && p != nil {
		if p.Code == api.CodeInternal {
			h.log.Error("request failed", "route", rt.methodAndPath(), "error", err)
		}
		return p
	}
	if errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled) {
		// The time ran out while waiting for the cluster. That usually means that too few members answer.
		return api.NewProblem(api.CodeNoQuorum, "the cluster did not answer in time; try again")
	}
	h.log.Error("request failed", "route", rt.methodAndPath(), "error", err)
	return api.NewProblem(api.CodeInternal, "the service failed to answer; try another node, and see this node's log")
}

// writeProblem sends p. It turns a redirect to the leader into "no_quorum" if the leader has no usable address. It does the same
// for a client without an attested channel, because the leader's address accepts only attested channels.
func (h *handler) writeProblem(w http.ResponseWriter, r *http.Request, p *api.Problem) {
	clientRevision := api.Reader(r.Context())
	p = p.For(clientRevision)
	if p.Code == api.CodeNotLeader {
		_, attested := ratls.FromContext(r.Context())
		if !attested || p.Leader == nil || !api.ValidAddress(p.Leader.APIAddr) {
			p = api.NewProblem(api.CodeNoQuorum, "this node is not the leader and knows no leader; try again")
		} else {
			to := url.URL{Scheme: "https", Host: p.Leader.APIAddr, Path: r.URL.Path}
			w.Header().Set("Location", to.String())
		}
	}

	status := p.Status
	if status < 300 || status > 599 { // never let a refusal look like success
		status = p.Code.Status()
	}
	switch status {
	case http.StatusServiceUnavailable, http.StatusTooManyRequests:
		w.Header().Set("Retry-After", "1")
	case http.StatusUnauthorized: // HTTP demands a scheme; ours names the attested channel
		w.Header().Set("WWW-Authenticate", `Attested-TLS protocol="claviger/1"`)
	}
	body, err := api.MarshalFor(p, clientRevision)
	if err != nil {
		h.log.Error("encoding a problem", "error", err)
		status = http.StatusInternalServerError
		body = []byte(`{"code":"internal"}`)
	}
	httpserver.Write(w, status, api.ProblemType, body)
}

func (h *handler) refuseUnrouted(w http.ResponseWriter, r *http.Request, p *api.Problem) {
	h.writeProblem(w, r, p)
	h.metrics.forRoute("none").observe(string(p.Code), 0)
}

// refuseAll answers requests that match no route.
func (h *handler) refuseAll(status int, detail string) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		p := api.NewProblem(api.CodeNotFound, detail)
		p.Status = status
		h.refuseUnrouted(w, r, p)
	})
}

func tooLargeProblem(limit int) *api.Problem {
	if limit == 0 {
		return api.NewProblem(api.CodeTooLarge, "this endpoint takes no body; send none")
	}
	return api.NewProblem(api.CodeTooLarge, fmt.Sprintf("the body exceeds %d bytes; send a smaller one", limit))
}

// panicError describes a panic for the log. It leaves out the value of a deliberate panic, which could hold a secret. The
// runtime's own messages hold no data.
func panicError(v any) error {
	if e, ok := v.(runtime.Error); ok {
		return fmt.Errorf("panic: %s\n%s", e.Error(), debug.Stack())
	}
	return fmt.Errorf("panic with a %T\n%s", v, debug.Stack())
}
