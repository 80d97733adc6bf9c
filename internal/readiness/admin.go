package readiness

import (
	"context"
	"log/slog"
	"net/http"
	"strings"
	"sync/atomic"

	"github.com/gorilla/mux"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/claviger/claviger/internal/httpserver"
	"github.com/claviger/claviger/internal/logqueue"
)

// Admin returns the handler of the operator's plain listener: GET /healthz answers 200 while the process serves at all,
// GET /readyz answers 200 when ready returns nil and 503 with its text on one line otherwise, GET /metrics exports gatherer and the same
// answer. An error of ready that is a [Lack] names the part. The host reads all of it: nothing secret may be in ready's errors or in a metric.
// Browsers get the metrics only by an IP address or a private name, because of DNS rebinding.
func Admin(ready func(context.Context) error, gatherer prometheus.Gatherer, log *slog.Logger) http.Handler {
	state, own := &probe{ready: ready, log: log}, prometheus.NewRegistry()
	own.MustRegister(state)
	for reason, count := range map[string]*atomic.Uint64{"overflow": &logqueue.Overflowed, "repeated": &logqueue.Suppressed} {
		own.MustRegister(prometheus.NewCounterFunc(prometheus.CounterOpts{Name: "claviger_log_lines_dropped_total", ConstLabels: prometheus.Labels{"reason": reason},
			Help: "Log lines that were dropped, because their reader was too slow or the message was repeated."}, func() float64 { return float64(count.Load()) }))
	}
	r := mux.NewRouter().SkipClean(true)
	r.HandleFunc("/healthz", func(w http.ResponseWriter, _ *http.Request) {
		httpserver.Write(w, http.StatusOK, "text/plain; charset=utf-8", []byte("ok\n"))
	}).Methods(reads()...)
	r.HandleFunc("/readyz", func(w http.ResponseWriter, r *http.Request) {
		if text, _ := state.missing(r.Context()); text != "" {
			httpserver.Write(w, http.StatusServiceUnavailable, "text/plain; charset=utf-8", []byte(text+"\n"))
			return
		}
		httpserver.Write(w, http.StatusOK, "text/plain; charset=utf-8", []byte("ready\n"))
	}).Methods(reads()...)
	r.Handle("/metrics", httpserver.InTurns(promhttp.HandlerFor(prometheus.Gatherers{gatherer, own}, promhttp.HandlerOpts{
		ErrorLog: slog.NewLogLogger(log.Handler(), slog.LevelWarn),
	}))).Methods(reads()...)
	r.MethodNotAllowedHandler = http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Allow", strings.Join(reads(), ", "))
		httpserver.Write(w, http.StatusMethodNotAllowed, "text/plain; charset=utf-8", []byte("this endpoint is read-only: use GET or HEAD\n"))
	})
	return httpserver.RefuseRebinding(r, "/healthz", "/readyz")
}

// reads returns a new list for each route, because the router writes to it.
func reads() []string { return []string{http.MethodGet, http.MethodHead} }
