package project

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"reflect"
	"sync/atomic"
	"time"

	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/enclave/functions/internal/catalog"
	"github.com/claviger/claviger/enclave/functions/internal/lastdeploy"
	"github.com/claviger/claviger/enclave/functions/internal/records"
	"github.com/claviger/claviger/enclave/functions/internal/site"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
)

// Project is one project in a Pool. It opens its store and loads its code when they are needed.
type Project struct {
	pool      *Pool
	site      site.Site
	id        wire.ProjectID
	uses      int    // guarded by Pool.mu
	lastUse   uint64 // Pool.uses at that time; guarded by Pool.mu
	stateless atomic.Bool
	log       ownerLog

	mu      lock // guards the rest, and is held while the project opens or gets a deployment
	store   *storage
	current *deployed     // nil while no code is loaded
	entry   catalog.Entry // as this host last found or wrote it
}

// lock is a mutex that is held while the database or the cluster is asked. Unlike a sync.Mutex, it lets fake time go on in tests while a caller waits.
type lock chan struct{}

func newLock() lock    { return make(lock, 1) }
func (l lock) Lock()   { l <- struct{}{} }
func (l lock) Unlock() { <-l }

func newProject(pl *Pool, at site.Site, id wire.ProjectID) *Project {
	return &Project{pool: pl, site: at, id: id, mu: newLock(), log: ownerLog{wake: func() { pl.Worker.Wake(id) }}}
}

// warn logs an error, if there is one.
func (p *Project) warn(what string, err error) {
	if err != nil {
		p.pool.log.Warn(what, "project", p.id.String(), "error", err)
	}
}

// setCurrent replaces the loaded code. Running calls keep theirs. The caller holds p.mu.
func (p *Project) setCurrent(d *deployed) {
	p.current.release()
	p.current = d
	p.stateless.Store(d != nil && d.settings.Data == wire.DataNone && !d.callers.Limited())
}

// open opens the store, unless it is open, and loads its code. For a deployment, it goes on if the old code does not load. The caller holds p.mu.
func (p *Project) open(ctx context.Context, mode catalog.Mode) error {
	if p.store != nil {
		return nil
	}
	installed, err := p.openStore(ctx, mode)
	if err != nil {
		return err
	}
	if err := p.load(ctx, installed); err != nil && (mode == catalog.Existing || (!errors.Is(err, errLoad) && !errors.Is(err, lastdeploy.ErrBehind))) {
		p.closeUnloaded()
		return err
	}
	p.store.settle(0)
	p.describe(ctx, time.Time{})
	return nil
}

// openStore opens the store, unless it is open, and loads nothing. The caller holds p.mu.
func (p *Project) openStore(ctx context.Context, mode catalog.Mode) (installed records.Installed, err error) {
	if p.store == nil {
		p.store, installed, err = openStorage(ctx, p, mode)
	}
	return installed, err
}

// withStore calls use while the store is open and p.mu is held. A store without loaded code is closed afterwards, unless the next page of a move needs it.
func (p *Project) withStore(ctx context.Context, use func() error) (err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if _, err := p.openStore(ctx, catalog.Existing); err != nil {
		return err
	}
	if err = use(); err != nil || (p.store != nil && !p.store.moving) {
		p.closeUnloaded()
	}
	return err
}

// load verifies the stored deployment and loads its code. After an error nothing is loaded. The caller holds p.mu.
func (p *Project) load(ctx context.Context, is records.Installed) error {
	p.setCurrent(nil)
	if p.store.beside, p.store.moving = is.Beside, is.Moving; is.Deployment == nil || is.Code == nil {
		return nil
	}
	d, err := wire.Decode[wire.Deployment](is.Deployment)
	if err != nil {
		return fmt.Errorf("functions: the stored deployment: %w", err)
	}
	runtime := p.pool.Runtime
	if len(is.Former) > 0 && d.Runtime == string(is.Former) { // it was in force when the project was handed over
		runtime = d.Runtime
	}
	if refused := wire.VerifyDeployment(&d, p.id, runtime, is.Code); refused != nil {
		return fmt.Errorf("functions: the stored deployment: %w", refused)
	}
	settings, _ := wire.ParseSettings(d.Settings) // verified
	if settings.Data == wire.DataNone {
		if _, err := p.newest().Check(ctx, &d, is.Receipt, true); err != nil {
			return err
		}
	}
	mark := records.SequenceMark(&d)
	program, free, err := p.store.images.load(ctx, engine.Bundle{
		Code: is.Code, Limits: engineLimits(settings.Limits, p.pool.Largest), Lenient: !bytes.Equal(is.Strict, mark), ByCodePoint: !bytes.Equal(is.Order, mark),
		WithoutEnv: !bytes.Equal(is.Env, mark), Owner: string(d.Owner),
		Interpreter: func() ([]byte, error) { return records.Read(ctx, p.store.Map, records.Interpreter) },
	})
	if err != nil {
		return fmt.Errorf("%w: %w", errLoad, err)
	}
	p.setCurrent(newDeployed(p.store, d, &is, program, free))
	return nil
}

