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

// Service is the part of the key derivation service that this package needs. A refusal has an *api.Problem in its error chain. Any
// other error is a fault, and goes only to the log.
type Service interface {
	Release(ctx context.Context, ev api.Evidence, req api.KeyRequest) (api.KeyReply, error)
	PublicKey(ctx context.Context, req api.PublicKeyRequest) (api.PublicKeyReply, error)
	Attest(ctx context.Context, req api.AttestRequest) (api.Verdict, error)
	Cluster(ctx context.Context) (api.Cluster, error)
	KeySet(ctx context.Context) (api.KeySet, error)
	Operate(ctx context.Context, req api.AdminRequest) (api.AdminReply, error)
}

// Ledger is a Service that serves the transparency log. Other services answer "not_found".
type Ledger interface {
	LogHead(ctx context.Context) (api.LogHead, error)
	LogLeaves(ctx context.Context, from uint64) (api.LogLeaves, error)
}

// Public is the whole list of endpoints that answer a client without evidence. They reveal no secret.
var Public = []string{
	"GET /v1/certificates/bundle",
	"GET /v1/cluster",
	"GET /v1/log/checkpoint",
	"GET /v1/log/leaves/{from}", // leaves are only commitments
	"POST /v1/admin/statements", // needs the operators' signatures
	"POST /v1/attest",
	"POST /v1/firmware", // needs an operator's signature
	"POST /v1/keys/public",
	"POST /v1/keys/versions",  // names only the holders that are backups
	"POST /v1/policies",       // needs the approvers' signatures
	"POST /v1/policies/list",  // shows only the policies that the signer may see
	"POST /v1/policies/usage", // needs an approver's signature
	"GET /v1/policies/{id}",
	"GET /v1/policies/{team}/{name}",
	"POST /v1/registers/count",    // counts and a version, but no digest
	"POST /v1/registers/bindings", // hashes of constraints
	"POST /v1/secrets/draft",      // a new key, which decrypts no stored secret
	"POST /v1/secrets/list",       // needs a signature or evidence
	"POST /v1/secrets/write",      // needs the writers' signatures
	"GET /v1/teams/{team}",
	"GET /v1/openapi.json",
	"GET /.well-known/jwks.json",
}

// DefaultTimeout is the time limit of one request if Config.Timeout is zero.
const DefaultTimeout = 10 * time.Second

// Config configures the handler.
type Config struct {
	Service    Service               // required
	Logger     *slog.Logger          // required; logs faults, and never keys
	Registerer prometheus.Registerer // nil: metrics are counted but not exported
	Timeout    time.Duration         // of one request; zero means DefaultTimeout
}

// ErrConfig means that a required field of a Config is not set.
var ErrConfig = errors.New("httpapi: Service and Logger are required")

// route is one endpoint. maxBody is in bytes, and zero means that it takes no body.
type route struct {
	method, path string
	maxBody      int
	serve        func(h *handler, r *http.Request, body []byte) (any, error)
}

func (r route) methodAndPath() string { return r.method + " " + r.path }

// allowedMethods adds HEAD wherever GET works.
func (r route) allowedMethods() []string {
	if r.method == http.MethodGet {
		return readMethods()
	}
	return []string{r.method}
}

// readMethods returns a new list each time, because the router writes to the list that it gets.
func readMethods() []string { return []string{http.MethodGet, http.MethodHead} }

const pathKeySet = "/.well-known/jwks.json" // the only route that takes a query

var routes = []route{
	{http.MethodGet, "/v1/cluster", 0, (*handler).serveCluster},
	{http.MethodGet, "/v1/log/checkpoint", 0, (*handler).serveLogHead},
	{http.MethodGet, "/v1/log/leaves/{from}", 0, (*handler).serveLogLeaves},
	{http.MethodGet, "/v1/openapi.json", 0, (*handler).serveOpenAPI},
	{http.MethodGet, pathKeySet, 0, (*handler).serveKeySet},
	{http.MethodPost, "/v1/admin/statements", api.MaxLongListBody, (*handler).serveAdminStatement},
	{http.MethodPost, "/v1/attest", api.MaxAttestBody, (*handler).serveAttest},
	{http.MethodPost, "/v1/holds", api.MaxHoldBody, (*handler).serveHold},
	{http.MethodPost, "/v1/firmware", api.MaxKeyBody, (*handler).serveFirmware},
	{http.MethodPost, "/v1/keys", api.MaxKeyBody, (*handler).serveKey},
	{http.MethodPost, "/v1/keys/public", api.MaxKeyBody, (*handler).servePublicKey},
	{http.MethodPost, "/v1/keys/versions", api.MaxKeyBody, (*handler).serveVersions},
	{http.MethodPost, "/v1/policies", api.MaxLongListBody, governorRoute(Governor.Govern)},
	{http.MethodPost, "/v1/policies/list", api.MaxPolicyBody, governorRoute(Governor.Policies)},
	{http.MethodPost, "/v1/policies/usage", api.MaxPolicyBody, governorRoute(Governor.Usage)},
	{http.MethodGet, "/v1/policies/{id}", 0, (*handler).servePolicy},
	{http.MethodGet, "/v1/policies/{team}/{name}", 0, (*handler).servePolicy},
	{http.MethodPost, "/v1/registers", api.MaxRegisterBody, (*handler).serveRegisters},
	{http.MethodPost, "/v1/registers/count", api.MaxKeyBody, (*handler).serveRegisterCount},
	{http.MethodPost, "/v1/registers/bindings", api.MaxKeyBody, secretServiceRoute(secretService.Bindings)},
	{http.MethodPost, "/v1/secrets/draft", api.MaxKeyBody, secretServiceRoute(secretService.DraftSecret)},
	{http.MethodPost, "/v1/secrets/list", api.MaxPolicyBody, secretServiceRoute(listSecrets)},
	{http.MethodPost, "/v1/secrets/read", api.MaxKeyBody, secretServiceRoute(readSecret)},
	{http.MethodPost, "/v1/secrets/write", api.MaxSecretBody, secretServiceRoute(secretService.WriteSecret)},
	{http.MethodPost, "/v1/certificates", api.MaxKeyBody, secretServiceRoute(issueCertificate)},
	{http.MethodGet, "/v1/certificates/bundle", 0, (*handler).serveBundle},
	{http.MethodGet, "/v1/teams/{team}", 0, (*handler).serveTeam},
}

