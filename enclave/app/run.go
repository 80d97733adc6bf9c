package app

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"os/signal"
	"slices"
	"strings"
	"sync"
	"syscall"
	"unicode"

	"github.com/claviger/claviger/internal/httpserver"
	"github.com/claviger/claviger/internal/interrupt"
	"github.com/claviger/claviger/internal/logqueue"
	"github.com/claviger/claviger/internal/redact"
	"github.com/claviger/claviger/internal/remedy"
	"github.com/claviger/claviger/internal/workload/holder"
	"github.com/claviger/claviger/internal/workload/startup"
)

// Main runs an app until the process is asked to end. The process then exits with code 0. After an error, Main logs the reason and exits
// with code 1. With the argument --help it prints the settings.
func Main(cfg Config) {
	if len(os.Args) == 2 && slices.Contains([]string{"--help", "-help", "-h"}, os.Args[1]) {
		fmt.Print(helpText())
		os.Exit(0)
	}
	signal.Ignore(syscall.SIGHUP, syscall.SIGPIPE) // logrotate, a closed terminal or a closed log pipe must not end the app
	flushLog := cfg.applyDefaults()
	defer flushLog()
	ctx, stop := interrupt.Context(func() { cfg.Logger.Info(interrupt.Notice) }, os.Interrupt, syscall.SIGTERM)
	defer stop()
	if names := unknownSettings(os.Environ()); len(names) > 0 {
		cfg.Logger.Warn("ignoring unknown settings; --help lists the valid ones", "names", names)
	}
	if err := Run(ctx, cfg); err != nil {
		cfg.Logger.Error("the app has ended", "error", err)
		flushLog() // os.Exit skips the deferred calls
		showRemedy(err)
		stop()
		os.Exit(1)
	}
}

// showRemedy prints the remedy again on a line of its own, for a person at a terminal. It prints nothing into a log file, where each event
// must be one line.
func showRemedy(err error) {
	info, statErr := os.Stderr.Stat()
	isTerminal := statErr == nil && info.Mode()&os.ModeCharDevice != 0
	if !isTerminal {
		return
	}
	if _, advice := remedy.Split(err.Error()); advice != "" && !strings.ContainsFunc(advice, unicode.IsControl) {
		fmt.Fprintf(os.Stderr, "\n%s\n", advice)
	}
}

// applyDefaults fills in Logger and Getenv. The returned function writes out what the default logger has queued.
func (c *Config) applyDefaults() (flushLog func()) {
	queue := &logqueue.Writer{Out: os.Stderr}
	if c.Logger == nil {
		c.Logger = logqueue.LimitAndAwaitErrors(slog.NewTextHandler(queue, &slog.HandlerOptions{ReplaceAttr: redact.Attr}), queue)
	}
	read := c.Getenv
	if read == nil {
		read = os.Getenv
	}
	c.Getenv = startup.CleanSettings(read)
	return queue.Flush
}

// Run runs an app until ctx ends, or until the app fails. It returns nil after a clean shutdown.
func Run(ctx context.Context, cfg Config) error {
	flushLog := cfg.applyDefaults()
	defer flushLog()
	running, end := context.WithCancelCause(ctx)
	defer end(nil)
	a, err := openApp(running, cfg, end)
	if ctx.Err() != nil && errors.Is(err, ctx.Err()) {
		return nil // asked to end while it waited for the cluster
	}
	if err != nil {
		return redact.Error(err, cfg.Getenv("CLAVIGER_ENDPOINTS"))
	}

	err = a.startAndServe(running)
	if ctx.Err() != nil && holder.IsCurable(err) {
		err = nil // asked to end while it waited for the approvers
	}
	if stopped, ok := errors.AsType[*mapStoppedError](context.Cause(running)); ok {
		err = errors.Join(stopped, err)
	}
	return errors.Join(err, a.close())
}

// mapStoppedError ends the app when one of its maps has stopped. Only a restart opens the map again, so a running app could only refuse
// requests.
type mapStoppedError struct {
	mapName string
	reason  error
}

func (e *mapStoppedError) Error() string {
	return fmt.Sprintf("app: map %q no longer accepts writes: restart the app: %v", e.mapName, e.reason)
}

func (e *mapStoppedError) Unwrap() error { return e.reason }

