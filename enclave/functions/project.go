package functions

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/claviger/claviger/enclave/functions/egress"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/stores"
)

// Keys of a project's store. The functions' own keys all have a prefix, prefixUser
// or that of one version of the code, so no key of theirs is one of the host's.
const (
	prefixSystem  = "s/"
	keyDeployment = "s/deployment"
	keyCode       = "s/code"
	keyAdopted    = "s/key" // the functions' key, where it is not the runtime's own
	prefixUser    = "u/"
)

// project is one open project. Lock order: Host.mu before project.mu.
type project struct {
	host    *Host
	id      ProjectID
	left    atomic.Pointer[Invocation] // a claim that has lasted for too long
	granted atomic.Int64               // bytes that it may have in the Table; see fits
	uses    int                        // calls and deployments under way; guarded by Host.mu
	last    uint64                     // Host.clock at the last use; guarded by Host.mu

	mu      sync.Mutex // guards the rest, and held while opening and deploying
	store   *persist.Map
	named   ProjectID // what the store's keys are named by: see home
	beside  bool      // other hosts have the project, too: see everywhere.go
	anew    bool      // a store may be made although another host has one
	bytes   int64     // of the budget, for store
	images  *images
	current *deployed
	works   bool // its card says that it has schedules or accepted calls
	plan    plannedWork
	planOf  uint64 // the deployment that plan is about

	logMu     sync.Mutex // guards the next two
	unwritten []LogEntry // of the owner's log
	telling   bool       // they will be written soon

	keyMu sync.Mutex // guards the keys of what is deployed; a running call takes it, so never under mu
}

// deployed is a verified deployment with its loaded code. project.mu guards the
// fields from ready on: the program is closed when it is retired and its last call has ended.
type deployed struct {
	Deployment
	settings Settings
	place    string    // what the keys of its functions' data begin with
	named    ProjectID // what the project's key is named by: see home
	program  Program
	callers  callers
	way      *egress.Project       // nil where there is no way out
	free     func()                // closes the program and the way out
	key      secret.Key            // of the code; zero until a function asks; guarded by project.keyMu
	shared   secret.Key            // of the project, likewise: a deletion forgets one that was adopted
	versions map[uint64]secret.Key // of the project's key, likewise
	ready    bool                  // settleData is done
	origins  []CodeHash            // whose data it has taken over
	habits   habits
	calls    int
	retired  bool
	adopted  bool      // the project's key came from another runtime
	looked   time.Time // when the common register was last read
	doubt    error     // what that has shown: see stillNewest
}

// newDeployed puts a deployment, whose settings verify has read, and its program together. The caller holds p.mu.
func (p *project) newDeployed(d Deployment, program Program, free func()) *deployed {
	h := p.host
	s, _ := ParseSettings(d.Settings)
	in := &deployed{Deployment: d, named: p.named, settings: s, place: dataPlace(&s, d.CodeHash), callers: newCallers(s.Callers), program: program, free: free, looked: time.Now()}
	if p.beside {
		in.named = p.id
	}
	if h.cfg.Egress != nil {
		list, _ := egress.ParseList(s.Fetch)
		in.way = h.cfg.Egress.Project(list)
		in.free = func() {
			in.way.Close()
			free()
		}
	}
	return in
}

func (d *deployed) retire() {
	if d == nil {
		return
	}
	d.retired = true
	if d.calls == 0 {
		d.free()
	}
}

// done ends a call that inForce began.
func (p *project) done(d *deployed) {
	p.mu.Lock()
	defer p.mu.Unlock()
	d.calls--
	if d.retired {
		d.retire()
	}
}

// acquire returns a project for one use and the function that ends the use. At most
// most uses go on at once: a crowd of callers keeps out neither other projects nor
// the project's own owner.
func (h *Host) acquire(id ProjectID, most int) (*project, func(), error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.closed {
		return nil, nil, errClosed
	}
	if m := h.moving.Load(); m != nil && m.from == h {
		if err := m.refuses(id); err != nil {
			return nil, nil, err
		}
	}
	p := h.projects[id]
	if p == nil {
		if len(h.projects) >= h.cfg.MaxOpen && !h.closeIdle() {
			return nil, nil, errBusy
		}
		p = &project{host: h, id: id}
		h.projects[id] = p
	}
	if p.uses >= most {
		return nil, nil, errCrowded
	}
	h.clock++
	p.uses, p.last = p.uses+1, h.clock
	return p, func() {
		h.mu.Lock()
		defer h.mu.Unlock()
		p.uses--
	}, nil
}

