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
	lastUse   uint64 // Pool.useCounter at the last use; guarded by Pool.mu
	stateless atomic.Bool
	log       ownerLog

	mu      chanMutex // guards the fields below, and is held during opening and deployment
	store   *storage
	current *deployed     // nil while no code is loaded
	entry   catalog.Entry // the catalog entry, as this host last read or wrote it
}

// chanMutex is a mutex that may be held during requests to the database or the cluster. Unlike with a sync.Mutex, the
// fake time of testing/synctest advances while a goroutine waits for it.
type chanMutex chan struct{}

func newChanMutex() chanMutex { return make(chanMutex, 1) }
func (l chanMutex) Lock()     { l <- struct{}{} }
func (l chanMutex) Unlock()   { <-l }

func newProject(pl *Pool, at site.Site, id wire.ProjectID) *Project {
	return &Project{
		pool: pl,
		site: at,
		id:   id,
		mu:   newChanMutex(),
		log:  ownerLog{wake: func() { pl.Worker.Wake(id) }},
	}
}

// warnOnError logs a warning unless err is nil.
func (p *Project) warnOnError(what string, err error) {
	if err != nil {
		p.pool.log.Warn(what, "project", p.id.String(), "error", err)
	}
}

// setCurrent replaces the loaded code. Calls that are running keep the code that they started with. The caller holds
// p.mu.
func (p *Project) setCurrent(d *deployed) {
	p.current.release()
	p.current = d
	p.stateless.Store(d != nil && d.settings.Data == wire.DataNone && !d.callers.Limited())
}

// openAndLoad opens the store and loads its code, unless the store is already open. A deployment passes a mode other than
// catalog.MustExist. In that case it is not an error if the old code fails to load or is outdated, because that code is
// about to be replaced. The caller holds p.mu.
func (p *Project) openAndLoad(ctx context.Context, mode catalog.Mode) error {
	if p.store != nil {
		return nil
	}
	installed, err := p.openStore(ctx, mode)
	if err != nil {
		return err
	}
	err = p.loadCode(ctx, installed)
	tolerated := mode != catalog.MustExist && (errors.Is(err, errLoad) || errors.Is(err, lastdeploy.ErrBehind))
	if err != nil && !tolerated {
		p.closeUnloaded()
		return err
	}
	p.store.settleMemory(0) // shrink the reservation to what the open store needs
	p.updateCatalog(ctx, time.Time{})
	return nil
}

// openStore opens the store without loading its code. If the store is already open, it returns zero values. The caller
// holds p.mu.
func (p *Project) openStore(ctx context.Context, mode catalog.Mode) (installed records.Installed, err error) {
	if p.store == nil {
		p.store, installed, err = openStorage(ctx, p, mode)
	}
	return installed, err
}

// withStore calls f while the store is open and p.mu is held. Afterwards it closes the store if no code is loaded. The
// exception is a project that is migrating: if f has succeeded, its store stays open for the next page of data.
func (p *Project) withStore(ctx context.Context, f func() error) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if _, err := p.openStore(ctx, catalog.MustExist); err != nil {
		return err
	}
	err := f()
	// f may have detached the store, in which case p.store is nil.
	if err != nil || (p.store != nil && !p.store.moving) {
		p.closeUnloaded()
	}
	return err
}

// loadCode verifies the stored deployment and loads its code. After an error, no code is loaded. The caller holds p.mu.
func (p *Project) loadCode(ctx context.Context, installed records.Installed) error {
	p.setCurrent(nil)
	p.store.beside = installed.Beside
	p.store.moving = installed.Moving
	if installed.Deployment == nil || installed.Code == nil {
		return nil
	}

	d, err := wire.Decode[wire.Deployment](installed.Deployment)
	if err != nil {
		return fmt.Errorf("functions: the stored deployment: %w", err)
	}
	runtime := p.pool.Runtime
	if len(installed.Former) > 0 && d.Runtime == string(installed.Former) { // the deployment was signed for the former runtime, before a handover
		runtime = d.Runtime
	}
	if refused := wire.VerifyDeployment(&d, p.id, runtime, installed.Code); refused != nil {
		return fmt.Errorf("functions: the stored deployment: %w", refused)
	}
	settings, _ := wire.ParseSettings(d.Settings) // already verified
	if settings.Data == wire.DataNone {
		const announce = true // record the deployment as the newest, unless the register has a later one
		if _, err := p.deploymentRegister().Check(ctx, &d, installed.Receipt, announce); err != nil {
			return err
		}
	}

	// Each of the engine's newer behaviors applies only if the store has recorded it for this deployment's sequence number.
	// Lenient, ByCodePoint and WithoutEnv select the older behaviors, so each is set if its record does not match.
	thisSequence := records.SequenceMark(&d)
	program, free, err := p.store.images.loadProgram(ctx, engine.Bundle{
		Code:        installed.Code,
		Limits:      engineLimits(settings.Limits, p.pool.Largest),
		Lenient:     !bytes.Equal(installed.Strict, thisSequence),
		ByCodePoint: !bytes.Equal(installed.Order, thisSequence),
		WithoutEnv:  !bytes.Equal(installed.Env, thisSequence),
		Owner:       string(d.Owner),
		Interpreter: func() ([]byte, error) { return records.Read(ctx, p.store.Map, records.Interpreter) },
	})
	if err != nil {
		return fmt.Errorf("%w: %w", errLoad, err)
	}
	p.setCurrent(newDeployed(p.store, d, &installed, program, free))
	return nil
}

