// Package project runs the projects of a function host. It handles deployments, calls, jobs (asynchronous calls and
// scheduled runs), and the signed commands of project owners, which are called orders. A [Pool] holds the open
// projects. To follow the path of a call, start at [Project.Call].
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

// Config is the configuration of a Pool. Package functions documents the limits.
type Config struct {
	Runtime           string
	Runner            Runner
	Evaluate          func(ctx context.Context, code []byte) (Program, error) // loads code if Runner is not an ImageRunner
	Egress            *egress.Client                                          // nil if functions cannot fetch
	Python            []string                                                // the directories that contain Python interpreters
	Largest           wire.Limits                                             // the highest limits that a project may have
	Budget            *engine.Budget                                          // the memory budget
	MaxOpen, MaxCalls int
	Keys              *keyring.Ring
	Local             *site.Single
	Calls             *status.Calls
	Paused            func() error // may be nil
	ShowLogs          bool         // see functions.Config.ShowLogsUnsafe
	// Opened is called when a store has been opened, with the oldest key version that the project still needs.
	Opened func(store string, needs uint64)
}

// Errors of Acquire.
var (
	ErrClosed  = errors.New("functions: the runtime is shutting down")
	ErrBusy    = errors.New("functions: too many projects are in use")
	ErrCrowded = errors.New("functions: too many calls of the project are in flight")
	ErrHeld    = errors.New("functions: the project is being migrated into the database")
)

// Pool holds the open projects. Pool.mu must be locked before Project.mu.
type Pool struct {
	Config
	Worker *Worker
	Marks  history.Marks
	// WorthKeeping is how long the evaluation of a bundle must take for its image to be cached.
	WorthKeeping time.Duration

	log       *slog.Logger
	clock     func() time.Time
	terms     history.Terms
	callSlots *fairqueue.Shares   // one slot for each call that the Runner can run at once
	loadSlots chan struct{}       // one slot for each program that is being loaded
	newCode   *semaphore.Weighted // bounds the total bytes of the modules that are being compiled or loaded

	mu   sync.Mutex // guards the fields below
	site site.Site
	// staying lists the projects that are still served from local files after the switch to a shared database (SwitchTo).
	// The value is nil unless the project is migrating, in which case it is the gate that blocks the project's requests.
	staying    map[wire.ProjectID]*moveGate
	projects   map[wire.ProjectID]*Project
	useCounter uint64 // counts calls of Acquire, to find the least recently used project
	closed     bool
}

// NewPool returns a Pool whose site is cfg.Local.
func NewPool(cfg Config) *Pool {
	// Loading programs may use half of the memory budget. Allow as many concurrent loads as fit into that half if each
	// program has the largest possible size, but at least one.
	loadBudget := cfg.Budget.Limit() / 2
	maxLoads := max(1, loadBudget/max(1, cfg.Runner.Largest()))
	pl := &Pool{
		Config:       cfg,
		Marks:        history.Marks{Keys: cfg.Keys, Old: cfg.Local.OldMarkKeys},
		WorthKeeping: 50 * time.Millisecond,
		log:          cfg.Local.Logger,
		clock:        cfg.Local.Clock,
		callSlots:    fairqueue.NewShares(cfg.Runner.Concurrency()),
		loadSlots:    make(chan struct{}, maxLoads),
		newCode:      semaphore.NewWeighted(loadBudget),
		site:         cfg.Local,
		projects:     map[wire.ProjectID]*Project{},
	}
	pl.Worker = newWorker(pl)
	return pl
}

// Site returns the site that holds new projects and issues the sessions. A site is either this host with its local files, or
// all hosts that share a database.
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

// Known reports whether a project is open or has a store. Check it before Acquire, so that a call to a made-up project
// neither evicts a real one nor causes a key request to the cluster.
func (pl *Pool) Known(ctx context.Context, id wire.ProjectID) (bool, error) {
	for {
		projectSite, open := pl.SiteOf(id)
		if open {
			return true, nil
		}
		known, err := projectSite.Known(ctx, id)
		siteNow, _ := pl.SiteOf(id)
		migratedMeanwhile := siteNow != projectSite
		// If the project has migrated during the lookup, the wrong site may have been asked, so try again.
		if known || err != nil || !migratedMeanwhile {
			return known, err
		}
	}
}

// Acquire returns a project for one use, which must be ended with Release. It refuses more than maxUses concurrent
// uses, so that a flood of calls locks out neither other projects nor the project's owner. It waits while the project
// migrates.
func (pl *Pool) Acquire(ctx context.Context, id wire.ProjectID, maxUses int) (*Project, error) {
	const notForMove = false
	return pl.acquireProject(ctx, id, maxUses, notForMove)
}

