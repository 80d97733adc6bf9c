package functions

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"sync/atomic"

	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/enclave/functions/internal/catalog"
	"github.com/claviger/claviger/enclave/functions/internal/engineapi"
	"github.com/claviger/claviger/enclave/functions/internal/keyring"
	"github.com/claviger/claviger/enclave/functions/internal/project"
	"github.com/claviger/claviger/enclave/functions/internal/site"
	"github.com/claviger/claviger/enclave/functions/internal/status"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/backup"
	"github.com/claviger/claviger/internal/lifecycle/workloadkeys"
)

// Host is the runtime inside the enclave. It is safe for concurrent use.
type Host struct {
	cfg      Config
	keys     *keyring.Ring
	local    *site.Single // all that is in Config.Files
	pool     *project.Pool
	calls    *status.Calls
	permits  chan struct{}    // one token for each request in flight
	bodies   *engine.Budget   // for HTTP bodies
	stacks   engineapi.Stacks // for calls in frames
	handler  http.Handler
	shared   atomic.Pointer[sharedSite] // nil without a Table
	rotation atomic.Pointer[rotation]
}

// sharedSite is the site of a Host with a Table.
type sharedSite struct {
	*site.Shared
	address string
}

// pagesShare is the part of the budget that the pages of stores may have in memory. Each store has reserved as much as it could have there.
const pagesShare = 8

// New gets the invocation key and assembles a Host. A project is opened when it gets a request, or has work.
func New(ctx context.Context, cfg Config) (*Host, error) {
	cfg, err := cfg.withDefaults()
	if err != nil {
		return nil, err
	}
	h := &Host{cfg: cfg, calls: status.NewCalls(), permits: make(chan struct{}, cfg.MaxCalls), bodies: engine.NewBudget(bodyBytes)}
	source := workloadkeys.Of(cfg.Keys)
	if h.keys, err = keyring.Open(ctx, source); err != nil {
		return nil, err
	}
	files, err := catalog.OpenFiles(catalog.Config{
		Files: cfg.Files, Keys: source, Registers: byWireID(cfg.Registers), Clock: cfg.Clock, Logger: cfg.Logger,
		Pages:       persist.NewCache(int(min(project.MostPages, cfg.Budget.Limit()/pagesShare))),
		MaxProjects: cfg.MaxProjects, ProjectBytes: cfg.ProjectBytes, DiskBytes: cfg.DiskBytes, TableBytes: cfg.TableBytes,
	}, h.keys)
	if err != nil {
		return nil, err
	}
	h.local = &site.Single{Files: files, Sessions: site.NewSessions(h.keys, site.SessionCalls)}
	h.pool = project.NewPool(project.Config{
		Runtime: cfg.Runtime, Runner: cfg.Runner, Egress: cfg.Egress, Largest: wire.Limits(cfg.Largest), Budget: cfg.Budget, MaxOpen: cfg.MaxOpen, MaxCalls: cfg.MaxCalls,
		Evaluate: func(ctx context.Context, code []byte) (project.Program, error) { return cfg.Runner.Load(ctx, code) },
		Python:   cfg.Python,
		Keys:     h.keys, Local: h.local, Calls: h.calls, Opened: func(store string, needs uint64) { h.rotation.Load().Opened(store, needs) },
	})
	h.handler = h.routes()
	h.watchKeys()
	if cfg.Table != nil {
		if err := h.join(ctx, cfg.Table, cfg.Address, nil); err != nil {
			return nil, errors.Join(err, h.pool.Close())
		}
	}
	if err := h.registerMetrics(); err != nil { // only now, so that New can be called again after the Table has failed
		return nil, errors.Join(err, h.Close())
	}
	if cfg.Table != nil {
		return h, nil
	}
	h.startRotation(func() (string, error) { return files.Disk.Holder(true) })
	here := files.Disk.Projects()
	h.pool.Worker.Go(func(ctx context.Context) { // there may be very many
		for i := 0; i < len(here) && ctx.Err() == nil; i++ {
			if e := files.Read(here[i]); e == nil || e.Works {
				h.pool.Worker.Wake(here[i])
			}
		}
	})
	return h, nil
}

// byWireID keeps nil.
func byWireID(registers func(ProjectID) persist.Register) func(wire.ProjectID) persist.Register {
	if registers == nil {
		return nil
	}
	return func(id wire.ProjectID) persist.Register { return registers(ProjectID(id)) }
}

// PublicKey returns the newest raw X25519 key that calls are sealed to. Clients get it from the key service, and not from here.
func (h *Host) PublicKey() []byte { return h.keys.Newest().Identity.Recipient().Bytes() }

// ErrLeaving says that the Host is about to end, and that its callers go to others.
var ErrLeaving = site.ErrLeaving

// Ready says why the Host refuses calls as busy, or is about to end.
func (h *Host) Ready() error { return h.pool.Site().Ready() }

// Leave lets the other Hosts of the Table take over, and returns when clients have had the time to go there. Close then ends no session that
// a client relies on. Without other Hosts there is nothing to do.
func (h *Host) Leave(ctx context.Context) { h.pool.Site().Leave(ctx) }

// Close closes all stores. Calls in flight end first, and later ones fail. Calls from Client.Start run again after the next start.
func (h *Host) Close() error { return errors.Join(h.pool.Close(), h.pool.Site().Close()) }

// Backup adds all projects to a backup, as they are at one moment, while calls go on. A project that does not open is left out, with the reason.
func (h *Host) Backup(ctx context.Context, w *backup.Writer) error {
	if live := h.local.Keys.Live(); live.Oldest < live.Newest { // a store can be under a new version before it has copies of the functions' keys
		needs, err := h.rotation.Load().Recorded(ctx)
		if err != nil {
			return fmt.Errorf("functions: looking up the key version that the projects need: %w", err)
		}
		w.Needs(needs)
	}
	if h.shared.Load() != nil {
		for _, id := range h.InFiles() {
			if err := h.MoveProject(ctx, id); ctx.Err() != nil || errors.Is(err, ErrNoTable) {
				return cmp.Or(ctx.Err(), err)
			} else if err != nil {
				w.LeaveOut(catalog.StoreName(wire.ProjectID(id)), fmt.Errorf("it is still in this host's files, and has not been migrated into the database: %w", err))
			}
		}
	}
	return h.pool.Site().Backup(ctx, w, func(id wire.ProjectID) (wire.ProjectID, error) { return h.pool.Named(ctx, id) })
}
