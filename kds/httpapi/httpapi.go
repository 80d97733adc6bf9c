package httpapi

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"time"

	"github.com/gorilla/mux"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/internal/exchange"
	"github.com/claviger/claviger/internal/httpserver"
	"github.com/claviger/claviger/kds/api"
)

// Service is what this package needs of the key derivation service. A refusal is an *api.Problem somewhere in the error's
// chain; any other error is a fault and is shown to nobody but the log.
type Service interface {
	Release(ctx context.Context, ev api.Evidence, req api.KeyRequest) (api.KeyReply, error)
	PublicKey(ctx context.Context, req api.PublicKeyRequest) (api.PublicKeyReply, error)
	Attest(ctx context.Context, req api.AttestRequest) (api.Verdict, error)
	Cluster(ctx context.Context) (api.Cluster, error)
	KeySet(ctx context.Context) (api.KeySet, error)
	Operate(ctx context.Context, req api.AdminRequest) (api.AdminReply, error)
}

// Ledger is a Service that shows the log of key releases. With another one its endpoints do not exist.
type Ledger interface {
	LogHead(ctx context.Context) (api.LogHead, error)
	LogLeaves(ctx context.Context, from uint64) (api.LogLeaves, error)
}

// Public is the whole list of endpoints that answer a client without evidence. They reveal no secret.
var Public = []string{
	"GET /v1/certificates/bundle",
	"GET /v1/cluster",
	"GET /v1/log/checkpoint",
	"GET /v1/log/leaves/{from}", // commitments
	"POST /v1/admin/statements", // what counts is the operators' signatures
	"POST /v1/attest",
	"POST /v1/firmware", // only an operator's signature opens it
	"POST /v1/keys/public",
	"POST /v1/keys/versions",  // of the holders it names backups only
	"POST /v1/policies",       // what counts is the approvers' signatures
	"POST /v1/policies/list",  // only what the signature opens is shown
	"POST /v1/policies/usage", // only an approver's signature opens it
	"GET /v1/policies/{id}",
	"GET /v1/policies/{team}/{name}",
	"POST /v1/registers/count",    // how many there are and how far one is, and not what they hold
	"POST /v1/registers/bindings", // hashes of constraints
	"POST /v1/secrets/draft",      // a new key, which opens no stored secret
	"POST /v1/secrets/list",       // only a signature or evidence opens it
	"POST /v1/secrets/write",      // what counts is the writers' signatures
	"GET /v1/teams/{team}",
	"GET /v1/openapi.json",
	"GET /.well-known/jwks.json",
}

// DefaultTimeout bounds one request where Config does not.
const DefaultTimeout = 10 * time.Second

// Config says what the handler works with.
type Config struct {
	Service    Service               // required
	Logger     *slog.Logger          // required; told of faults, never of keys
	Registerer prometheus.Registerer // nil: metrics are counted but not exported
	Timeout    time.Duration         // of one request; zero means DefaultTimeout
}

// ErrConfig says that a Config lacks a required field.
var ErrConfig = errors.New("httpapi: Service and Logger are required")

// route is one endpoint. limit bounds its body in bytes; zero means that it takes none.
type route struct {
	method, path string
	limit        int
	serve        func(h *handler, r *http.Request, body []byte) (any, error)
}

func (r route) name() string { return r.method + " " + r.path }

// methods are those that a route answers: HEAD wherever GET works.
func (r route) methods() []string {
	if r.method == http.MethodGet {
		return reads()
	}
	return []string{r.method}
}

// reads are the methods of what only reads. The router writes to the list that it is given, so each call has its own.
func reads() []string { return []string{http.MethodGet, http.MethodHead} }

const pathKeySet = "/.well-known/jwks.json" // the one that takes a query

