// Package project runs the projects of a function host: deployments, calls, jobs and owners' orders. A [Pool] has the open projects.
// [Project.Call] is the way of one call.
package project

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/claviger/claviger/enclave/functions/egress"
	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/enclave/functions/internal/history"
	"github.com/claviger/claviger/enclave/functions/internal/keyring"
	"github.com/claviger/claviger/enclave/functions/internal/site"
	"github.com/claviger/claviger/enclave/functions/internal/status"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/internal/fairqueue"
	"github.com/claviger/claviger/internal/pause"
)

// Config is what a Pool needs. Package functions documents the limits.
type Config struct {
	Runtime           string
	Runner            Runner
	Evaluate          func(ctx context.Context, code []byte) (Program, error) // for a Runner that is no ImageRunner
	Egress            *egress.Client                                          // nil: functions cannot fetch
	Python            []string                                                // folders with interpreters
	Largest           wire.Limits
	Budget            *engine.Budget
	MaxOpen, MaxCalls int
	Keys              *keyring.Ring
	Local             *site.Single
	Calls             *status.Calls
	// Opened hears which version of the keys a store needs that was just opened.
	Opened func(store string, needs uint64)
}

// Errors of Acquire.
var (
	ErrClosed  = errors.New("functions: the runtime is shutting down")
	ErrBusy    = errors.New("functions: too many projects are in use")
	ErrCrowded = errors.New("functions: too many calls of the project are in flight")
	ErrHeld    = errors.New("functions: the project is being migrated into the database")
)

// Pool has the projects that are open. Lock order: Pool.mu before Project.mu.
type Pool struct {
	Config
	Worker *Worker
	Marks  history.Marks
	// WorthKeeping is how long the evaluation of a bundle must take for its image to be kept.
	WorthKeeping time.Duration

	log     *slog.Logger
	clock   func() time.Time
	terms   history.Terms
	running *fairqueue.Shares[*Project] // the Runner's instances
	loading chan struct{}               // one token for each program that is being loaded
	newCode *semaphore.Weighted         // bytes of modules from their compilation to the end of their load

	mu       sync.Mutex // guards the rest
	site     site.Site
	staying  map[wire.ProjectID]*hold // projects that Local serves after SwitchTo. One that is moving has a hold
	projects map[wire.ProjectID]*Project
	uses     uint64
	closed   bool
}

// NewPool returns a Pool whose projects are at cfg.Local.
func NewPool(cfg Config) *Pool {
	pl := &Pool{
		Config: cfg, Marks: history.Marks{Keys: cfg.Keys, Old: cfg.Local.OldMarkKeys}, WorthKeeping: 50 * time.Millisecond,
		log: cfg.Local.Logger, clock: cfg.Local.Clock, running: fairqueue.NewShares[*Project](cfg.Runner.Concurrency()),
		loading: make(chan struct{}, max(1, cfg.Budget.Limit()/2/max(1, cfg.Runner.Largest()))),
		newCode: semaphore.NewWeighted(cfg.Budget.Limit() / 2),
		site:    cfg.Local, projects: map[wire.ProjectID]*Project{},
	}
	pl.Worker = newWorker(pl)
	return pl
}

// Site returns the site of new projects, and of the sessions.
func (pl *Pool) Site() site.Site {
	pl.mu.Lock()
	defer pl.mu.Unlock()
	return pl.site
}

// SiteOf returns the site that has a project, and whether the project is open.
func (pl *Pool) SiteOf(id wire.ProjectID) (_ site.Site, open bool) {
	pl.mu.Lock()
	defer pl.mu.Unlock()
	return pl.siteOf(id), pl.projects[id] != nil
}

func (pl *Pool) siteOf(id wire.ProjectID) site.Site {
	if _, stays := pl.staying[id]; stays {
		return pl.Local
	}
	return pl.site
}

// Known reports whether a project is open or has a store. A call of an invented project must neither displace a real one nor cost a key.
func (pl *Pool) Known(ctx context.Context, id wire.ProjectID) (bool, error) {
	for {
		at, open := pl.SiteOf(id)
		if open {
			return true, nil
		}
		there, err := at.Known(ctx, id)
		if now, _ := pl.SiteOf(id); there || err != nil || now == at { // or it has moved meanwhile
			return there, err
		}
	}
}

// Acquire returns a project for one use, which ends with Release. It refuses more than most uses at once, so that a crowd of callers keeps out
// neither other projects nor the project's owner. It waits while the project moves.
func (pl *Pool) Acquire(ctx context.Context, id wire.ProjectID, most int) (*Project, error) {
	return pl.acquire(ctx, id, most, false)
}

