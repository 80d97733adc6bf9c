package adminapi

import (
	"context"
	_ "embed"
	"encoding/json"
	"errors"
	"log/slog"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/gorilla/mux"
	"golang.org/x/time/rate"

	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/loopback"
	"github.com/claviger/claviger/internal/httpserver"
)

const (
	maxBody        = 512 << 10 // bytes; holds the largest secret even if JSON escapes each of its bytes
	maxHeader      = 256 << 10 // bytes; an audit cursor has a count for each row of refusals
	maxConnections = 256
	maxReaders     = 16  // concurrent requests that change nothing; further ones wait
	maxPlans       = 256 // a further plan displaces the oldest

	// timeoutsPerRequest bounds a whole request, which has several exchanges with the cluster and may wait for ssh-agent.
	timeoutsPerRequest = 4
)

//go:embed openapi.json
var openAPI []byte

// server holds what outlasts a request.
type server struct {
	cluster  connect.Flags
	env      []string
	key      string // the file of the SSH key; may be empty
	signer   string // its fingerprint
	readOnly bool
	log      *slog.Logger // never receives the body of a request, or the text of an error, which could quote it

	refusals sync.Map // a *refusalCount for each code

	drafts  draftStore
	readers semaphore
	writer  semaphore // one change at a time, so that the checks of each see the result of the previous one
}

// access says what a route needs the server's key for.
type access int

const (
	signsChange access = iota
	signsRead
	needsNoKey
)

type route struct {
	method string
	path   string
	access access
	handle func(*request, context.Context) (reply, error)
	body   bool // the handler decodes the body; other routes accept none
}

const (
	openAPIPath   = "/v1/openapi.json"
	policyPath    = "/v1/policies/{team}/{name}"
	statementPath = policyPath + "/statements/{hash}"
	approvalPath  = statementPath + "/approve"
	deletionPath  = policyPath + "/secrets/delete"
	auditPath     = policyPath + "/audit"
)

var routes = []route{
	{method: http.MethodGet, path: "/v1/status", access: needsNoKey, handle: (*request).getStatus},
	{method: http.MethodGet, path: "/v1/teams/{team}", access: needsNoKey, handle: (*request).getTeam},
	{method: http.MethodGet, path: "/v1/policies/{team}", access: signsRead, handle: (*request).listPolicies},
	{method: http.MethodGet, path: policyPath, access: needsNoKey, handle: (*request).getPolicy},
	{method: http.MethodPost, path: policyPath + "/plans", access: needsNoKey, handle: (*request).planChange, body: true},
	{method: http.MethodGet, path: statementPath, access: needsNoKey, handle: (*request).getStatement},
	{method: http.MethodPost, path: approvalPath, access: signsChange, handle: (*request).approveStatement},
	{method: http.MethodPost, path: statementPath + "/reject", access: signsChange, handle: (*request).rejectStatement},
	{method: http.MethodGet, path: policyPath + "/secrets", access: signsRead, handle: (*request).listSecrets},
	{method: http.MethodPost, path: policyPath + "/secrets", access: signsChange, handle: (*request).putSecret, body: true},
	{method: http.MethodPost, path: deletionPath, access: signsChange, handle: (*request).deleteSecret, body: true},
	{method: http.MethodGet, path: auditPath, access: signsRead, handle: (*request).readAudit},
	{method: http.MethodPost, path: "/v1/attest", access: needsNoKey, handle: (*request).attestEvidence, body: true},
}

func (srv *server) newHandler(guard loopback.Guard) http.Handler {
	// Without SkipClean, a script's empty variable would be redirected to another route.
	router := mux.NewRouter().SkipClean(true)
	allowed := map[string][]string{openAPIPath: {http.MethodGet}}
	router.Methods(http.MethodGet).Path(openAPIPath).HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		httpserver.Write(w, http.StatusOK, "application/json", openAPI)
	})
	for _, rt := range routes {
		router.Methods(rt.method).Path(rt.path).HandlerFunc(func(w http.ResponseWriter, r *http.Request) { srv.serveRoute(w, r, rt) })
		allowed[rt.path] = append(allowed[rt.path], rt.method)
	}
	for path, methods := range allowed {
		router.Path(path).HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Allow", strings.Join(methods, ", "))
			srv.refuseCall(w, problemf(codeWrongMethod, "this route takes %s", strings.Join(methods, " or ")))
		})
	}
	router.NotFoundHandler = http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		srv.refuseCall(w, problemf(codeNoRoute, "there is no such route; GET %s lists them", openAPIPath))
	})

	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		err := guard.Check(r, httpserver.BearerToken(r))
		switch {
		case err == nil:
			router.ServeHTTP(w, r)
		case errors.Is(err, loopback.ErrHost):
			srv.refuseCall(w, problemf(codeWrongHost, "%v", err))
		case errors.Is(err, loopback.ErrBrowser):
			srv.refuseCall(w, problemf(codeBrowser, "%v, because no web page may sign as you", err))
		default:
			w.Header().Set("WWW-Authenticate", "Bearer")
			srv.refuseCall(w, problemf(codeWrongToken, "send 'Authorization: Bearer' with the content of the token file, which is new after each start"))
		}
	})
}