// known reports whether the project is open or has files. Calls of projects that
// are not there must neither displace those that are nor cost the key service more than the look that all calls share.
func (h *Host) known(ctx context.Context, id ProjectID) (bool, error) {
	h.mu.Lock()
	p := h.projects[id]
	h.mu.Unlock()
	if p != nil {
		return true, nil
	}
	if h.common != nil {
		if here, err := persist.Exists(h.cfg.Files, storeName(id)); err != nil || here { // and will arrive
			return here, err
		}
	}
	there, err := h.exists(ctx, id)
	if m := h.moving.Load(); !there && m != nil && m.from == h { // the request began before the move
		return m.to.known(ctx, id)
	}
	if err != nil && h.common != nil {
		return false, fmt.Errorf("%w: %w", errUnreached, err)
	}
	return there, err
}

// exists reports whether the project has a store.
func (h *Host) exists(ctx context.Context, id ProjectID) (bool, error) {
	if h.common == nil {
		return persist.Exists(h.cfg.Files, storeName(id))
	}
	head, err := h.cfg.Table.Head(ctx, storeName(id), 0)
	if table, ok := h.cfg.Table.(persist.Replicated); ok && err == nil && head.Version == 0 {
		return h.common.atPrimary(ctx, table, id)
	}
	return head.Version > 0, err
}

func storeName(id ProjectID) string { return "project-" + id.String() }

var (
	errBusy    = errors.New("functions: too many projects are in use")
	errCrowded = errors.New("functions: too many calls of the project are in flight")
	errJobs    = errors.New("functions: the project has accepted as many calls as it may")
)

// closeIdle closes the project that was not in use for longest and reports whether
// there was one. The caller holds h.mu.
func (h *Host) closeIdle() bool {
	var idle *project
	for _, p := range h.projects {
		if p.uses == 0 && (idle == nil || p.last < idle.last) {
			idle = p
		}
	}
	if idle == nil {
		return false
	}
	delete(h.projects, idle.id)
	h.metrics.evictions.Inc()
	if err := idle.close(); err != nil {
		h.cfg.Logger.Warn("closing an idle project", "project", idle.id.String(), "error", err)
	}
	return true
}

// close closes the store; the next use opens it again.
func (p *project) close() error { return p.closeStore(nil) }

// closeStore closes the store, or with only set, the store if it still is that
// one. It waits for the store's writer without p.mu, which others need meanwhile.
func (p *project) closeStore(only *persist.Map) error {
	p.mu.Lock()
	store, current := p.store, p.current
	if store == nil || only != nil && store != only {
		p.mu.Unlock()
		return nil
	}
	bytes := p.bytes
	p.store, p.current, p.bytes = nil, nil, 0
	current.retire()
	p.mu.Unlock()
	defer p.host.budget.Release(bytes)
	ctx, cancel := context.WithTimeout(context.Background(), logDelay)
	defer cancel()
	p.flushLog(ctx, store)
	return store.Close()
}

// inForce returns the project's store and what is deployed in it, for one call
// that ends with done.
func (p *project) inForce(ctx context.Context) (*persist.Map, *deployed, *CallError) {
	if _, err := p.follow(ctx, nil); err != nil {
		return nil, nil, p.storeRefusal(err)
	}
	return p.opened(ctx)
}

// opened is inForce for who has followed other hosts.
func (p *project) opened(ctx context.Context) (*persist.Map, *deployed, *CallError) {
	p.mu.Lock()
	defer p.mu.Unlock()
	load := func(ctx context.Context) error { return p.open(ctx, false) }
	if p.host.common != nil && p.store != nil && p.current == nil { // another call may have failed to load what is deployed
		load = p.reload
	}
	if err := load(ctx); err != nil {
		return nil, nil, p.storeRefusal(err)
	}
	if p.current == nil {
		return nil, nil, wire.Refuse(CodeProjectNotFound, "deploy the project first")
	}
	if err := errors.Join(p.stillNewest(ctx), p.settleData(ctx)); err != nil {
		return nil, nil, p.storeRefusal(err)
	}
	p.current.calls++
	return p.store, p.current, nil
}

