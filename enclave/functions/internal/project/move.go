package project

import (
	"context"
	"errors"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/catalog"
	"github.com/claviger/claviger/enclave/functions/internal/site"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/internal/pause"
)

// A host that keeps its projects in files can be given a Table (a shared database) while it is serving. New projects are then
// created in the Table. Existing projects stay in their files until Pool.Move migrates them, one at a time. That way no
// caller waits for a long call of another project, and a project whose migration fails continues in its files.

const (
	// resumedCallsDivisor limits how many of the requests that have waited for a migration may run at once. The limit is
	// Config.MaxCalls divided by this number.
	resumedCallsDivisor = 4
	// drainPollInterval is the pause between two checks whether a project is still in use.
	drainPollInterval = 2 * time.Millisecond
	// HoldTime is how long one attempt at a migration blocks new calls while it waits for the calls in flight.
	HoldTime = time.Second
	// holdPause is the pause between two such attempts.
	holdPause = 4 * time.Second
)

// moveGate blocks the requests of a project while it migrates.
type moveGate struct {
	opened  chan struct{} // closed when requests may continue
	resumed chan struct{} // a semaphore for the requests that have waited and are now running
}

func (g *moveGate) wait(ctx context.Context) error {
	select {
	case <-g.opened:
		return nil
	case <-ctx.Done():
		return ErrHeld
	}
}

// SwitchTo makes the pool create new projects in the given shared site. If stay is set, existing projects continue in their
// files until Move is called. Otherwise each of them migrates when it is opened.
func (pl *Pool) SwitchTo(shared *site.Shared, stay bool) {
	pl.mu.Lock()
	defer pl.mu.Unlock()
	pl.site = shared
	pl.staying = map[wire.ProjectID]*moveGate{}
	if stay {
		// Include the open projects, because one of them may be about to get its files.
		for _, id := range slices.AppendSeq(pl.Local.Disk.Projects(), maps.Keys(pl.projects)) {
			pl.staying[id] = nil // the project stays in its files, and has no gate yet
		}
	}
	pl.Local.Disk.AllowAny()
}

// Staying lists the projects that are still served from their files after SwitchTo.
func (pl *Pool) Staying() []wire.ProjectID {
	pl.mu.Lock()
	defer pl.mu.Unlock()
	return slices.Collect(maps.Keys(pl.staying))
}

// Await blocks a request while its project migrates. Call it before the request counts against the limit on concurrent
// calls, and call the returned function when the request has ended. Requests that have waited continue only a few at a time,
// because they would exceed that limit if they all continued at once.
func (pl *Pool) Await(ctx context.Context, id wire.ProjectID) (done func(), err error) {
	pl.mu.Lock()
	gate := pl.staying[id]
	pl.mu.Unlock()
	if gate == nil {
		return func() {}, nil
	}
	ctx, cancel := context.WithTimeout(ctx, pl.CallTime())
	defer cancel()
	if err := gate.wait(ctx); err != nil {
		return nil, err
	}
	select {
	case gate.resumed <- struct{}{}:
		return func() { <-gate.resumed }, nil
	case <-ctx.Done():
		return nil, ErrHeld
	}
}

// Move migrates a project from the files to the Pool's site, unless it is already there. It blocks new calls, and waits
// for the calls in flight. If one of those takes longer than HoldTime, Move admits calls again and retries later. Once
// it has tried for longer than a single call may run, it blocks new calls until the project is idle.
func (pl *Pool) Move(ctx context.Context, id wire.ProjectID) error {
	m := mover{pl, id}
	start := time.Now()
	for m.closeGate() {
		waitForever := time.Since(start) > wire.WithDefaults(pl.Largest).Time
		wasOpen, err := m.drainAndClose(ctx, waitForever)
		if err == nil {
			err = m.copyToTable(ctx, wasOpen) // load the code again if the project was open
			m.finishMove(ctx, err)
			return err
		}
		const staysInFiles = true
		m.openGate(staysInFiles)
		if !errors.Is(err, ErrCrowded) {
			return err
		}
		if err := pause.For(ctx, holdPause); err != nil {
			return err
		}
	}

	// The project is no longer served from its files, so there are no calls to block.
	const withoutLoadingCode = false
	return m.copyToTable(ctx, withoutLoadingCode)
}