// acquire ignores the hold of a project for the mover, which gets it at the new site.
func (pl *Pool) acquire(ctx context.Context, id wire.ProjectID, most int, mover bool) (*Project, error) {
	pl.mu.Lock()
	defer pl.mu.Unlock()
	for {
		p, held := pl.projects[id], pl.staying[id]
		switch {
		case pl.closed:
			return nil, ErrClosed
		case held != nil && !mover:
			pl.mu.Unlock()
			err := held.wait(ctx)
			if pl.mu.Lock(); err != nil {
				return nil, err
			}
		case p == nil && len(pl.projects) >= pl.MaxOpen:
			if !pl.closeIdle() {
				return nil, ErrBusy
			}
		case p == nil && mover:
			pl.projects[id] = newProject(pl, pl.site, id)
		case p == nil:
			pl.projects[id] = newProject(pl, pl.siteOf(id), id)
		case p.uses >= most:
			return nil, ErrCrowded
		default:
			pl.uses++
			p.uses, p.lastUse = p.uses+1, pl.uses
			return p, nil
		}
	}
}

// Release ends a use.
func (p *Project) Release() {
	p.pool.mu.Lock()
	defer p.pool.mu.Unlock()
	p.uses--
}

// Evict closes the project that has been idle for longest, and reports whether there was one.
func (pl *Pool) Evict() bool {
	pl.mu.Lock()
	defer pl.mu.Unlock()
	return pl.closeIdle()
}

// closeIdle is Evict for a caller that holds pl.mu. It lets go of the lock meanwhile.
func (pl *Pool) closeIdle() bool {
	var idle *Project
	for _, p := range pl.projects {
		if p.uses == 0 && (idle == nil || p.lastUse < idle.lastUse) {
			idle = p
		}
	}
	if idle == nil {
		return false
	}
	pl.Calls.Evicted()
	idle.warn("closing an idle project failed", pl.drop(idle))
	return true
}

// drop closes an idle project and forgets it. Closing writes the owner's log, so drop lets go of pl.mu meanwhile. A call that comes in that time
// waits for p.mu, and opens the project again.
func (pl *Pool) drop(p *Project) error {
	p.uses++
	before := p.lastUse
	p.mu.Lock()
	pl.mu.Unlock()
	store := p.detach()
	err := store.close()
	if store != nil {
		p.site.Closed(p.id, &store.grant, store.Map)
	}
	p.mu.Unlock()
	pl.mu.Lock()
	if p.uses--; p.lastUse == before && pl.projects[p.id] == p {
		delete(pl.projects, p.id)
	}
	return err
}

// Open lists the projects that are open.
func (pl *Pool) Open() []wire.ProjectID {
	pl.mu.Lock()
	defer pl.mu.Unlock()
	return slices.Collect(maps.Keys(pl.projects))
}

// Close closes all projects. Writing calls end first, and later ones fail. Running jobs run again after the next start.
func (pl *Pool) Close() (err error) {
	pl.Worker.Close()
	pl.mu.Lock()
	open := pl.projects
	pl.closed, pl.projects = true, nil
	pl.mu.Unlock()
	for _, p := range open {
		err = errors.Join(err, p.closeStore(nil))
	}
	return err
}

const (
	roomTime  = time.Minute            // for which work on all projects waits for room to open one
	roomAgain = 100 * time.Millisecond // until it tries again
)

// withStore calls use with a project whose store is open, and holds p.mu meanwhile. It waits for room.
func (pl *Pool) withStore(ctx context.Context, id wire.ProjectID, use func(*Project) error) error {
	for began := time.Now(); ; {
		p, err := pl.Acquire(ctx, id, math.MaxInt)
		if err == nil {
			err = p.withStore(ctx, func() error { return use(p) })
			p.Release()
		}
		if (!errors.Is(err, ErrBusy) && !errors.Is(err, errMemory)) || time.Since(began) > roomTime || pause.For(ctx, roomAgain) != nil {
			return err
		}
	}
}

// Named opens a project's store, and returns the id that names its key.
func (pl *Pool) Named(ctx context.Context, id wire.ProjectID) (named wire.ProjectID, err error) {
	err = pl.withStore(ctx, id, func(p *Project) error {
		named = p.store.named
		return nil
	})
	return named, err
}

// Stateless reports whether any host may serve an open project: it has no data, and no caller with limits.
func (pl *Pool) Stateless(id wire.ProjectID) bool {
	pl.mu.Lock()
	p := pl.projects[id]
	pl.mu.Unlock()
	return p != nil && p.stateless.Load()
}

// errMemory says that the memory in use leaves no room.
var errMemory = errors.New("functions: the memory budget is exhausted")

// Reserve takes bytes from the budget. To make room, idle instances and modules end, and then idle projects close. The caller may hold the lock of a project
// that it has acquired.
func (pl *Pool) Reserve(ctx context.Context, n int64) error {
	for !pl.Budget.Reserve(n) {
		if n > pl.Budget.Limit() || (!pl.Runner.Trim(ctx) && !pl.Evict()) {
			return errMemory
		}
	}
	return nil
}