// refuseCall answers a call that reaches no route. It logs nothing that the caller has sent, which could be a token.
// Any web page can cause such calls, so each code gets one line a second, with its total since the server's start.
func (srv *server) refuseCall(w http.ResponseWriter, p *problem) {
	stored, _ := srv.refusals.LoadOrStore(p.Code, &refusalCount{line: rate.Sometimes{Interval: time.Second}})
	count := stored.(*refusalCount)
	total := count.total.Add(1)
	count.line.Do(func() { srv.log.Warn("request", "outcome", p.Code, "total", total) })
	writeReply(w, p)
}

type refusalCount struct {
	total atomic.Uint64
	line  rate.Sometimes
}

func (srv *server) serveRoute(w http.ResponseWriter, r *http.Request, rt route) {
	req := srv.newRequest()
	outcome := "ok"
	result, err := req.run(w, r, rt)
	if err != nil {
		p := problemOf(err)
		result, outcome = p, p.Code
	}
	// These warnings are about the journal, which the server's operator must repair.
	for _, warning := range req.notices.warnings() {
		srv.log.Warn(warning.Text)
		result.addWarnings(warning)
	}
	if rt.access == signsChange || err != nil {
		line := []any{"route", rt.method + " " + rt.path, "policy", req.name, "statement", req.hash, "outcome", outcome}
		srv.log.Info("request", append(line, req.logged...)...)
	}
	writeReply(w, result)
}

// run checks a request, waits for its turn, and calls its handler.
func (r *request) run(w http.ResponseWriter, from *http.Request, rt route) (reply, error) {
	switch {
	case rt.access != needsNoKey && r.srv.key == "":
		return nil, problemf(codeNoKey, "this route needs a signature, and the server was started without --key")
	case rt.access == signsChange && r.srv.readOnly:
		return nil, problemf(codeReadOnly, "the server was started with --read-only")
	}
	defer func() { clear(r.body) }()
	if err := r.parse(w, from, rt); err != nil {
		return nil, err
	}

	ctx, queue := from.Context(), r.srv.readers
	if rt.access == signsChange {
		// A change that has begun continues if its caller disconnects, so that the journal learns its outcome.
		ctx, queue = context.WithoutCancel(ctx), r.srv.writer
	}
	if err := queue.acquire(from.Context(), r.cluster.Timeout); err != nil {
		return nil, err
	}
	defer queue.release()
	ctx, cancel := context.WithTimeout(ctx, timeoutsPerRequest*r.cluster.Timeout)
	defer cancel()

	if _, err := r.cluster.Open(); err != nil { // a fault of the server's files, and not of the request
		return nil, problemf(admin.CodeUnavailable, "%v", err)
	}
	if err := r.checkPinnedID(ctx); err != nil {
		return nil, err
	}
	return rt.handle(r, ctx)
}

type semaphore chan struct{}

func (s semaphore) acquire(ctx context.Context, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	select {
	case s <- struct{}{}:
		return nil
	case <-ctx.Done():
		return problemf(codeBusy, "nothing was signed: other requests kept the server busy for %s", timeout)
	}
}

func (s semaphore) release() { <-s }

func writeReply(w http.ResponseWriter, body reply) {
	body.addWarnings() // makes the list empty instead of null
	raw, err := json.Marshal(body)
	if err != nil {
		writeReply(w, problemf(admin.CodeFailed, "the reply cannot be encoded: %v", err))
		return
	}
	status, mediaType := http.StatusOK, "application/json"
	if p, ok := body.(*problem); ok {
		status, mediaType = p.Status, httpserver.ProblemType
	}
	httpserver.Write(w, status, mediaType, append(raw, '\n'))
}
