package fnd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"path/filepath"
	"slices"
	"time"

	"github.com/spf13/pflag"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/daemon"
	"github.com/claviger/claviger/cmd/internal/manage"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/internal/pause"
	"github.com/claviger/claviger/internal/platform"
)

// setupRetryInterval is the pause after a failed start, unless a managed file changes earlier.
const setupRetryInterval = 30 * time.Second

// SetupFlags are the flags for a machine without a shell, which operators control through the management API.
type SetupFlags struct {
	Setup      bool
	Management string // the address of the management API
}

// Register adds the flags.
func (f *SetupFlags) Register(flags *pflag.FlagSet) {
	flags.BoolVar(&f.Setup, "setup", false, "for a machine without login: 'claviger cluster apply' manages the host over the network; CONFIG may be missing")
	flags.StringVar(&f.Management, "management", fmt.Sprint(":", manageapi.ManagementPort), "with --setup: `address` of the management API")
}

// SetupConfig is the configuration of a managed host. Only the simulator's Opener may read its sim section.
type SetupConfig struct {
	Config `yaml:",inline"`
	Sim    map[string]string `yaml:"sim"`
}

// Opener opens the platform that this process runs on. The source of collateral may be nil. The caller closes the result.
type Opener func(*platform.Collateral, *slog.Logger) (Platform, error)

// Setup runs a function host with a management API at the given address. The API stays available while the configuration is
// missing or wrong.
func Setup(ctx context.Context, s *cli.Streams, file, address string, open Opener) (err error) {
	file, err = filepath.Abs(file)
	if err != nil {
		return err
	}
	h := &managedHost{folder: manageapi.Folder(filepath.Dir(file)), open: open}
	logFiles := manage.OpenLogFiles(h.folder)
	defer func() { logFiles.Close(err) }()
	h.streams = &cli.Streams{Env: s.Env, Out: s.Out, Err: io.MultiWriter(logFiles, s.Err), JSON: s.JSON}
	log, _ := daemon.Log{}.Logger(h.streams) // the default log settings cannot fail
	h.settings = &manage.Settings{
		Folder:      h.folder,
		Config:      filepath.Base(file),
		Extra:       []string{manageapi.StoreCAFile},
		Log:         log,
		CheckConfig: h.checkConfig,
		HashConfig:  HashConfig,
		HasData:     h.hasData,
	}

	machine, err := h.openMachine()
	if err != nil {
		return err
	}
	defer machine.Close()
	server, err := manage.NewServer(h, h.settings, machine.Place, log)
	if err != nil {
		return err
	}
	server.Handle("POST "+manageapi.OrderPath, manageapi.Admin, h.postClaim)
	server.Handle("POST "+manageapi.BackupPath, manageapi.Backup, h.postBackup)
	server.Handle("POST "+manageapi.RestorePath+"{$}", manageapi.Admin, h.postRestore)
	stop := server.Start(address)
	defer stop()
	return h.keepStarting(ctx)
}

// keepStarting starts the host, and retries after a failed start. If the host fails after it has served, keepStarting returns
// instead, so that the process exits and its keys leave memory.
func (h *managedHost) keepStarting(ctx context.Context) error {
	for {
		err := h.startAndServe(ctx)
		if ctx.Err() != nil || err == nil {
			return err
		}
		running := h.running.Swap(nil)
		if running != nil && running.service.Load() != nil {
			// Drop the error's type, so that the exit code is 1, after which the init process starts the daemon again.
			return errors.New(err.Error())
		}
		if previous := h.problem.Swap(err.Error()); previous != err.Error() {
			h.settings.Log.Warn("the function host cannot start, and is waiting", "reason", err)
		}
		if err := h.waitBeforeRetry(ctx); err != nil {
			return err
		}
	}
}

// waitBeforeRetry waits for setupRetryInterval, or until the settings change.
func (h *managedHost) waitBeforeRetry(ctx context.Context) error {
	deadline := time.Now().Add(setupRetryInterval)
	for time.Now().Before(deadline) && !h.settings.ChangedSinceStart() {
		if err := pause.For(ctx, time.Second/2); err != nil {
			return err
		}
	}
	return nil
}

func (h *managedHost) loadConfig() (*SetupConfig, *slog.Logger, error) {
	h.settings.Lock()
	defer h.settings.Unlock()
	h.settings.NoteStart()
	if !h.folder.Has(h.settings.Config) {
		return nil, nil, errors.New("this function host has no configuration yet: run 'claviger cluster apply'")
	}
	file, err := h.folder.Path(h.settings.Config)
	if err != nil {
		return nil, nil, err
	}
	return daemon.Load(h.streams, file, func(c *SetupConfig) daemon.Log { return c.Log })
}

// openMachine opens the platform for the management API. It tries the configured source of collateral, then the uploaded
// collateral, and then none, because a wrong configuration must not lock operators out.
func (h *managedHost) openMachine() (machine Platform, err error) {
	sources := []*platform.Collateral{{Dir: h.pathOf(manageapi.CollateralDir)}, nil}
	if c, _, err := h.loadConfig(); err == nil {
		sources = slices.Insert(sources, 0, &c.Collateral)
	}
	for _, source := range sources {
		machine, err = h.open(source, h.settings.Log)
		if err == nil {
			break
		}
	}
	return machine, err
}

func (h *managedHost) startAndServe(ctx context.Context) error {
	c, log, err := h.loadConfig()
	if err != nil {
		return err
	}
	if err := h.installRestored(&c.Config); err != nil {
		return err
	}
	p, err := h.open(&c.Collateral, log)
	if err != nil {
		return err
	}
	defer p.Close()
	usesFiles := h.usesFiles(&c.Config)
	p.onListening = func(f *frontend, admin http.Handler) {
		h.running.Store(&runningHost{frontend: f, admin: admin, cluster: p.Cluster.ClusterID, usesFiles: usesFiles})
	}
	return Run(ctx, &c.Config, p, log)
}