type handler struct {
	service     Service
	log         *slog.Logger
	timeout     time.Duration
	metrics     *metrics
	public      map[string]bool
	revision    uint64       // of the API that this node speaks
	sharedBytes atomic.Int64 // the part of sharedBodyBytes that is in use

	leafPageSlots chan struct{} // a semaphore of size maxLeafPages
}

// New returns the handler of the API. It is safe for concurrent use.
func New(cfg Config) (http.Handler, error) {
	h, err := newHandler(cfg)
	if err != nil {
		return nil, err
	}
	return h.newRouter(routes), nil
}

func newHandler(cfg Config) (*handler, error) {
	if cfg.Service == nil || cfg.Logger == nil {
		return nil, ErrConfig
	}
	m, err := newMetrics(cfg.Registerer)
	if err != nil {
		return nil, err
	}
	h := &handler{
		service:       cfg.Service,
		log:           cfg.Logger,
		timeout:       cfg.Timeout,
		metrics:       m,
		public:        map[string]bool{},
		revision:      api.KnownRevision(),
		leafPageSlots: make(chan struct{}, maxLeafPages),
	}
	if h.timeout <= 0 {
		h.timeout = DefaultTimeout
	}
	for _, name := range Public {
		h.public[name] = true
	}
	return h, nil
}

func (h *handler) newRouter(routes []route) http.Handler {
	// SkipClean: no path is rewritten or redirected, so each endpoint has one spelling.
	router := mux.NewRouter().SkipClean(true)
	fixed := map[routeKey]http.Handler{}
	for _, rt := range routes {
		endpoint := h.wrapRoute(rt)
		router.Handle(rt.path, endpoint).Methods(rt.allowedMethods()...)
		if !strings.Contains(rt.path, "{") {
			for _, method := range rt.allowedMethods() {
				fixed[routeKey{method, rt.path}] = endpoint
			}
		}
	}

	router.NotFoundHandler = h.refuseAll(http.StatusNotFound, "no such endpoint; GET /v1/openapi.json lists them")
	wrongMethod := h.refuseAll(http.StatusMethodNotAllowed, "this endpoint does not support the method; GET /v1/openapi.json lists the methods")
	router.MethodNotAllowedHandler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Allow", strings.Join(methodsAtPath(router, r), ", "))
		wrongMethod.ServeHTTP(w, r)
	})

	return h.negotiateRevision(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if endpoint := fixed[routeKey{r.Method, r.URL.Path}]; endpoint != nil {
			endpoint.ServeHTTP(w, r)
			return
		}
		router.ServeHTTP(w, r)
	}))
}

// routeKey is the map key for routes whose path has no variables. A map lookup is faster than the router, which tries one regular
// expression after another.
type routeKey struct{ method, path string }

func methodsAtPath(router *mux.Router, r *http.Request) (methods []string) {
	for _, m := range []string{http.MethodGet, http.MethodHead, http.MethodPost} {
		other := r.Clone(r.Context())
		other.Method = m
		var match mux.RouteMatch
		if router.Match(other, &match) && match.MatchErr == nil {
			methods = append(methods, m)
		}
	}
	return methods
}

// Server returns an http.Server for h, with timeouts and header limits for a hostile network. Serve it on a ratls.Listener.
// Handlers find the peer through its ConnContext.
func Server(h http.Handler, log *slog.Logger) *http.Server {
	settings := httpserver.Server{Handler: h, Log: log, Quiet: true, Read: 15 * time.Second, Write: 30 * time.Second}
	s := settings.NewWithoutRoom()
	s.ConnContext = func(ctx context.Context, c net.Conn) context.Context {
		return context.WithValue(ctx, handshakeTimeKey{}, time.Now().Add(-initialAge(c)))
	}
	ratls.ConfigureServer(s) // HTTP/1.1 and HTTP/2, and the peer in the context
	return s
}

