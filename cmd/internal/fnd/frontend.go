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
	"github.com/claviger/claviger/internal/await"
	"github.com/claviger/claviger/internal/backup"
	"github.com/claviger/claviger/internal/httpserver"
	"github.com/claviger/claviger/internal/readiness"
	"github.com/claviger/claviger/internal/refusal"
	"github.com/claviger/claviger/internal/workload/holder"
	"github.com/claviger/claviger/kds/api"
)

// waitAtStart returns how Open waits for the quote, the cluster and the database. Without onWait, it gives up after keyTimeout.
func waitAtStart(onWait func(error)) await.Wait {
	if onWait == nil {
		return await.Wait{Limit: keyTimeout, Report: func(error) {}}
	}
	return await.Wait{Report: onWait}
}

// frontend serves a function host's listeners from the start of the process, before the Service has its keys. So operators can
// see why the host is not ready, and callers are told to try another host.
type frontend struct {
	endpoints   string // the cluster's addresses, for messages
	log         *slog.Logger
	unavailable http.Handler // refuses API requests until the service is open
	started     time.Time
	maxCalls    int                           // as configured; 0 means the default
	onListening func(*frontend, http.Handler) // see Platform
	service     atomic.Pointer[Service]       // nil until Open has succeeded
	backups     *backup.Door                  // the backup endpoint; nil if it could not be created
	handingOver atomic.Bool                   // projects are being handed over to a policy

	migrationMu sync.Mutex // held while the projects migrate into a database, which replaces the service
	config      *Config    // guarded by migrationMu; nil disables that migration

	mu         sync.Mutex // guards the fields below
	waitReason error      // why Open last had to wait
	logWaiting func(error)
}

func newFrontend(endpoints, origins []string, log *slog.Logger) *frontend {
	f := &frontend{endpoints: strings.Join(endpoints, ", "), log: log, logWaiting: LogWaiting(log, endpoints), started: time.Now()}
	f.unavailable = allowOrigins(origins, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Retry-After", "5")
		httpserver.Refuse(w, http.StatusServiceUnavailable, client.CodeUnavailable, f.unavailableDetail())
	}))
	return f
}

// unavailableDetail returns the explanation that callers get while the service is not open. It names only reasons that concern
// key versions, because other errors may contain internal addresses.
func (f *frontend) unavailableDetail() string {
	f.mu.Lock()
	defer f.mu.Unlock()
	if problem, ok := errors.AsType[*api.Problem](f.waitReason); ok && problem.Code == api.CodeDisabled {
		return "the database of this function host needs an earlier key, and " + problem.Detail
	}
	if refusal.RepairOf(f.waitReason) == refusal.Reopening {
		return errPolicyClosed.Error()
	}
	if errors.Is(f.waitReason, persist.ErrLostRotation) {
		return "a recovery may have lost a rotation, but no data: this function host waits until the approvers run 'claviger repair'"
	}
	return "this function host is starting; try again, or another host"
}

// reportWaiting implements [Params.Waiting]. It records the reason, and logs it.
func (f *frontend) reportWaiting(err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.waitReason = err
	f.logWaiting(err)
}

// LogWaiting returns a function for [Params.Waiting] that occasionally logs what the host is waiting for.
func LogWaiting(log *slog.Logger, endpoints []string) func(error) {
	return await.Occasionally(func(err error) {
		switch {
		case errors.Is(err, errDatabase):
			log.Warn("waiting for the database", "reason", err)
		case needsSignature(err) && holder.WaitingFor(err) == "":
			log.Warn("waiting for approval", "reason", err)
		default:
			holder.LogWait(log, "the cluster", strings.Join(endpoints, ", "), err)
		}
	})
}

// needsSignature extends holder.IsCurable by what only stores need: the acceptance of a backup, or a rotation that a recovery has lost.
func needsSignature(err error) bool {
	return holder.IsCurable(err) || errors.Is(err, backup.ErrNotAccepted) || errors.Is(err, persist.ErrLostRotation)
}

