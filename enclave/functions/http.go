package functions

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"net/http"
	"strconv"
	"sync"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/internal/httpserver"
	"github.com/claviger/claviger/internal/revision"
)

// Handler serves the protocol over plain HTTP: the machine's host is the
// adversary, so a TLS session that ended in front of the enclave would protect
// nothing that sealing does not.
//
//	GET  /v1/runtime                          constraint, public key, session
//	GET  /v1/runtime/key                      the key service's signed word about that key
//	POST /v1/projects/{project}/deployments   a sealed deployment
//	POST /v1/functions/{project}/{name}       a sealed call
//	POST /v1/orders                           a sealed order of an owner: list, delete, logs
//	POST /v1/peers                            sealed questions of other Hosts of the Table
//
// Both GET routes take ?key_version=N, by which a client tells the host of a rotation that it may not have noticed yet.
func (h *Host) Handler() http.Handler {
	h.routed.Do(func() { h.handler = h.routes() })
	return h.handler
}

func (h *Host) routes() http.Handler {
	routes := http.NewServeMux()
	type route struct {
		method, path string
		serve        http.HandlerFunc
	}
	list := []route{
		{http.MethodGet, "/v1/runtime", h.serveRuntime},
		{http.MethodGet, keyPath, h.serveKey},
		{http.MethodPost, "/v1/projects/{project}/deployments", h.serveDeploy},
		{http.MethodPost, "/v1/functions/{project}/{name}", h.serveCall},
		{http.MethodPost, "/v1/orders", h.serveOrder},
	}
	if h.common != nil {
		list = append(list, route{http.MethodPost, pathPeers, h.servePeer})
	}
	for _, route := range list {
		allow := route.method
		if allow == http.MethodGet {
			allow = "GET, HEAD" // the router takes one for the other
		}
		routes.HandleFunc(route.method+" "+route.path, route.serve)
		routes.HandleFunc(route.path, func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Allow", allow)
			httpserver.Refuse(w, http.StatusMethodNotAllowed, CodeMethod, "the resource has no such method")
		})
	}
	routes.HandleFunc("/", func(w http.ResponseWriter, _ *http.Request) {
		httpserver.Refuse(w, http.StatusNotFound, CodeNotFound, "there is no such resource")
	})
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set(revision.Header, strconv.Itoa(wire.Speaks))
		routes.ServeHTTP(w, r)
	})
}

const keyPath = "/v1/runtime/key"

// serveKey relays the key service's statement to callers who cannot ask for it. It
// proves itself, and they believe nothing else about the key.
func (h *Host) serveKey(w http.ResponseWriter, r *http.Request) {
	h.invocation.catchUp(r)
	statement := h.invocation.Newest().statement
	if statement == nil {
		statement = h.cfg.KeyStatement
	}
	if len(statement) == 0 {
		httpserver.Refuse(w, http.StatusNotFound, CodeNotFound, "this function host has no statement of the key service to relay")
		return
	}
	writeBody(w, statement)
}

func (h *Host) serveRuntime(w http.ResponseWriter, r *http.Request) {
	h.invocation.catchUp(r)
	session := h.session(r.Context())
	writeJSON(w, r, wire.RuntimeDocument{
		Constraint: h.cfg.Runtime,
		PublicKey:  base64.StdEncoding.EncodeToString(h.PublicKey()),
		Session:    base64.StdEncoding.EncodeToString(session[:]),
	})
}

func (h *Host) serveCall(w http.ResponseWriter, r *http.Request) {
	var hash, sealed string
	name := r.PathValue("name")
	h.serveProject(w, r, map[string]*string{"code_hash": &hash, "request": &sealed},
		func(ctx context.Context, id ProjectID, sealed []byte) ([]byte, error) {
			code, err := ParseCodeHash(hash)
			if err != nil {
				return nil, err
			}
			return h.Call(ctx, id, name, code, sealed)
		})
}

func (h *Host) serveOrder(w http.ResponseWriter, r *http.Request) {
	var sealed string
	h.serve(w, r, map[string]*string{"request": &sealed}, h.Order)
}

func (h *Host) serveDeploy(w http.ResponseWriter, r *http.Request) {
	var sealed string
	h.serveProject(w, r, map[string]*string{"request": &sealed}, h.Deploy)
}

// serveProject is serve for a request whose path names a project.
func (h *Host) serveProject(w http.ResponseWriter, r *http.Request, members map[string]*string, run func(context.Context, ProjectID, []byte) ([]byte, error)) {
	id, err := ParseProjectID(r.PathValue("project"))
	if err != nil {
		h.writeError(w, err)
		return
	}
	h.serve(w, r, members, func(ctx context.Context, sealed []byte) ([]byte, error) { return run(ctx, id, sealed) })
}

// callTimeout bounds what a call waits for beside its own time: a free instance, the
// project's writer, the key service.
const callTimeout = time.Minute

