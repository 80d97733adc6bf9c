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

// Admin returns the handler for the operator's plain HTTP listener. It serves three paths:
//
//   - GET /healthz returns 200 as long as the process serves requests at all.
//   - GET /readyz returns 200 if isReady returns nil. Otherwise it returns 503, with the error's text on one line. If the error is a
//     readiness failure of the type [Lack], it names the missing component.
//   - GET /metrics exports the metrics of gatherer, and the result of isReady.
//
// The host can read all of this, so neither the errors of isReady nor any metric may contain a secret. To prevent DNS rebinding,
// browsers can fetch the metrics only through an IP address or a private host name.
func Admin(isReady func(context.Context) error, gatherer prometheus.Gatherer, log *slog.Logger) http.Handler {
	state := &probe{ready: isReady, log: log}
	own := prometheus.NewRegistry()
	own.MustRegister(state)
	own.MustRegister(droppedLogLinesMetric("overflow", &logqueue.Overflowed))
	own.MustRegister(droppedLogLinesMetric("repeated", &logqueue.Suppressed))
	metrics := promhttp.HandlerFor(prometheus.Gatherers{gatherer, own}, promhttp.HandlerOpts{
		ErrorLog: slog.NewLogLogger(log.Handler(), slog.LevelWarn),
	})

	r := mux.NewRouter().SkipClean(true)
	r.HandleFunc("/healthz", func(w http.ResponseWriter, _ *http.Request) {
		writeText(w, http.StatusOK, "ok\n")
	}).Methods(readMethods()...)
	r.HandleFunc("/readyz", func(w http.ResponseWriter, r *http.Request) {
		if text, _ := state.checkReady(r.Context()); text != "" {
			writeText(w, http.StatusServiceUnavailable, text+"\n")
			return
		}
		writeText(w, http.StatusOK, "ready\n")
	}).Methods(readMethods()...)
	// InTurns limits the number of concurrent requests.
	r.Handle("/metrics", httpserver.InTurns(metrics)).Methods(readMethods()...)
	r.MethodNotAllowedHandler = http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Allow", strings.Join(readMethods(), ", "))
		writeText(w, http.StatusMethodNotAllowed, "this endpoint is read-only: use GET or HEAD\n")
	})
	return httpserver.RefuseRebinding(r, "/healthz", "/readyz")
}

// droppedLogLinesMetric exports count as the number of log lines that were dropped for the given reason.
func droppedLogLinesMetric(reason string, count *atomic.Uint64) prometheus.Collector {
	opts := prometheus.CounterOpts{
		Name:        "claviger_log_lines_dropped_total",
		ConstLabels: prometheus.Labels{"reason": reason},
		Help:        "Log lines that were dropped, because their reader was too slow or the message was repeated.",
	}
	return prometheus.NewCounterFunc(opts, func() float64 { return float64(count.Load()) })
}

func writeText(w http.ResponseWriter, status int, text string) {
	httpserver.Write(w, status, "text/plain; charset=utf-8", []byte(text))
}

// readMethods returns the read-only HTTP methods. Each route needs its own slice, because the router modifies it.
func readMethods() []string { return []string{http.MethodGet, http.MethodHead} }