// reload loads what the open store has now. The caller holds p.mu.
func (p *Project) reload(ctx context.Context) error {
	p.setCurrent(nil)
	installed, err := records.Read(ctx, p.store.Map, records.ReadInstalled)
	if err != nil {
		return err
	}
	return p.load(ctx, installed)
}

func (p *Project) newest() lastdeploy.Register { return lastdeploy.Of(p.pool.Local.Register, p.id) }

// loaded returns the store and the code as they are. Either may be nil.
func (p *Project) loaded() (*storage, *deployed) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.store, p.current
}

// follow compares the loaded code with the store, and loads what another host has deployed. With a Table, that costs a question to the cluster.
func (p *Project) follow(ctx context.Context) error {
	store, current := p.loaded()
	if store == nil { // opening reads the newest state
		return nil
	}
	if !p.site.Shared() && current != nil && current.settings.Data == wire.DataNone { // its calls need no store, so a stopped one must not refuse them
		return nil
	}
	looking := ctx
	if p.site.Shared() {
		var cancel context.CancelFunc
		looking, cancel = context.WithTimeout(ctx, catalog.LookTime)
		defer cancel()
	}
	same, err := records.Read(looking, store.Map, current.same)
	if store.stopped(err) { // opening says what is wrong, if it still is
		return p.closeStore(store)
	}
	if err != nil || same {
		return err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.store != store || p.current != current {
		return nil
	}
	return p.reload(ctx)
}

// inForce returns the deployment for one call, which ends with release. Call follow first.
func (p *Project) inForce(ctx context.Context) (*deployed, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	var err error
	if p.store == nil {
		err = p.open(ctx, catalog.Existing)
	} else if p.current == nil { // another call may have failed to load the code
		err = p.reload(ctx)
	}
	switch {
	case err != nil:
		return nil, err
	case p.store.moving:
		return nil, errMoving
	case p.current == nil:
		return nil, wire.Refuse(wire.CodeProjectNotFound, "deploy the project first")
	}
	if err := errors.Join(p.current.stillNewest(ctx), p.current.takeOverData(ctx)); err != nil {
		return nil, err
	}
	p.current.users.Add(1)
	return p.current, nil
}

// detach takes the store from the project, for the caller to close. The next use opens it again. The caller holds p.mu.
func (p *Project) detach() *storage {
	store := p.store
	p.store = nil
	p.setCurrent(nil)
	return store
}

// closeStore closes the store. With only, it does so if the store is still that one. Other calls wait, because files cannot be opened twice.
func (p *Project) closeStore(only *storage) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if only != nil && p.store != only {
		return nil
	}
	return p.detach().close()
}

// closeUnloaded closes the store if no code is loaded. No call has it then. The caller holds p.mu.
func (p *Project) closeUnloaded() {
	if p.current == nil {
		p.warn("closing a store failed", p.detach().close())
	}
}

// describe brings the project's entry in the catalog up to date, now or later, and wakes the worker if there is work. Deployed is the time of a new
// deployment, or zero. It reports whether the entry is written. The caller holds p.mu, and the store is open.
func (p *Project) describe(ctx context.Context, deployed time.Time) (written bool) {
	err := p.writeEntry(ctx, deployed)
	if p.warn("writing a project's catalog entry failed", err); err != nil {
		p.pool.Worker.describeLater(p.id)
	}
	if p.entry.Works && p.entry.Due == 0 {
		p.pool.Worker.Wake(p.id)
	}
	return err == nil
}

// entryTries is how often writeEntry writes while other hosts change the project.
const entryTries = 10

// writeEntry looks again after each write, because another host may change the project meanwhile.
func (p *Project) writeEntry(ctx context.Context, deployed time.Time) error {
	mine := p.entry
	for range entryTries {
		before := p.site.Read(p.id)
		now, err := p.store.entry(ctx, cmp.Or(before, &catalog.Entry{}), &mine, deployed)
		if err != nil {
			return err
		}
		if p.entry = now; (before == nil && len(now.Owner) == 0) || (before != nil && reflect.DeepEqual(*before, now)) {
			break
		}
		if err := p.site.Write(p.id, &now); err != nil {
			return err
		}
	}
	return nil
}
