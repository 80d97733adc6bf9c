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

const setupRetry = 30 * time.Second // after a failed start, unless a file changes earlier

// SetupFlags are the flags for a machine without a shell.
type SetupFlags struct {
	Setup      bool
	Management string // address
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

// Opener opens the machine of this process, with a source of collateral or with none. The caller closes the place.
type Opener func(*platform.Collateral, *slog.Logger) (Platform, error)

// Setup runs a function host with a management API at an address. The API stays open while the configuration is missing or wrong.
func Setup(ctx context.Context, s *cli.Streams, file, address string, open Opener) (err error) {
	if file, err = filepath.Abs(file); err != nil {
		return err
	}
	h := &managedHost{folder: manageapi.Folder(filepath.Dir(file)), open: open}
	logFiles := manage.OpenLogFiles(h.folder)
	defer func() { logFiles.Close(err) }()
	h.streams = &cli.Streams{Env: s.Env, Out: s.Out, Err: io.MultiWriter(logFiles, s.Err), JSON: s.JSON}
	log, _ := daemon.Log{}.Logger(h.streams) // the default section is valid
	h.settings = &manage.Settings{Folder: h.folder, Config: filepath.Base(file), Extra: []string{manageapi.StoreCAFile}, Log: log, CheckConfig: h.checkConfig, HasData: h.hasData}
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
	defer server.Start(address)()
	return h.keepStarting(ctx)
}

// keepStarting repeats a failed start. Once the host has served, its end also ends the process, so that its keys leave the memory.
func (h *managedHost) keepStarting(ctx context.Context) error {
	for {
		err := h.start(ctx)
		if ctx.Err() != nil || err == nil {
			return err
		}
		if running := h.running.Swap(nil); running != nil && running.open.Load() != nil {
			return errors.New(err.Error()) // exit code 1, after which the init starts another process
		}
		if h.problem.Swap(err.Error()) != err.Error() {
			h.settings.Log.Warn("the function host cannot start, and is waiting", "reason", err)
		}
		for end := time.Now().Add(setupRetry); time.Now().Before(end) && !h.settings.ChangedSinceStart(); {
			if err := pause.For(ctx, time.Second/2); err != nil {
				return err
			}
		}
	}
}

func (h *managedHost) load() (*SetupConfig, *slog.Logger, error) {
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

// openMachine takes the first source of collateral that opens, because a wrong section must not cut management off.
func (h *managedHost) openMachine() (machine Platform, err error) {
	sources := []*platform.Collateral{{Dir: h.path(manageapi.CollateralDir)}, nil}
	if c, _, err := h.load(); err == nil {
		sources = slices.Insert(sources, 0, &c.Collateral)
	}
	for _, source := range sources {
		if machine, err = h.open(source, h.settings.Log); err == nil {
			break
		}
	}
	return machine, err
}

func (h *managedHost) start(ctx context.Context) error {
	c, log, err := h.load()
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
	p.managed = func(f *frontend, admin http.Handler) {
		h.running.Store(&runningHost{f, admin, p.Cluster.ClusterID, usesFiles})
	}
	return Run(ctx, &c.Config, p, log)
}