// mover migrates one project.
type mover struct {
	pool *Pool
	id   wire.ProjectID
}

// closeGate blocks the project's new requests and returns true, if the project is still served from its files. If it is not,
// closeGate changes nothing and returns false. If another mover has closed the gate, closeGate first waits until that mover
// opens it again.
func (m mover) closeGate() bool {
	pl := m.pool
	for {
		pl.mu.Lock()
		otherGate, stays := pl.staying[m.id]
		if stays && otherGate == nil {
			pl.staying[m.id] = &moveGate{
				opened:  make(chan struct{}),
				resumed: make(chan struct{}, max(1, pl.MaxCalls/resumedCallsDivisor)),
			}
		}
		pl.mu.Unlock()
		if otherGate == nil {
			return stays
		}
		<-otherGate.opened
	}
}

// openGate lets the blocked requests continue. The argument staysInFiles says whether the project is still served from its
// files.
func (m mover) openGate(staysInFiles bool) {
	pl := m.pool
	pl.mu.Lock()
	defer pl.mu.Unlock()
	close(pl.staying[m.id].opened)
	if staysInFiles {
		pl.staying[m.id] = nil
	} else {
		delete(pl.staying, m.id)
	}
}

// drainAndClose waits until the project is idle, and closes it. Unless waitForever is set, it gives up after HoldTime and
// returns ErrCrowded. The gate must be closed.
func (m mover) drainAndClose(ctx context.Context, waitForever bool) (wasOpen bool, err error) {
	pl := m.pool
	start := time.Now()
	for {
		pl.mu.Lock()
		p := pl.projects[m.id]
		idle := p != nil && p.uses == 0
		if idle {
			err = pl.closeProject(p)
		}
		pl.mu.Unlock()
		if p == nil || idle {
			return idle, err // an idle project was open, and has now been closed
		}
		if !waitForever && time.Since(start) >= HoldTime {
			return false, ErrCrowded
		}
		if err := pause.For(ctx, drainPollInterval); err != nil {
			return false, err
		}
	}
}

// copyToTable copies the project into the Table, and updates its catalog entry. If loadCode is set, it also loads the code,
// because callers are waiting for it.
func (m mover) copyToTable(ctx context.Context, loadCode bool) error {
	const maxUses, forMove = math.MaxInt, true
	p, err := m.pool.acquireProject(ctx, m.id, maxUses, forMove)
	for errors.Is(err, ErrBusy) && pause.For(ctx, drainPollInterval) == nil {
		p, err = m.pool.acquireProject(ctx, m.id, maxUses, forMove)
	}
	if err != nil {
		return err
	}
	defer p.Release()
	p.mu.Lock()
	defer p.mu.Unlock()
	if err := p.site.(*site.Shared).Receive(ctx, m.pool.Local.Files, m.id); err != nil {
		return err
	}
	if loadCode {
		if err := p.openAndLoad(ctx, catalog.MustExist); err == nil {
			return nil
		}
	}
	// If the store does not open now, the entry that Receive has written makes the worker try again.
	if _, err := p.openStore(ctx, catalog.MustExist); err == nil {
		defer p.closeUnloaded()
		p.updateCatalog(ctx, time.Time{})
	}
	return nil
}

// finishMove opens the gate after copyToTable has returned copyErr. After a failure, the project stays in its files if
// they still have the project's newest state.
func (m mover) finishMove(ctx context.Context, copyErr error) {
	if copyErr == nil {
		const noLongerInFiles = false
		m.openGate(noLongerInFiles)
		return
	}
	_, err := m.pool.Local.Deployment(ctx, m.id)
	staysInFiles := err == nil
	if staysInFiles {
		const waitForever = true
		_, _ = m.drainAndClose(context.WithoutCancel(ctx), waitForever) // copyToTable has left the Project bound to the new site
	}
	m.openGate(staysInFiles)
	// Wake the project, because it may have no entry in the Table, and then no host would know about its schedules.
	m.pool.Worker.Wake(m.id)
}