// acquireProject implements Acquire. The migration of a project sets forMove, in which case acquireProject ignores the
// project's gate, and opens the project at the new site.
func (pl *Pool) acquireProject(ctx context.Context, id wire.ProjectID, maxUses int, forMove bool) (*Project, error) {
	pl.mu.Lock()
	defer pl.mu.Unlock()
	// Each case either returns, or removes one obstacle and lets the loop check again.
	for {
		p := pl.projects[id]
		gate := pl.staying[id]
		switch {
		case pl.closed:
			return nil, ErrClosed
		case gate != nil && !forMove:
			pl.mu.Unlock()
			err := gate.wait(ctx)
			pl.mu.Lock()
			if err != nil {
				return nil, err
			}
		case p == nil && len(pl.projects) >= pl.MaxOpen:
			if !pl.closeIdle() {
				return nil, ErrBusy
			}
		case p == nil && forMove:
			pl.projects[id] = newProject(pl, pl.site, id)
		case p == nil:
			pl.projects[id] = newProject(pl, pl.siteOf(id), id)
		case p.uses >= maxUses:
			return nil, ErrCrowded
		default:
			pl.useCounter++
			p.uses++
			p.lastUse = pl.useCounter
			return p, nil
		}
	}
}

// Release ends a use that Acquire has started.
func (p *Project) Release() {
	p.pool.mu.Lock()
	defer p.pool.mu.Unlock()
	p.uses--
}

// Evict closes the least recently used idle project, and reports whether there was one.
func (pl *Pool) Evict() bool {
	pl.mu.Lock()
	defer pl.mu.Unlock()
	return pl.closeIdle()
}

// closeIdle implements Evict. The caller holds pl.mu, which closeIdle releases temporarily.
func (pl *Pool) closeIdle() bool {
	var oldestIdle *Project
	for _, p := range pl.projects {
		if p.uses == 0 && (oldestIdle == nil || p.lastUse < oldestIdle.lastUse) {
			oldestIdle = p
		}
	}
	if oldestIdle == nil {
		return false
	}
	pl.Calls.Evicted()
	oldestIdle.warnOnError("closing an idle project failed", pl.closeProject(oldestIdle))
	return true
}

// closeProject closes an idle project and removes it from the pool. The caller holds pl.mu. Closing writes the owner's
// log, so closeProject releases pl.mu meanwhile. A call that arrives during that time waits for p.mu and then reopens
// the project. In that case the project stays in the pool.
func (pl *Pool) closeProject(p *Project) error {
	p.uses++ // keeps others from evicting the project while pl.mu is released
	lastUse := p.lastUse
	p.mu.Lock()
	pl.mu.Unlock()
	store := p.detachStore()
	err := store.close()
	if store != nil {
		p.site.Closed(p.id, &store.grant, store.Map)
	}
	p.mu.Unlock()
	pl.mu.Lock()
	p.uses--
	if p.lastUse == lastUse && pl.projects[p.id] == p { // no call has acquired the project meanwhile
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

// Close closes all projects. It waits for calls that are writing, and later calls fail. Jobs that are interrupted run
// again after the next start.
func (pl *Pool) Close() (err error) {
	pl.Worker.Close()
	pl.mu.Lock()
	open := pl.projects
	pl.closed = true
	pl.projects = nil
	pl.mu.Unlock()
	for _, p := range open {
		err = errors.Join(err, p.closeStore(nil)) // nil means whichever store is open
	}
	return err
}

const (
	capacityTimeout      = time.Minute            // how long withStore waits for the capacity to open a project
	capacityPollInterval = 100 * time.Millisecond // the pause between two attempts to get capacity or memory
)

// withStore opens a project's store, and calls f while holding the project's lock. If the host has too many open
// projects or too little memory, it retries for up to capacityTimeout.
func (pl *Pool) withStore(ctx context.Context, id wire.ProjectID, f func(*Project) error) error {
	began := time.Now()
	for {
		err := pl.tryWithStore(ctx, id, f)
		atCapacity := errors.Is(err, ErrBusy) || errors.Is(err, errMemory)
		if !atCapacity || time.Since(began) > capacityTimeout {
			return err
		}
		if pause.For(ctx, capacityPollInterval) != nil {
			return err
		}
	}
}

func (pl *Pool) tryWithStore(ctx context.Context, id wire.ProjectID, f func(*Project) error) error {
	p, err := pl.Acquire(ctx, id, math.MaxInt)
	if err != nil {
		return err
	}
	defer p.Release()
	return p.withStore(ctx, func() error { return f(p) })
}

// Named opens a project's store, and returns its key id, which names the store's encryption key and rollback register.
func (pl *Pool) Named(ctx context.Context, id wire.ProjectID) (keyID wire.ProjectID, err error) {
	err = pl.withStore(ctx, id, func(p *Project) error {
		keyID = p.store.keyID
		return nil
	})
	return keyID, err
}

// Stateless reports whether a project is open and may be served by any host. That is so if the project has no data, and no
// limits are set for any of its callers.
func (pl *Pool) Stateless(id wire.ProjectID) bool {
	pl.mu.Lock()
	p := pl.projects[id]
	pl.mu.Unlock()
	return p != nil && p.stateless.Load()
}

// errMemory reports that a reservation does not fit into the memory budget.
var errMemory = errors.New("functions: the memory budget is exhausted")

// Reserve reserves n bytes of the memory budget. If necessary, it first frees idle instances and modules, and then
// closes idle projects. The caller may hold the lock of a project that it has acquired.
func (pl *Pool) Reserve(ctx context.Context, n int64) error {
	for !pl.Budget.Reserve(n) {
		if n > pl.Budget.Limit() {
			return errMemory
		}
		freed := pl.Runner.Trim(ctx) || pl.Evict()
		if !freed {
			return errMemory
		}
	}
	return nil
}