var routes = []route{
	{http.MethodGet, "/v1/cluster", 0, (*handler).cluster},
	{http.MethodGet, "/v1/log/checkpoint", 0, (*handler).logHead},
	{http.MethodGet, "/v1/log/leaves/{from}", 0, (*handler).logLeaves},
	{http.MethodGet, "/v1/openapi.json", 0, (*handler).openAPI},
	{http.MethodGet, pathKeySet, 0, (*handler).keySet},
	{http.MethodPost, "/v1/admin/statements", api.MaxLongListBody, (*handler).operate},
	{http.MethodPost, "/v1/attest", api.MaxAttestBody, (*handler).attest},
	{http.MethodPost, "/v1/holds", api.MaxHoldBody, (*handler).hold},
	{http.MethodPost, "/v1/firmware", api.MaxKeyBody, (*handler).firmware},
	{http.MethodPost, "/v1/keys", api.MaxKeyBody, (*handler).release},
	{http.MethodPost, "/v1/keys/public", api.MaxKeyBody, (*handler).publicKey},
	{http.MethodPost, "/v1/keys/versions", api.MaxKeyBody, (*handler).versions},
	{http.MethodPost, "/v1/policies", api.MaxLongListBody, governed(Governor.Govern)},
	{http.MethodPost, "/v1/policies/list", api.MaxPolicyBody, governed(Governor.Policies)},
	{http.MethodPost, "/v1/policies/usage", api.MaxPolicyBody, governed(Governor.Usage)},
	{http.MethodGet, "/v1/policies/{id}", 0, (*handler).policy},
	{http.MethodGet, "/v1/policies/{team}/{name}", 0, (*handler).policy},
	{http.MethodPost, "/v1/registers", api.MaxRegisterBody, (*handler).registers},
	{http.MethodPost, "/v1/registers/count", api.MaxKeyBody, (*handler).countRegisters},
	{http.MethodPost, "/v1/registers/bindings", api.MaxKeyBody, posted(secretService.Bindings)},
	{http.MethodPost, "/v1/secrets/draft", api.MaxKeyBody, posted(secretService.DraftSecret)},
	{http.MethodPost, "/v1/secrets/list", api.MaxPolicyBody, posted(listSecrets)},
	{http.MethodPost, "/v1/secrets/read", api.MaxKeyBody, posted(readSecret)},
	{http.MethodPost, "/v1/secrets/write", api.MaxSecretBody, posted(secretService.WriteSecret)},
	{http.MethodPost, "/v1/certificates", api.MaxKeyBody, posted(certificate)},
	{http.MethodGet, "/v1/certificates/bundle", 0, (*handler).bundle},
	{http.MethodGet, "/v1/teams/{team}", 0, (*handler).team},
}

type handler struct {
	service  Service
	log      *slog.Logger
	timeout  time.Duration
	metrics  *metrics
	public   map[string]bool
	revision uint64       // of the API that this node speaks
	shared   atomic.Int64 // bytes of sharedRoom that are taken

	leafTurns chan struct{}
}

// New returns the handler of the API. It is safe for concurrent use.
func New(cfg Config) (http.Handler, error) {
	h, err := newHandler(cfg)
	if err != nil {
		return nil, err
	}
	return h.serve(routes), nil
}

func newHandler(cfg Config) (*handler, error) {
	if cfg.Service == nil || cfg.Logger == nil {
		return nil, ErrConfig
	}
	m, err := newMetrics(cfg.Registerer)
	if err != nil {
		return nil, err
	}
	h := &handler{service: cfg.Service, log: cfg.Logger, timeout: cfg.Timeout, metrics: m, public: map[string]bool{}, revision: api.KnownRevision()}
	h.leafTurns = make(chan struct{}, leafTurns)
	if h.timeout <= 0 {
		h.timeout = DefaultTimeout
	}
	for _, name := range Public {
		h.public[name] = true
	}
	return h, nil
}

func (h *handler) serve(routes []route) http.Handler {
	// SkipClean: no path is rewritten or redirected, so each endpoint has one spelling.
	router := mux.NewRouter().SkipClean(true)
	fixed := map[spot]http.Handler{}
	for _, rt := range routes {
		endpoint := h.endpoint(rt)
		router.Handle(rt.path, endpoint).Methods(rt.methods()...)
		if !strings.Contains(rt.path, "{") {
			for _, method := range rt.methods() {
				fixed[spot{method, rt.path}] = endpoint
			}
		}
	}
	router.NotFoundHandler = h.refuseAll(http.StatusNotFound, "no such endpoint; GET /v1/openapi.json lists them")
	wrongMethod := h.refuseAll(http.StatusMethodNotAllowed, "this endpoint has another method; GET /v1/openapi.json lists them")
	router.MethodNotAllowedHandler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Allow", strings.Join(allowed(router, r), ", "))
		wrongMethod.ServeHTTP(w, r)
	})
	return h.negotiate(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if endpoint := fixed[spot{r.Method, r.URL.Path}]; endpoint != nil {
			endpoint.ServeHTTP(w, r)
			return
		}
		router.ServeHTTP(w, r)
	}))
}

// spot is where a request goes. The router tries one regular expression after another, so what has no variables is looked up first.
type spot struct{ method, path string }

// allowed are the methods of whatever the router has at the path of a request.
func allowed(router *mux.Router, r *http.Request) (methods []string) {
	for _, m := range []string{http.MethodGet, http.MethodHead, http.MethodPost} {
		other := r.Clone(r.Context())
		other.Method = m
		if match := (mux.RouteMatch{}); router.Match(other, &match) && match.MatchErr == nil {
			methods = append(methods, m)
		}
	}
	return methods
}

// Server returns an http.Server for h with the timeouts and header bounds that a hostile network asks for. Serve it on a
// ratls.Listener: handlers find the peer through its ConnContext.
func Server(h http.Handler, log *slog.Logger) *http.Server {
	s := httpserver.Server{Handler: h, Log: log, Quiet: true, Read: 15 * time.Second, Write: 30 * time.Second}.NewWithoutRoom()
	s.ConnContext = func(ctx context.Context, _ net.Conn) context.Context {
		return context.WithValue(ctx, openedKey{}, time.Now())
	}
	ratls.ConfigureServer(s) // HTTP/1.1 and HTTP/2, and the peer in the context
	return s
}