// checkReady returns nil if the host accepts calls and can write stored data. Otherwise it returns the reason, usually as a
// readiness.Lack, which names the component that the host is waiting for.
func (f *frontend) checkReady(context.Context) error {
	if s := f.service.Load(); s != nil {
		if err := f.checkCluster(s); err != nil {
			return err
		}
		return s.checkDatabase()
	}
	if f.handingOver.Load() {
		return errors.New("the projects are migrating to the policy that the operators named; see the log for progress")
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.waitReason == nil {
		return &readiness.Lack{Part: readiness.PartCluster, Err: errors.New("starting: the cluster has not given the runtime its keys yet")}
	}
	if refusal.RepairOf(f.waitReason) != refusal.NoRepair {
		return &readiness.Lack{Part: readiness.PartRepair, Err: f.waitReason}
	}
	if needsSignature(f.waitReason) {
		return &readiness.Lack{Part: readiness.PartOperators, Err: f.waitReason}
	}
	if errors.Is(f.waitReason, errDatabase) {
		return &readiness.Lack{Part: readiness.PartDatabase, Err: fmt.Errorf("waiting for %w", f.waitReason)}
	}
	if holder.IsQuoteFailure(f.waitReason) {
		return &readiness.Lack{Part: readiness.PartEvidence, Err: fmt.Errorf("%s: %w", holder.WaitingFor(f.waitReason), f.waitReason)}
	}
	return &readiness.Lack{Part: readiness.PartCluster, Err: fmt.Errorf("waiting for the cluster at %s: %w", f.endpoints, f.waitReason)}
}

// ServeHTTP implements http.Handler.
func (f *frontend) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if s := f.service.Load(); s != nil {
		s.Handler().ServeHTTP(w, r)
		return
	}
	f.unavailable.ServeHTTP(w, r)
}

// withGracefulLeave returns a context that outlives ctx. When ctx ends, the host first leaves, so that callers switch to the
// remaining hosts. Only then does the returned context end.
func (f *frontend) withGracefulLeave(ctx context.Context) (context.Context, context.CancelFunc) {
	delayed, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	unlink := context.AfterFunc(ctx, func() {
		if s := f.service.Load(); s != nil {
			s.host.Leave(delayed)
		}
		cancel(context.Cause(ctx))
	})
	return delayed, func() {
		unlink()
		cancel(nil)
	}
}

// registerMetrics registers the daemon's own metrics, and returns the counter of API requests.
func (f *frontend) registerMetrics(registry *prometheus.Registry) *prometheus.CounterVec {
	requests := prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "claviger_fn_http_requests_total",
		Help: "Requests to the function API by method and HTTP status.",
	}, []string{"method", "code"})
	instancesEnded := prometheus.NewCounterFunc(prometheus.CounterOpts{
		Name: "claviger_fn_instances_ended_total",
		Help: "Idle instances and modules evicted to free capacity.",
	}, func() float64 {
		if s := f.service.Load(); s != nil {
			return float64(s.engine.Ended())
		}
		return 0
	})
	registry.MustRegister(
		requests,
		readiness.ClockMetric(time.Now),
		collectors.NewGoCollector(),
		collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}),
		instancesEnded,
	)
	return requests
}

// serve runs both listeners and opens the service concurrently. It returns when ctx ends or one of the three fails.
func (f *frontend) serve(
	ctx context.Context, listener, admin net.Listener, registry *prometheus.Registry, open func(context.Context) (*Service, error),
) error {
	ctx, stop := f.withGracefulLeave(ctx)
	defer stop()
	requests := f.registerMetrics(registry)
	frames := httpserver.Upgrades{ // settings for connections that clients upgrade from HTTP to framed calls
		Ready:    func() bool { return f.checkReady(context.Background()) == nil },
		Answered: func(status int) { requests.WithLabelValues("frame", strconv.Itoa(status)).Inc() },
	}
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error {
		return daemon.ServeCalls(ctx, listener, promhttp.InstrumentHandlerCounter(requests, f), f.maxCalls, frames, f.log)
	})

	readOnly := f.withStatus(readiness.Admin(f.checkReady, registry, f.log))
	if f.onListening != nil {
		f.onListening(f, readOnly)
	}
	adminHandler := f.withMoves(ctx, f.withBackups(readOnly))
	adminHandler = httpserver.RefuseRebinding(adminHandler, "/healthz", "/readyz")
	group.Go(func() error { return daemon.Serve(ctx, admin, adminHandler, f.log) })

	group.Go(func() error {
		s, err := open(ctx)
		f.service.Store(s)
		return err
	})
	err := group.Wait()

	// Wait for a running migration, because it may replace the service that has to be closed.
	f.migrationMu.Lock()
	defer f.migrationMu.Unlock()
	if s := f.service.Load(); s != nil {
		err = errors.Join(err, s.Close())
	}
	return err
}