// open opens the store, unless it is open, and loads what is deployed. To deploy,
// it makes a store that does not exist and lets code pass that does not load any
// more. The caller holds p.mu.
func (p *project) open(ctx context.Context, deploy bool) error {
	if p.store != nil {
		return nil
	}
	// A project that no host has yet begins as always, also with the order to begin it anew: in a branch, other hosts would not notice it.
	anew := p.anew
	p.anew = false
	is, err := p.openWith(ctx, deploy)
	if anew && errors.Is(err, errElsewhere) {
		p.anew = true
		is, err = p.openWith(ctx, deploy)
	}
	if err != nil {
		return err
	}
	current, err := p.load(ctx, is)
	if err != nil && !(deploy && (errors.Is(err, errLoad) || errors.Is(err, errBehind))) {
		p.closeUnloaded()
		return err
	}
	p.current = current
	_ = p.settle(p.store, 0)
	p.describe(ctx, time.Time{})
	return nil
}

// openStore opens the store, unless it is open, and loads nothing. The caller holds
// p.mu.
func (p *project) openStore(ctx context.Context, create bool) error {
	if p.store != nil {
		return nil
	}
	_, err := p.openWith(ctx, create)
	return err
}

// openWith opens the store, and returns what is deployed there. The caller holds p.mu.
func (p *project) openWith(ctx context.Context, create bool) (is installed, err error) {
	h := p.host
	if h.common != nil {
		if err := p.arrive(ctx); err != nil {
			return is, err
		}
	}
	there, err := h.exists(ctx, p.id)
	if err != nil {
		return is, err
	}
	if !there && !create {
		return is, persist.ErrNotFound
	}
	if p.named, err = p.home(ctx, !there); err == nil && !there && h.common != nil {
		err = h.common.takeRoom(ctx, p.id)
	}
	if err != nil {
		return is, err
	}
	files, err := h.disk.admit(p.id)
	if err != nil {
		return is, err
	}
	bytes := h.estimate(h.disk.size(p.id))
	if h.common != nil { // opening reads next to nothing
		bytes = storeBytes
	}
	if err := h.reserve(ctx, bytes); err != nil {
		files.abandon()
		return is, err
	}
	files.begin()
	p.images = &images{files: files, id: p.id, keys: h.storeKeys(p.named)}
	store, err := p.openMap(ctx, files, create)
	if err != nil {
		h.budget.Release(bytes)
		files.abandon()
		return is, err
	}
	// A store from the time of a higher limit is larger than the estimate.
	if more := storeBytes + min(mostPages, store.Bytes()) - bytes; more > 0 {
		if err := h.reserve(ctx, more); err != nil {
			h.budget.Release(bytes)
			return is, errors.Join(err, store.Close())
		}
		bytes += more
	}
	if is, err = readInstalled(ctx, store); err == nil && is.deleting {
		if err = finishDeletion(ctx, store); err == nil {
			is, err = readInstalled(ctx, store)
		}
	}
	if err == nil {
		err = p.noteVersion(ctx, store)
	}
	if err != nil {
		h.budget.Release(bytes)
		return is, errors.Join(err, store.Close())
	}
	p.store, p.bytes, p.beside = store, bytes, is.beside
	return is, nil
}

func (p *project) openMap(ctx context.Context, files persist.Files, create bool) (*persist.Map, error) {
	cfg := &p.host.cfg
	o := persist.Options{
		Files: files, Name: storeName(p.id), Keys: p.images, NoFreshnessUnsafe: cfg.NoFreshnessUnsafe,
		Limits: persist.Limits{Store: cfg.ProjectBytes}, Cache: p.host.pages, Group: &p.host.group,
	}
	if cfg.Registers != nil {
		o.Register, o.AdoptRegister = p.host.register(p.named), true // hosts of before had none
		o.NoFreshnessUnsafe = o.Register == nil
	}
	open := persist.Open
	if create {
		open = persist.OpenOrCreate
	}
	if cfg.Table != nil {
		o.Files, o.Table = nil, cfg.Table
	}
	store, err := open(ctx, o)
	if create && p.lost(ctx, err) {
		return nil, errElsewhere
	}
	if err != nil || o.Register != nil {
		return store, err
	}
	if stats, err := store.Stats(); err != nil || stats.Registered > 0 {
		return nil, errors.Join(stores.ErrRegisterGone, err, store.Close())
	}
	return store, nil
}

func notFound(id ProjectID) *CallError {
	return wire.Refuse(CodeProjectNotFound, "this runtime's host has no files of project %s", id)
}

