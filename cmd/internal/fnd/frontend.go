package fnd

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	"golang.org/x/sync/errgroup"

	"github.com/claviger/claviger/cmd/internal/daemon"
	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/backup"
	"github.com/claviger/claviger/internal/httpserver"
	"github.com/claviger/claviger/internal/readiness"
	"github.com/claviger/claviger/kds/api"
)

const (
	firstAsk = 5 * time.Second // for the first question to the cluster; each further one has twice the time, up to keyTimeout
	sayTime  = time.Minute     // between two lines of the log that say the same
)

// await asks the cluster until it answers: machines that boot together are not ready together. An error that came in time is an
// answer. Without waiting, it asks once.
func await[T any](ctx context.Context, waiting func(error), ask func(context.Context) (T, error)) (T, error) {
	patience := firstAsk
	if waiting == nil {
		patience = keyTimeout
	}
	for {
		asking, cancel := context.WithTimeout(ctx, patience)
		v, err := ask(asking)
		silent := asking.Err() != nil
		cancel()
		if err == nil || waiting == nil || !silent || ctx.Err() != nil {
			return v, err
		}
		waiting(err)
		patience = min(2*patience, keyTimeout)
	}
}

// frontend answers for a function host from its first moment on, when it has no keys yet: operators see why it is not ready, and callers
// go elsewhere.
type frontend struct {
	endpoints string
	log       *slog.Logger
	closed    http.Handler
	started   time.Time
	maxCalls  int                           // as configured; 0 is the default
	managed   func(*frontend, http.Handler) // see Platform
	open      atomic.Pointer[Service]
	door      *backup.Door                   // nil without backups
	moving    atomic.Bool                    // projects, to a policy
	outage    atomic.Pointer[readiness.Lack] // of the cluster, while the service is open

	moves  sync.Mutex // held while the projects move into a database, which replaces the service
	config *Config    // guarded by moves; nil: they cannot move

	mu     sync.Mutex
	reason error     // the last one
	said   time.Time // in the log
}

func newFrontend(endpoints, origins []string, log *slog.Logger) *frontend {
	f := &frontend{endpoints: strings.Join(endpoints, ", "), log: log, started: time.Now()}
	f.closed = allowOrigins(origins, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Retry-After", "5")
		httpserver.Refuse(w, http.StatusServiceUnavailable, client.CodeUnavailable, f.whyClosed())
	}))
	return f
}

// whyClosed is for callers. It leaves out other reasons, which may name addresses of the site.
func (f *frontend) whyClosed() string {
	f.mu.Lock()
	defer f.mu.Unlock()
	if problem, ok := errors.AsType[*api.Problem](f.reason); ok && problem.Code == api.CodeDisabled {
		return "the database of this function host needs an earlier key, and " + problem.Detail
	}
	if errors.Is(f.reason, persist.ErrLostRotation) {
		return "a recovery may have lost a rotation, but no data: this function host waits until the approvers repeat 'claviger key rotate'"
	}
	return "this function host is starting; try again, or another host"
}

// waits is [Params.Waiting].
func (f *frontend) waits(err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.reason = err
	if time.Since(f.said) >= sayTime {
		f.said = time.Now()
		if errors.Is(err, errDatabase) {
			f.log.Warn("waiting for the database", "reason", err)
			return
		}
		if errors.Is(err, backup.ErrNotAccepted) || waitsForApprovers(err) {
			f.log.Warn("waiting for approval", "reason", err)
			return
		}
		f.log.Warn("waiting for the cluster", "at", f.endpoints, "reason", err)
	}
}

// ready reports whether calls are taken, and stored data can be written.
func (f *frontend) ready(context.Context) error {
	if s := f.open.Load(); s != nil {
		if out := f.outage.Load(); out != nil {
			return out
		}
		return s.reaches()
	}
	if f.moving.Load() {
		return errors.New("the projects are migrating to the policy that the operators named; see the log for progress")
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.reason == nil {
		return &readiness.Lack{Part: readiness.PartCluster, Err: errors.New("starting: the cluster has not given the runtime its keys yet")}
	}
	if errors.Is(f.reason, backup.ErrNotAccepted) || waitsForApprovers(f.reason) {
		return &readiness.Lack{Part: readiness.PartOperators, Err: f.reason}
	}
	if errors.Is(f.reason, errDatabase) {
		return &readiness.Lack{Part: readiness.PartDatabase, Err: fmt.Errorf("waiting for %w", f.reason)}
	}
	return &readiness.Lack{Part: readiness.PartCluster, Err: fmt.Errorf("waiting for the cluster at %s: %w", f.endpoints, f.reason)}
}

// ServeHTTP implements http.Handler.
func (f *frontend) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if s := f.open.Load(); s != nil {
		s.Handler().ServeHTTP(w, r)
		return
	}
	f.closed.ServeHTTP(w, r)
}

// lingers returns a context that ends after ctx, when callers have gone to the hosts that stay.
func (f *frontend) lingers(ctx context.Context) (context.Context, context.CancelFunc) {
	later, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	end := context.AfterFunc(ctx, func() {
		if s := f.open.Load(); s != nil {
			s.host.Leave(later)
		}
		cancel(context.Cause(ctx))
	})
	return later, func() {
		end()
		cancel(nil)
	}
}

// serve runs both listeners, and the service as soon as it opens, until ctx ends or one of them fails.
func (f *frontend) serve(ctx context.Context, listener, admin net.Listener, registry *prometheus.Registry, open func(context.Context) (*Service, error)) error {
	ctx, stop := f.lingers(ctx)
	defer stop()
	requests := prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "claviger_fn_http_requests_total", Help: "Requests to the function API by method and HTTP status.",
	}, []string{"method", "code"})
	registry.MustRegister(requests, readiness.ClockMetric(time.Now), collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}),
		prometheus.NewCounterFunc(prometheus.CounterOpts{
			Name: "claviger_fn_instances_ended_total", Help: "Idle instances and modules evicted to free capacity.",
		}, func() float64 {
			if s := f.open.Load(); s != nil {
				return float64(s.engine.Ended())
			}
			return 0
		}))
	frames := httpserver.Upgrades{
		Ready:    func() bool { return f.ready(context.Background()) == nil },
		Answered: func(status int) { requests.WithLabelValues("frame", strconv.Itoa(status)).Inc() },
	}
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error {
		return daemon.ServeCalls(ctx, listener, promhttp.InstrumentHandlerCounter(requests, f), f.maxCalls, frames, f.log)
	})
	readOnly := f.withStatus(readiness.Admin(f.ready, registry, f.log))
	if f.managed != nil {
		f.managed(f, readOnly)
	}
	forOperators := f.withMoves(ctx, f.withBackups(readOnly))
	forOperators = httpserver.RefuseRebinding(forOperators, "/healthz", "/readyz")
	group.Go(func() error { return daemon.Serve(ctx, admin, forOperators, f.log) })
	group.Go(func() error {
		s, err := open(ctx)
		f.open.Store(s)
		if err == nil && s.client != nil {
			f.watch(ctx, s.decides)
		}
		return err
	})
	err := group.Wait()
	f.moves.Lock()
	defer f.moves.Unlock()
	if s := f.open.Load(); s != nil {
		err = errors.Join(err, s.Close())
	}
	return err
}
