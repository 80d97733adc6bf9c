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
	"github.com/claviger/claviger/internal/lifecycle/workloadkeys"
	"github.com/claviger/claviger/internal/logqueue"
	"github.com/claviger/claviger/internal/redact"
	"github.com/claviger/claviger/internal/remedy"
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
		flushLog()
		showRemedy(err)
		stop()
		os.Exit(1)
	}
}

// showRemedy prints the remedy again on a line of its own, for a person at a terminal. It prints nothing into a log file, where each event
// must be one line.
func showRemedy(err error) {
	if at, unknown := os.Stderr.Stat(); unknown != nil || at.Mode()&os.ModeCharDevice == 0 {
		return
	}
	if _, remedy := remedy.Split(err.Error()); remedy != "" && !strings.ContainsFunc(remedy, unicode.IsControl) {
		fmt.Fprintf(os.Stderr, "\n%s\n", remedy)
	}
}

func (c *Config) applyDefaults() (flushLog func()) {
	queue := &logqueue.Writer{Out: os.Stderr}
	if c.Logger == nil {
		c.Logger = logqueue.LimitAndAwaitErrors(slog.NewTextHandler(queue, &slog.HandlerOptions{ReplaceAttr: redact.Attr}), queue)
	}
	read := c.Getenv
	if read == nil {
		read = os.Getenv
	}
	c.Getenv = func(name string) string { return cleanSetting(read(name)) }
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
	if err = a.startAndServe(running); ctx.Err() != nil && errors.Is(err, workloadkeys.ErrDisabled) {
		err = nil // asked to end while it waited for the approvers
	}
	if why, ended := errors.AsType[*mapStoppedError](context.Cause(running)); ended {
		err = errors.Join(why, err)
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

func (a *App) startAndServe(ctx context.Context) error {
	if err := a.awaitAcceptance(ctx); ctx.Err() != nil && errors.Is(err, ctx.Err()) {
		return nil // asked to end while it waited
	} else if err != nil {
		return err
	}
	if err := a.keys.ofBuild.offerAll(ctx); err != nil {
		return err
	}
	stopFollowing, err := a.followRecoveries(ctx)
	if err != nil {
		return err
	}
	defer stopFollowing()
	if err := a.keys.history.applyAllAcceptances(ctx); err != nil {
		return err
	}
	defer a.followRotations(ctx)()
	if err := a.openListener(); err != nil {
		return err
	}
	if a.listener != nil {
		defer a.listener.Close()
	}
	sdk, routes := http.NewServeMux(), http.NewServeMux()
	if err := a.openMailbox(ctx, sdk); err != nil {
		return err
	}
	if a.cfg.Routes != nil {
		a.cfg.Routes(a, routes)
	}
	mux := combineRoutes(sdk, routes)
	if a.cfg.Start != nil {
		if err := a.cfg.Start(ctx, a); err != nil {
			return err
		}
	}
	a.keys.syncOrWarn(ctx)
	a.started.Store(true)
	watching, stop := context.WithCancel(ctx)
	var watch sync.WaitGroup
	watch.Go(func() { a.watchReadiness(watching) })
	defer watch.Wait()
	defer stop()
	handler, ended, err := a.serveAdminOrders(ctx, mux)
	if err != nil { // go on without backups: with a full disk, the app can still serve reads
		a.Log.Warn("'claviger backup create' is unavailable until the app restarts", "error", err)
		handler, ended = mux, func() {}
	}
	a.Log.Info("ready", "app", a.cfg.Name, "runs_on", a.TEE.Kind(), "policy", a.Policy)
	err = a.serveWebHost(ctx, handler)
	ended()
	if a.cfg.Stop != nil {
		err = errors.Join(err, a.cfg.Stop(a))
	}
	return err
}

// combineRoutes serves the SDK's paths in front of the app's. A single mux would panic, because "GET /" conflicts with "/enclave/".
// An app keeps the routes that it explicitly puts at or below /enclave.
func combineRoutes(sdk, routes *http.ServeMux) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if handler, reserved := sdk.Handler(r); reserved != "" {
			_, pattern := routes.Handler(r)
			_, path, _ := strings.Cut(pattern, "/")
			if first, _, _ := strings.Cut(path, "/"); first != "enclave" && (r.URL.Path != "/enclave" || path == "") {
				handler.ServeHTTP(w, r)
				return
			}
		}
		routes.ServeHTTP(w, r)
	})
}

// webBounds allows enough connections for all letters and polls that the web host accepts. Many of them may come from one proxy.
var webBounds = httpserver.Bounds{Conns: 8192}

// openListener binds the address of the web host, if the app has one. Clients that connect from now on wait until the app serves.
func (a *App) openListener() (err error) {
	if len(a.cfg.Topics) == 0 && a.cfg.Routes == nil {
		return nil
	}
	if a.listener, err = net.Listen("tcp", cmp.Or(a.cfg.Getenv("CLAVIGER_LISTEN"), "127.0.0.1:8080")); err != nil {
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
		server.Ending = a.Box.Close // ends polls
	}
	if err := server.Serve(ctx, a.listener); ctx.Err() == nil || !errors.Is(err, ctx.Err()) {
		return err
	}
	return nil
}
