package httpapi

import (
	"context"
	"errors"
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
	"github.com/claviger/claviger/internal/monotonic"
	"github.com/claviger/claviger/kds/api"
)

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

type handler struct {
	service     Service
	log         *slog.Logger
	timeout     time.Duration
	metrics     *metrics
	revision    uint64       // of the API that this node speaks
	sharedBytes atomic.Int64 // how much of sharedBodyBytes, the shared memory for large request bodies, is in use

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
		revision:      api.KnownRevision(),
		leafPageSlots: make(chan struct{}, maxLeafPages),
	}
	if h.timeout <= 0 {
		h.timeout = DefaultTimeout
	}
	return h, nil
}

func (h *handler) newRouter(routes []route) http.Handler {
	// SkipClean: no path is rewritten or redirected, so each endpoint has one spelling.
	router := mux.NewRouter().SkipClean(true)
	fixed := map[routeKey]http.Handler{} // the routes without path variables, which bypass the router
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
	s := settings.NewWithoutRoom() // has no limits for unknown clients yet; the caller adds them with httpserver.Guard
	s.ConnContext = func(ctx context.Context, c net.Conn) context.Context {
		// The time of the handshake is backdated if the channel must expire early; see initialAge.
		return context.WithValue(ctx, handshakeTimeKey{}, time.Now().Add(-initialAge(c)))
	}
	ratls.ConfigureServer(s) // HTTP/1.1 and HTTP/2, and the peer in the context
	selectHTTP2(s)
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
		start := monotonic.Now()
		ctx, cancel := context.WithDeadline(r.Context(), start.Add(h.timeout))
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
	if !rt.public {
		if _, err := evidenceOfChannel(r.Context()); err != nil {
			return nil, err
		}
	}
	if r.URL.RawQuery != "" && !rt.takesQuery {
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