// startAndServe brings the app's data and keys up to date, starts the app, and serves until ctx ends.
func (a *App) startAndServe(ctx context.Context) error {
	err := a.awaitAcceptance(ctx)
	if ctx.Err() != nil && errors.Is(err, ctx.Err()) {
		return nil // asked to end while it waited
	}
	if err != nil {
		return err
	}
	if err := a.keys.buildKeys.offerAll(ctx); err != nil {
		return err
	}

	if err := a.keys.history.applyAllAcceptances(ctx); err != nil {
		return err
	}
	a.maps.handOverIndex(ctx)
	stopRotations := a.followRotations(ctx)
	defer stopRotations()

	if err := a.openListener(); err != nil {
		return err
	}
	if a.listener != nil {
		defer a.listener.Close()
	}
	sdkRoutes := http.NewServeMux()
	if err := a.openMailbox(ctx, sdkRoutes); err != nil {
		return err
	}
	appRoutes := http.NewServeMux()
	if a.cfg.Routes != nil {
		a.cfg.Routes(a, appRoutes)
	}

	if a.cfg.Start != nil {
		if err := a.cfg.Start(ctx, a); err != nil {
			return err
		}
	}
	a.keys.syncOrWarn(ctx)
	a.started.Store(true)
	return a.serveAndStop(ctx, combineRoutes(sdkRoutes, appRoutes))
}

// serveAndStop serves the routes of a started app until ctx ends, and then calls Config.Stop.
func (a *App) serveAndStop(ctx context.Context, routes http.Handler) error {
	watchCtx, stopWatching := context.WithCancel(ctx)
	var watcher sync.WaitGroup
	watcher.Go(func() { a.watchReadiness(watchCtx) })
	defer watcher.Wait()
	defer stopWatching()

	handler, waitForAdminServer, err := a.addAdminRoutes(ctx, routes)
	if err != nil {
		// Go on without backups. With a full disk, the app can still serve reads.
		a.Log.Warn("'claviger backup create' is unavailable until the app restarts", "error", err)
		handler = routes
		waitForAdminServer = func() {}
	}

	a.Log.Info("ready", "app", a.cfg.Name, "runs_on", a.TEE.Kind(), "policy", a.Policy)
	err = a.serveWebHost(ctx, handler)
	waitForAdminServer()
	if a.cfg.Stop != nil {
		err = errors.Join(err, a.cfg.Stop(a))
	}
	return err
}

// combineRoutes serves the SDK's paths in front of the app's. A single mux would panic, because "GET /" conflicts with "/enclave/".
// An app keeps the routes that it explicitly puts at or below /enclave.
func combineRoutes(sdk, routes *http.ServeMux) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if handler, sdkPattern := sdk.Handler(r); sdkPattern != "" && !overridesSDK(routes, r) {
			handler.ServeHTTP(w, r)
			return
		}
		routes.ServeHTTP(w, r)
	})
}

// overridesSDK reports whether one of the app's routes takes precedence for a request that the SDK would also serve.
func overridesSDK(routes *http.ServeMux, r *http.Request) bool {
	_, pattern := routes.Handler(r)
	_, path, _ := strings.Cut(pattern, "/") // drops the method, the host and the leading slash
	if firstSegment, _, _ := strings.Cut(path, "/"); firstSegment == "enclave" {
		return true
	}
	// The SDK only redirects the bare path /enclave, so any matching route of the app except the catch-all "/" wins there.
	return r.URL.Path == "/enclave" && path != ""
}

// webBounds allows enough connections for all messages and long polls that the web host accepts from clients. Many of them may come
// from one proxy.
var webBounds = httpserver.Bounds{Conns: 8192}

// openListener binds the address of the web host, if the app has one. Clients that connect from now on wait until the app serves.
func (a *App) openListener() (err error) {
	if len(a.cfg.Topics) == 0 && a.cfg.Routes == nil {
		return nil
	}
	address := cmp.Or(a.cfg.Getenv("CLAVIGER_LISTEN"), "127.0.0.1:8080")
	a.listener, err = net.Listen("tcp", address)
	if err != nil {
		return fmt.Errorf("%w: CLAVIGER_LISTEN: use a free address of this machine, such as 0.0.0.0:8443: %w", ErrConfig, err)
	}
	a.URL = "http://" + a.listener.Addr().String()
	return nil
}

// serveWebHost serves until ctx ends. An app without a web host only waits.
func (a *App) serveWebHost(ctx context.Context, handler http.Handler) error {
	if a.listener == nil {
		<-ctx.Done()
		return nil
	}
	a.Log.Info("listening", "url", a.URL)
	server := httpserver.Server{Handler: handler, Log: a.Log, Quiet: true, Bounds: webBounds}
	if a.Box != nil {
		defer a.Box.Close()
		server.Ending = a.Box.Close // ends the clients' long polls
	}
	err := server.Serve(ctx, a.listener)
	if ctx.Err() != nil && errors.Is(err, ctx.Err()) {
		return nil
	}
	return err
}