// storeRefusal says to the caller what became of the store. The texts of the
// errors name sizes and versions, never contents.
func (p *project) storeRefusal(err error) *CallError {
	switch {
	case errors.Is(err, persist.ErrOutcome): // whatever is the reason
		p.host.cfg.Logger.Warn("a project's store", "project", p.id.String(), "error", err)
		if errors.Is(err, persist.ErrNoRoom) { // the database may lie
			return wire.Refuse(CodeStorage, "the database says that it has no room; nobody knows whether the change happened")
		}
		return wire.Refuse(CodeStorage, "the database or the cluster did not confirm a change in time; nobody knows whether it happened")
	case errors.Is(err, persist.ErrNotFound):
		return notFound(p.id)
	case errors.Is(err, errElsewhere):
		return wire.Refuse(CodeElsewhere, "another function host has the project, or this one has lost its files")
	case errors.Is(err, errBehind):
		return wire.Refuse(CodeElsewhere, "%v; its owner deploys it here, too", errBehind)
	case errors.Is(err, errCutOff):
		return wire.Refuse(CodeBusy, "%v; try again, or another host", errCutOff)
	case errors.Is(err, errNoData):
		return &CallError{Code: CodeScript, Name: "Error", Message: "the project is deployed with data: none, and so its functions have no kv"}
	case errors.Is(err, errRedeployed):
		return wire.Refuse(CodeHashMismatch, "other code was deployed while the call ran")
	case errors.Is(err, errOvertaken):
		return wire.Refuse(CodeBusy, "other calls changed the project's data first; try again")
	case errors.Is(err, errDeleting):
		return wire.Refuse(CodeBusy, "%v; try again", errDeleting)
	case errors.Is(err, errAdopted):
		return wire.Refuse(CodeBusy, "%v while the call ran; try again", errAdopted)
	case p.host.common != nil && (errors.Is(err, persist.ErrConflict) || errors.Is(err, persist.ErrGone)) && !errors.Is(err, persist.ErrFailed):
		return wire.Refuse(CodeBusy, "other calls changed the project's data first; try again")
	case errors.Is(err, persist.ErrRolledBack), errors.Is(err, persist.ErrConflict) && !errors.Is(err, persist.ErrFailed):
		p.host.cfg.Logger.Warn("a project's store is not the newest", "project", p.id.String(), "error", err)
		return wire.Refuse(CodeStorageRolledBack, "%v", err)
	case errors.Is(err, errPutBack):
		return wire.Refuse(CodeOlderState, "%v; who runs this function host puts the newest copy back, or starts it again to leave the decision to callers", errPutBack)
	case errors.Is(err, persist.ErrRetired):
		p.host.cfg.Logger.Error("a project does not open with the live versions of its key. If it is from before a retirement, put a newer copy there",
			"project", p.id.String(), "error", err)
		return wire.Refuse(CodeStorage, "the project's data is under a key that is retired, or belongs to another runtime")
	case errors.Is(err, persist.ErrWrongKey):
		p.host.cfg.Logger.Error("a project belongs to another runtime. If that is one build, because no runtime was configured, start that build like this once more: its log says how people hand its projects to a policy",
			"project", p.id.String(), "error", err)
		return wire.Refuse(CodeStorage, "the project belongs to another runtime; who runs this function host finds in its log what helps")
	case errors.Is(err, persist.ErrNoRoom):
		return wire.Refuse(CodeStorageFull, "the database of this function host has no room; nothing was changed")
	case errors.Is(err, persist.ErrTooLarge):
		return wire.Refuse(CodeStorageFull, "%v", err)
	case errors.Is(err, errSite):
		return wire.Refuse(CodeStorageFull, "%v; delete data, or ask who runs this host for room", errSite)
	case errors.Is(err, errDisk):
		return wire.Refuse(CodeStorageFull, "%v", errDisk)
	case errors.Is(err, errProjects):
		return wire.Refuse(CodeQuota, "%v; ask who runs this host for room", err)
	case errors.Is(err, errJobs):
		return wire.Refuse(CodeBusy, "%v: %d; try again when some have ended", errJobs, maxJobs)
	case errors.Is(err, errMemory):
		return wire.Refuse(CodeBusy, "%v; try again", errMemory)
	case errors.Is(err, errLoad):
		return p.engineRefusal(err)
	}
	p.host.cfg.Logger.Warn("a project's store", "project", p.id.String(), "error", err)
	if p.host.cfg.Table != nil && !errors.Is(err, persist.ErrCorrupt) {
		return wire.Refuse(CodeBusy, "this function host does not reach its database or the cluster; try again")
	}
	return wire.Refuse(CodeStorage, "%v", err)
}

func storeKeyName(named ProjectID) string { return "functions/store/" + named.String() }

func (h *Host) storeKeys(named ProjectID) stores.Keys {
	return stores.Keys{Source: h.keys, Name: storeKeyName(named)}
}