// InFrames returns a server that does what s does, and also serves the channels of a protocol on which clients send the same requests in
// frames. Package internal/exchange has the format.
func InFrames(s *http.Server, protocol string) *exchange.Server {
	return exchange.NewServer(s, func(c net.Conn) bool {
		conn, ok := c.(*ratls.Conn)
		return ok && conn.Peer().Protocol == protocol
	})
}

// endpoint wraps a route in everything that is the same for all: time limit, evidence, body, panics, metrics. The
// response is written in one place, after the service is done.
func (h *handler) endpoint(rt route) http.Handler {
	metrics := h.metrics.of(rt.name())
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		start := time.Now()
		ctx, cancel := context.WithTimeout(r.Context(), h.timeout)
		defer cancel()
		reply, err := h.call(rt, w, r.WithContext(ctx))
		code := h.respond(w, r, rt, reply, err)
		metrics.observe(code, time.Since(start))
	})
}

// call runs one route. A panic is this server's fault and becomes an error like any other.
func (h *handler) call(rt route, w http.ResponseWriter, r *http.Request) (reply any, err error) {
	defer func() {
		if v := recover(); v != nil {
			reply, err = nil, panicError(v)
		}
	}()
	if err := checkAge(r.Context(), w); err != nil {
		return nil, err
	}
	if !h.public[rt.name()] {
		if _, err := evidence(r.Context()); err != nil {
			return nil, err
		}
	}
	if r.URL.RawQuery != "" && rt.path != pathKeySet {
		return nil, api.NewProblem(api.CodeBadRequest, "this endpoint takes no query parameters; remove them")
	}
	body, free, err := h.readBody(w, r, rt.limit)
	defer free()
	if err != nil {
		return nil, err
	}
	return rt.serve(h, r, body)
}

// evidence takes the client's evidence from its channel. Only what the channel has verified counts.
func evidence(ctx context.Context) (api.Evidence, error) {
	if peer, ok := ratls.KeyBoundFromContext(ctx); ok && peer.Verified != nil {
		return api.Evidence{Quote: peer.Quote, KeyBinding: peer.ReportData}, nil
	}
	peer, ok := ratls.FromContext(ctx)
	if !ok || peer.Verified == nil || len(peer.Evidence.Quote) == 0 {
		return api.Evidence{}, api.NewProblem(api.CodeEvidenceMissing,
			"this endpoint answers enclaves only; connect over an attested channel and send evidence in its handshake")
	}
	return api.Evidence{Quote: peer.Evidence.Quote, Collateral: peer.Evidence.Collateral, Binding: peer.ReportData}, nil
}

func (h *handler) cluster(r *http.Request, _ []byte) (any, error) {
	return h.service.Cluster(r.Context())
}

// keySet names the algorithm that the query asks for. The query has one spelling, because caches compare addresses.
func (h *handler) keySet(r *http.Request, _ []byte) (any, error) {
	alg, asked := strings.CutPrefix(r.URL.RawQuery, "alg=")
	if !asked && alg != "" || asked && (alg == "" || api.CheckAlg(alg) != nil) {
		return nil, api.NewProblem(api.CodeBadRequest, "this endpoint takes no query but alg=EdDSA or alg=Ed25519")
	}
	set, err := h.service.KeySet(r.Context())
	if err != nil || !asked {
		return set, err
	}
	return set.For(alg)
}

func (h *handler) release(r *http.Request, body []byte) (any, error) {
	ev, err := evidence(r.Context())
	if err != nil {
		return nil, err
	}
	var req api.KeyRequest
	if err := h.decode(r.Context(), body, api.MaxKeyBody, &req); err != nil {
		return nil, err
	}
	return h.service.Release(r.Context(), ev, req)
}

func (h *handler) publicKey(r *http.Request, body []byte) (any, error) {
	var req api.PublicKeyRequest
	if err := h.decode(r.Context(), body, api.MaxKeyBody, &req); err != nil {
		return nil, err
	}
	return h.service.PublicKey(r.Context(), req)
}

// attestBody tells an empty constraint from a missing one. A variable that is not set must not turn the check off.
type attestBody struct {
	api.AttestRequest
	Given *string `json:"constraint"`
}

// Check completes the request, and bounds it.
func (b *attestBody) Check() error {
	if b.Given != nil {
		if b.Constraint = *b.Given; b.Constraint == "" {
			return fmt.Errorf("%w: the constraint is empty; write one, or leave the field out", api.ErrMalformed)
		}
	}
	return b.AttestRequest.Check()
}

func (h *handler) attest(r *http.Request, body []byte) (any, error) {
	var req attestBody
	if err := h.decode(r.Context(), body, api.MaxAttestBody, &req); err != nil {
		return nil, err
	}
	return h.service.Attest(r.Context(), req.AttestRequest)
}

func (h *handler) operate(r *http.Request, body []byte) (any, error) {
	var req api.AdminRequest
	if err := h.decode(r.Context(), body, api.MaxLongListBody, &req); err != nil {
		return nil, err
	}
	return h.service.Operate(r.Context(), req)
}