// InFrames returns a server that works like s. It also serves channels that use the given protocol. On these channels,
// clients send the same requests in binary frames instead of HTTP. Package internal/exchange defines the format.
func InFrames(s *http.Server, protocol string) *exchange.Server {
	return exchange.NewServer(s, func(c net.Conn) bool {
		conn, ok := c.(*ratls.Conn)
		return ok && conn.Peer().Protocol == protocol
	})
}

// wrapRoute adds the steps that all routes share. It sets the time limit, checks for evidence, reads the body, recovers from panics
// and updates the metrics. The response is written in one place, after the service is done.
func (h *handler) wrapRoute(rt route) http.Handler {
	metrics := h.metrics.forRoute(rt.methodAndPath())
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		start := time.Now()
		ctx, cancel := context.WithTimeout(r.Context(), h.timeout)
		defer cancel()
		reply, err := h.runRoute(rt, w, r.WithContext(ctx))
		code := h.writeResponse(w, r, rt, reply, err)
		metrics.observe(code, time.Since(start))
	})
}

// runRoute checks the request, and calls the route. It turns a panic into an internal error.
func (h *handler) runRoute(rt route, w http.ResponseWriter, r *http.Request) (reply any, err error) {
	defer func() {
		if v := recover(); v != nil {
			reply = nil
			err = panicError(v)
		}
	}()
	if err := checkChannelAge(r.Context(), w); err != nil {
		return nil, err
	}
	if !h.public[rt.methodAndPath()] {
		if _, err := evidenceOfChannel(r.Context()); err != nil {
			return nil, err
		}
	}
	if r.URL.RawQuery != "" && rt.path != pathKeySet {
		return nil, api.NewProblem(api.CodeBadRequest, "this endpoint takes no query parameters; remove them")
	}
	body, free, err := h.readBody(w, r, rt.maxBody)
	defer free()
	if err != nil {
		return nil, err
	}
	return rt.serve(h, r, body)
}

// evidenceOfChannel returns the evidence that the channel's handshake has verified. If there is none, it returns a refusal.
func evidenceOfChannel(ctx context.Context) (api.Evidence, error) {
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

func (h *handler) serveCluster(r *http.Request, _ []byte) (any, error) {
	return h.service.Cluster(r.Context())
}

// serveKeySet returns the key set, labelled with the algorithm in the query. It accepts only one spelling of the query, because
// HTTP caches compare URLs.
func (h *handler) serveKeySet(r *http.Request, _ []byte) (any, error) {
	alg, hasAlg := strings.CutPrefix(r.URL.RawQuery, "alg=")
	validAlg := hasAlg && alg != "" && api.CheckAlg(alg) == nil
	if r.URL.RawQuery != "" && !validAlg {
		return nil, api.NewProblem(api.CodeBadRequest, "this endpoint takes no query but alg=EdDSA or alg=Ed25519")
	}
	set, err := h.service.KeySet(r.Context())
	if err != nil {
		return set, err
	}
	if !hasAlg {
		return set, nil
	}
	return set.For(alg)
}

func (h *handler) serveKey(r *http.Request, body []byte) (any, error) {
	ev, err := evidenceOfChannel(r.Context())
	if err != nil {
		return nil, err
	}
	var req api.KeyRequest
	if err := h.decodeRequest(r.Context(), body, api.MaxKeyBody, &req); err != nil {
		return nil, err
	}
	return h.service.Release(r.Context(), ev, req)
}

func (h *handler) servePublicKey(r *http.Request, body []byte) (any, error) {
	var req api.PublicKeyRequest
	if err := h.decodeRequest(r.Context(), body, api.MaxKeyBody, &req); err != nil {
		return nil, err
	}
	return h.service.PublicKey(r.Context(), req)
}

// attestBody distinguishes an empty constraint from a missing constraint. An unset variable in a caller's script must not turn the
// check off.
type attestBody struct {
	api.AttestRequest
	Given *string `json:"constraint"` // hides AttestRequest.Constraint from the decoder
}

// Check copies the constraint into the request, and validates the request.
func (b *attestBody) Check() error {
	if b.Given != nil {
		b.Constraint = *b.Given
		if b.Constraint == "" {
			return fmt.Errorf("%w: the constraint is empty; write one, or leave the field out", api.ErrMalformed)
		}
	}
	return b.AttestRequest.Check()
}

func (h *handler) serveAttest(r *http.Request, body []byte) (any, error) {
	var req attestBody
	if err := h.decodeRequest(r.Context(), body, api.MaxAttestBody, &req); err != nil {
		return nil, err
	}
	return h.service.Attest(r.Context(), req.AttestRequest)
}

func (h *handler) serveAdminStatement(r *http.Request, body []byte) (any, error) {
	var req api.AdminRequest
	if err := h.decodeRequest(r.Context(), body, api.MaxLongListBody, &req); err != nil {
		return nil, err
	}
	return h.service.Operate(r.Context(), req)
}