// serve reads a request, takes a permit, runs the request and writes the reply. The
// members, among them "request", are those of the body. The body is whole before a
// permit is taken, and the permit is given back before a reply that fits the budget is
// written, so peers that send or receive slowly keep nobody out.
func (h *Host) serve(w http.ResponseWriter, r *http.Request, members map[string]*string, run func(context.Context, []byte) ([]byte, error)) {
	body, free, err := h.readBody(w, r)
	defer free()
	if err != nil {
		h.writeError(w, err)
		return
	}
	done, err := h.moving.Load().await(r.Context(), r.PathValue("project"))
	if err != nil {
		h.writeError(w, err)
		return
	}
	defer done()
	leave, err := h.enter()
	if err != nil {
		h.writeError(w, err)
		return
	}
	defer leave()
	if err := wire.ParseDocument(body, members, false); err != nil {
		h.writeError(w, err)
		return
	}
	sealed, err := wire.ParseBase64("request", *members["request"])
	if err != nil {
		h.writeError(w, err)
		return
	}
	ctx, cancel := context.WithTimeout(r.Context(), callTimeout+h.cfg.Largest.Time)
	defer cancel()
	reply, err := run(ctx, sealed)
	if err != nil {
		h.writeError(w, err)
		return
	}
	h.writeReply(w, reply, leave)
}

// enter takes one of the permits for calls in flight, so that memory for functions
// is bounded, and returns what gives it back.
func (h *Host) enter() (leave func(), err error) {
	select {
	case h.permits <- struct{}{}:
		return sync.OnceFunc(func() { <-h.permits }), nil
	default:
		return nil, errInFlight
	}
}

var errInFlight = errors.New("functions: too many calls are in flight")

// writeReply writes a sealed reply. Its caller's permit is given back first, unless
// other bodies and replies leave no room for this one.
func (h *Host) writeReply(w http.ResponseWriter, reply []byte, leave func()) {
	n := int64(base64.StdEncoding.EncodedLen(len(reply)))
	if beyond := max(0, 2*n-httpserver.Own); h.bodies.Reserve(beyond) { // the JSON, and the buffer that it was made in
		defer h.bodies.Release(beyond)
		leave()
	}
	_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(bodyPace.Time(n)))
	writeBody(w, wire.ReplyDocument{Reply: reply}) // every revision has it
}

// writeError maps the errors that have no sealed reply.
func (h *Host) writeError(w http.ResponseWriter, err error) {
	_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(bodyPace.Grace))
	switch {
	case errors.Is(err, ErrTooLarge), errors.Is(err, mail.ErrTooLarge):
		httpserver.Refuse(w, http.StatusRequestEntityTooLarge, CodeTooLarge, err.Error())
	case errors.Is(err, errCannotOpen):
		httpserver.Refuse(w, http.StatusBadRequest, CodeCannotOpen, err.Error())
	case errors.Is(err, errBusy), errors.Is(err, errCrowded), errors.Is(err, errInFlight), errors.Is(err, errBodies), errors.Is(err, errHeld):
		h.metrics.refused.Inc()
		h.lately.called(string(CodeBusy), 0)
		w.Header().Set("Retry-After", "1")
		httpserver.Refuse(w, http.StatusServiceUnavailable, CodeBusy, err.Error()+"; try again")
	case errors.Is(err, errUnreached): // without the cause, which may name addresses of the site
		h.lately.called(string(CodeBusy), 0)
		w.Header().Set("Retry-After", "1")
		httpserver.Refuse(w, http.StatusServiceUnavailable, CodeBusy, errUnreached.Error())
	case errors.Is(err, errLength):
		httpserver.Refuse(w, http.StatusLengthRequired, CodeBadRequest, err.Error())
	case errors.Is(err, errTimeout):
		w.Header().Set("Connection", "close")
		httpserver.Refuse(w, http.StatusRequestTimeout, CodeTimeout, err.Error())
	case errors.Is(err, errClosed):
		httpserver.Refuse(w, http.StatusServiceUnavailable, CodeUnavailable, "the runtime is shutting down; try another")
	case errors.Is(err, ErrFormat):
		httpserver.Refuse(w, http.StatusBadRequest, CodeBadRequest, err.Error())
	default:
		httpserver.Refuse(w, http.StatusInternalServerError, CodeInternal, "the runtime failed; whether the call happened is unknown")
	}
}

// writeJSON writes a document without what came after the revision of who asks.
func writeJSON(w http.ResponseWriter, r *http.Request, v any) {
	reader, err := revision.Parse(r.Header.Values(revision.Header))
	if err != nil {
		reader = 1
	}
	known, _ := revision.For(v, reader) // fails for signed fields, and documents have none
	writeBody(w, known)
}

func writeBody(w http.ResponseWriter, v any) {
	status := http.StatusOK
	raw, err := json.Marshal(v)
	if err != nil { // all documents are plain structs of strings
		status, raw = http.StatusInternalServerError, []byte("{}")
	}
	httpserver.Write(w, status, "application/json", append(raw, '\n'))
}
