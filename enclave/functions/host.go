package functions

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"sync/atomic"

	"github.com/claviger/claviger/enclave/functions/client"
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
	"github.com/claviger/claviger/internal/workload/workloadkeys"
)

// Host is the runtime inside the enclave. It is safe for concurrent use.
type Host struct {
	cfg      Config
	keys     *keyring.Ring
	nonces   *keyring.Nonces
	local    *site.Single // the projects in Config.Files
	pool     *project.Pool
	calls    *status.Calls
	permits  chan struct{}    // one token for each request in flight
	bodies   *engine.Budget   // memory for request and response bodies
	stacks   engineapi.Stacks // coroutines shared by the calls on upgraded connections; see serveFrames
	handler  http.Handler
	shared   atomic.Pointer[sharedSite] // nil without a Table
	rotation atomic.Pointer[rotation]
}

// sharedSite is the group of Hosts that share a Table, with this Host's address in it.
type sharedSite struct {
	*site.Shared
	address string
}

// pageCacheDivisor limits the cache for the pages of stores to an eighth of the budget. The cache needs no reservation of its
// own, because each open store has already reserved the memory that its pages can take in the cache.
const pageCacheDivisor = 8

// New fetches the invocation key and creates a Host. It opens no project: a project is opened when it gets a request, or has
// a job or schedule to run.
func New(ctx context.Context, cfg Config) (*Host, error) {
	cfg, err := cfg.withDefaults()
	if err != nil {
		return nil, err
	}
	h := &Host{
		cfg:     cfg,
		calls:   status.NewCalls(),
		permits: make(chan struct{}, cfg.MaxCalls),
		bodies:  engine.NewBudget(bodyBudgetBytes),
	}
	source := workloadkeys.Of(cfg.Keys)
	h.nonces = keyring.NewNonces(source)
	h.keys, err = keyring.Open(ctx, source)
	if err != nil {
		return nil, err
	}
	files, err := catalog.OpenFiles(catalog.Config{
		Files:        cfg.Files,
		Keys:         source,
		Registers:    byWireID(cfg.Registers),
		Clock:        cfg.Clock,
		Logger:       cfg.Logger,
		Pages:        persist.NewCache(int(min(project.MostPages, cfg.Budget.Limit()/pageCacheDivisor))),
		MaxProjects:  cfg.MaxProjects,
		ProjectBytes: cfg.ProjectBytes,
		DiskBytes:    cfg.DiskBytes,
		TableBytes:   cfg.TableBytes,
	}, h.keys)
	if err != nil {
		return nil, err
	}
	h.local = &site.Single{Files: files, Sessions: site.NewSessions(h.keys, site.SessionCalls)}
	h.pool = h.newPool()
	h.handler = h.newHandler()
	h.watchKeys()

	if cfg.Table != nil {
		if err := h.joinTable(ctx, cfg.Table, cfg.Address, nil); err != nil {
			return nil, errors.Join(err, h.pool.Close())
		}
	}
	// Register the metrics last, so that New can be called again if joining the Table has failed.
	if err := h.registerMetrics(); err != nil {
		return nil, errors.Join(err, h.Close())
	}
	if cfg.Table == nil {
		const createName = true
		h.startRotation(func() (string, error) { return files.Disk.Holder(createName) })
		h.pool.Worker.Resume(files.Disk.Projects())
	}
	return h, nil
}

func (h *Host) newPool() *project.Pool {
	cfg := h.cfg
	return project.NewPool(project.Config{
		Runtime:  cfg.Runtime,
		Runner:   cfg.Runner,
		Paused:   cfg.Paused,
		Egress:   cfg.Egress,
		Largest:  wire.Limits(cfg.Largest),
		Budget:   cfg.Budget,
		MaxOpen:  cfg.MaxOpen,
		MaxCalls: cfg.MaxCalls,
		Evaluate: func(ctx context.Context, code []byte) (project.Program, error) { return cfg.Runner.Load(ctx, code) },
		Python:   cfg.Python,
		Keys:     h.keys,
		Local:    h.local,
		Calls:    h.calls,
		Opened:   func(store string, needs uint64) { h.rotation.Load().Opened(store, needs) },

		ShowLogs: cfg.ShowLogsUnsafe,
	})
}

// byWireID adapts Config.Registers for the internal packages. A nil function stays nil.
func byWireID(registers func(client.ProjectID) persist.Register) func(wire.ProjectID) persist.Register {
	if registers == nil {
		return nil
	}
	return func(id wire.ProjectID) persist.Register { return registers(client.ProjectID(id)) }
}

// PublicKey returns the newest raw X25519 key that calls are encrypted to. Clients must get it from the key service instead.
func (h *Host) PublicKey() []byte { return h.keys.Newest().Identity.Recipient().Bytes() }

// ErrLeaving means that the Host is shutting down, and that callers should use other Hosts.
var ErrLeaving = site.ErrLeaving

// Ready returns nil if the Host accepts calls. Otherwise the error says why it refuses calls as busy, or that it is
// shutting down.
func (h *Host) Ready() error { return h.pool.Site().Ready() }

// Leave lets the other Hosts of the Table take over, and returns when clients have had time to switch to them. After that,
// Close ends no session that a client relies on. Without other Hosts, Leave does nothing.
func (h *Host) Leave(ctx context.Context) { h.pool.Site().Leave(ctx) }

// Close closes all stores. Calls that are writing finish first, and later calls fail. Unfinished calls from Client.Start
// run again after the next start.
func (h *Host) Close() error { return errors.Join(h.pool.Close(), h.pool.Site().Close()) }

// Backup adds a point-in-time copy of all projects to a backup, while calls continue. A project that cannot be opened is left
// out, and the backup records the reason.
func (h *Host) Backup(ctx context.Context, w *backup.Writer) error {
	// During a rotation, a store can be encrypted under the new key version before it has copies of its functions' old keys.
	// So the backup must record the version that the projects still need.
	if live := h.local.Keys.Live(); live.Oldest < live.Newest {
		needs, err := h.rotation.Load().Recorded(ctx)
		if err != nil {
			return fmt.Errorf("functions: looking up the key version that the projects need: %w", err)
		}
		w.Needs(needs)
	}
	if h.shared.Load() != nil {
		// With a Table, first migrate the projects that are still in files, so that the backup of the Table includes them.
		for _, id := range h.InFiles() {
			err := h.MoveProject(ctx, id)
			if ctx.Err() != nil || errors.Is(err, ErrNoTable) {
				return cmp.Or(ctx.Err(), err)
			}
			if err != nil {
				reason := fmt.Errorf("it is still in this host's files, and has not been migrated into the database: %w", err)
				w.LeaveOut(catalog.StoreName(wire.ProjectID(id)), reason)
			}
		}
	}
	// Pool.Named opens a project, and returns the id that names its store's key and rollback register.
	return h.pool.Site().Backup(ctx, w, func(id wire.ProjectID) (wire.ProjectID, error) { return h.pool.Named(ctx, id) })
}