// reloadCode loads the deployment that the open store has now. The caller holds p.mu.
func (p *Project) reloadCode(ctx context.Context) error {
	p.setCurrent(nil)
	installed, err := records.Read(ctx, p.store.Map, records.ReadInstalled)
	if err != nil {
		return err
	}
	return p.loadCode(ctx, installed)
}

func (p *Project) deploymentRegister() lastdeploy.Register {
	return lastdeploy.Of(p.pool.Local.ClusterRegister, p.id)
}

// loadedState returns the open store and the loaded code. Either may be nil.
func (p *Project) loadedState() (*storage, *deployed) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.store, p.current
}

// servesWithoutStore reports whether calls of the loaded code need no store, as with "data: none" on a single host. A failed store
// must not cause them to be refused.
func (p *Project) servesWithoutStore(current *deployed) bool {
	return !p.site.Shared() && current != nil && current.settings.Data == wire.DataNone
}

// syncWithStore compares the loaded code with the store, and reloads it if they differ, for example because another
// host has deployed. With a shared database, the comparison costs a request to the cluster.
func (p *Project) syncWithStore(ctx context.Context) error {
	store, current := p.loadedState()
	if store == nil { // opening the store will read the newest state
		return nil
	}
	if p.servesWithoutStore(current) {
		return nil
	}

	readCtx := ctx
	if p.site.Shared() {
		var cancel context.CancelFunc
		readCtx, cancel = context.WithTimeout(ctx, catalog.LookupTimeout)
		defer cancel()
	}
	same, err := records.Read(readCtx, store.Map, current.matchesStore)
	if store.mustReopen(err) { // reopening reports the problem, if it persists
		return p.closeStore(store)
	}
	if err != nil || same {
		return err
	}

	p.mu.Lock()
	if p.store != store || p.current != current {
		// Another goroutine has been faster, but it may have loaded a deployment that was replaced before this call arrived.
		p.mu.Unlock()
		return p.syncWithStore(ctx)
	}
	defer p.mu.Unlock()
	return p.reloadCode(ctx)
}

// acquireCurrent returns the current deployment with a new reference, which must be released. It opens the store and
// loads the code if necessary. Call syncWithStore first.
func (p *Project) acquireCurrent(ctx context.Context) (*deployed, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	var err error
	if p.store == nil {
		err = p.openAndLoad(ctx, catalog.MustExist)
	} else if p.current == nil { // another call may have failed to load the code
		err = p.reloadCode(ctx)
	}
	switch {
	case err != nil:
		return nil, err
	case p.store.moving:
		return nil, errMoving
	case p.current == nil:
		return nil, wire.Refuse(wire.CodeProjectNotFound, "deploy the project first")
	}
	if err := errors.Join(p.current.checkStillNewest(ctx), p.current.takeOverData(ctx)); err != nil {
		return nil, err
	}
	p.current.refs.Add(1)
	return p.current, nil
}

// detachStore removes the store from the project, and returns it for the caller to close. The next use of the project
// reopens it. The caller holds p.mu.
func (p *Project) detachStore() *storage {
	store := p.store
	p.store = nil
	p.setCurrent(nil)
	return store
}

// closeStore closes the project's store. If expected is not nil, closeStore does so only if expected is still the project's
// store. It holds p.mu until the store is closed, because the files cannot be open twice.
func (p *Project) closeStore(expected *storage) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if expected != nil && p.store != expected {
		return nil
	}
	return p.detachStore().close()
}

// closeIfStopped closes a store that err has made unusable, unless the project has replaced it already. The next use then
// reopens it, or reports why that fails. Closing also unloads the code, so it spares a project that still serves. The caller
// holds p.mu.
func (p *Project) closeIfStopped(store *storage, err error) {
	if p.store == store && store.mustReopen(err) && !p.servesWithoutStore(p.current) {
		p.warnOnError("a failed store could not be closed", p.detachStore().close())
	}
}

// closeUnloaded closes the store if no code is loaded, in which case no call is using it. The caller holds p.mu.
func (p *Project) closeUnloaded() {
	if p.current == nil {
		p.warnOnError("closing a store failed", p.detachStore().close())
	}
}

// updateCatalog brings the project's catalog entry up to date, and wakes the worker if there is work. If the entry
// cannot be written now, it arranges for a retry and returns false. The argument deployedAt is the time of a new
// deployment, or zero. The caller holds p.mu, and the store must be open.
func (p *Project) updateCatalog(ctx context.Context, deployedAt time.Time) (written bool) {
	err := p.writeEntry(ctx, deployedAt)
	if err != nil {
		p.warnOnError("writing a project's catalog entry failed", err)
		p.pool.Worker.updateCatalogLater(p.id)
	}
	if p.entry.Works && p.entry.Due == 0 { // the project has background work, and that is not planned for later
		p.pool.Worker.Wake(p.id)
	}
	return err == nil
}

// maxEntryWrites bounds how often writeEntry writes while other hosts keep changing the project.
const maxEntryWrites = 10

// writeEntry makes the catalog entry match the store. It compares them again after each write, because another host may
// have changed the project meanwhile.
func (p *Project) writeEntry(ctx context.Context, deployedAt time.Time) error {
	cached := p.entry
	for range maxEntryWrites {
		existing := p.site.Read(p.id)
		entry, err := p.store.catalogEntry(ctx, cmp.Or(existing, &catalog.Entry{}), &cached, deployedAt)
		if err != nil {
			return err
		}
		p.entry = entry
		needsNoEntry := existing == nil && len(entry.Owner) == 0 // nothing is deployed
		unchanged := existing != nil && reflect.DeepEqual(*existing, entry)
		if needsNoEntry || unchanged {
			break
		}
		if err := p.site.Write(p.id, &entry); err != nil {
			return err
		}
	}
	return nil
}
