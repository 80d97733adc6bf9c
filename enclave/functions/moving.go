package functions

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
)

// A Host with files gets a successor with a Table, in the same process. Both have the same sessions, so callers notice nothing. Each project is
// with one of the two: the former Host serves it from its files until MoveProject gives it to the successor.

// moving is what the two Hosts know of each other. Lock order: Host.mu before moving.mu.
type moving struct {
	from, to *Host

	mu sync.Mutex
	// The projects of the former Host. While one moves, it has a hold.
	stay map[ProjectID]*hold
}

// hold is where requests wait for one project.
type hold struct {
	over  chan struct{} // closed at its end
	crowd chan struct{} // one token per request that has waited, and runs now
}

var (
	errMoved = errors.New("functions: the project has moved into the database")
	errHeld  = errors.New("functions: the project is moving into the database")
)

const (
	crowdShare = 4                    // requests that have waited for a project get this part of the permits
	moveAgain  = 2 * time.Millisecond // between two looks whether a project is still in use
	holdTime   = time.Second          // how long new calls wait for those in flight, in one try
	holdPause  = 4 * time.Second      // between two tries
)

// MoveTo returns a Host that keeps stores in a Table, and takes the place of h, which keeps them in files. Address is as in Config. Send further
// requests to the new Host, and close only that one. Requests that are under way end well, and sessions go on.
//
// New projects begin in the Table. The others are served from their files until MoveProject moves them.
//
// Decide is called when the Table has taken this process as one of its Hosts. It has to make sure that the next start has the Table, too. After an
// error, also one of decide, h goes on as before. But the registers may know this Table then, and refuse any other.
//
// Calls of MoveTo must not overlap with each other, or with Backup or Close.
func (h *Host) MoveTo(ctx context.Context, table persist.Table, address string, decide func() error) (*Host, error) {
	switch {
	case h.common != nil || h.moving.Load() != nil:
		return nil, fmt.Errorf("%w: the Host has a Table already", ErrConfig)
	case table == nil || address == "":
		return nil, fmt.Errorf("%w: set a Table and an address", ErrConfig)
	case h.cfg.Registers == nil || h.cfg.Registers(commonID) == nil:
		return nil, errNoRegisters
	}
	next := &Host{process: h.process, cfg: h.cfg, projects: map[ProjectID]*project{}}
	next.cfg.Table, next.cfg.Address = table, address
	next.moving.Store(&moving{from: h, to: next, stay: map[ProjectID]*hold{}})
	return next.start(ctx, decide)
}

// callOff takes back what a successor has announced that does not begin. Otherwise all backups of the other Hosts would miss these projects.
func (h *Host) callOff(ctx context.Context) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), commonTime)
	defer cancel()
	if err := h.announce(ctx, nil); err != nil {
		h.cfg.Logger.Warn("backups of the database may name this host's projects as left out, until 'claviger store move' has moved them", "error", err)
	}
}

// begin leaves to the former Host only the projects that it has now.
func (m *moving) begin() {
	m.from.mu.Lock()
	defer m.from.mu.Unlock()
	for _, id := range slices.AppendSeq(m.from.disk.projects(), maps.Keys(m.from.projects)) { // an open one may be about to get files
		m.stay[id] = nil
	}
	m.from.disk.allow(maxCatalogue)
	m.from.moving.Store(m)
}

// staying returns the projects of the former Host. Nil has none.
func (m *moving) staying() []ProjectID {
	if m == nil {
		return nil
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Collect(maps.Keys(m.stay))
}

// refuses says why the former Host must not use a project.
func (m *moving) refuses(id ProjectID) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	switch held, stays := m.stay[id]; {
	case !stays:
		return errMoved
	case held != nil:
		return errHeld
	}
	return nil
}

// stays reports whether a project is not the successor's yet.
func (m *moving) stays(id ProjectID) bool { return !errors.Is(m.refuses(id), errMoved) }

// evict is Host.evict for both Hosts, which share a budget.
func (m *moving) evict() bool { return m != nil && (m.from.evict() || m.to.evict()) }

// held returns the hold of a project that moves, nil for others. Nil has none.
func (m *moving) held(id ProjectID) *hold {
	if m == nil {
		return nil
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.stay[id]
}

// wait waits while a project moves.
func (m *moving) wait(ctx context.Context, id ProjectID) {
	if held := m.held(id); held != nil {
		select {
		case <-held.over:
		case <-ctx.Done():
		}
	}
}

// await lets a request wait while the project in its path moves, before it takes a permit. Those that have waited go on a few at a time, until
// done: all at once they would be refused as too many. After the time that a request may take, it is errHeld.
func (m *moving) await(ctx context.Context, project string) (done func(), err error) {
	var held *hold
	if id, err := ParseProjectID(project); err == nil {
		held = m.held(id)
	}
	if held == nil {
		return func() {}, nil
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout+m.to.cfg.Largest.Time)
	defer cancel()
	select {
	case <-held.over:
	case <-ctx.Done():
		return nil, errHeld
	}
	select {
	case held.crowd <- struct{}{}:
		return func() { <-held.crowd }, nil
	case <-ctx.Done():
		return nil, errHeld
	}
}

// serving is acquire for a request, at whichever of the two Hosts has the project.
func (h *Host) serving(ctx context.Context, id ProjectID, most int) (*project, func(), error) {
	if m := h.moving.Load(); m != nil {
		h = m.from
	}
	for {
		p, release, err := h.acquire(id, most)
		switch {
		case errors.Is(err, errMoved):
			return h.moving.Load().to.acquire(id, most)
		case !errors.Is(err, errHeld), ctx.Err() != nil:
			return p, release, err
		}
		h.moving.Load().wait(ctx, id)
	}
}

// InFiles lists the projects that a Host with a Table knows to be still in its Files.
func (h *Host) InFiles() []ProjectID {
	list := append(h.moving.Load().staying(), h.arrives()...)
	slices.SortFunc(list, func(a, b ProjectID) int { return slices.Compare(a[:], b[:]) })
	return slices.Compact(list)
}

// ErrNoTable says that a project was not touched, because the Host does not reach its Table or the registers. No other project can move either.
var ErrNoTable = errors.New("functions: the database or the cluster does not answer")

// MoveProject moves a project from the Files into the Table, unless it is there. Its calls in flight end first, and new ones wait. They are let
// in again while a long call goes on, unless such calls follow each other for longer than one may last.
//
// After an error, a project that was served from its files still is, if they are its newest state. Then call it again.
//
// If another Host has brought other data of the project before, these count. The files stay under a name that begins with "apart-".
func (h *Host) MoveProject(ctx context.Context, id ProjectID) error {
	if h.common == nil {
		return fmt.Errorf("%w: the Host has no Table", ErrConfig)
	}
	if err := h.common.refresh(ctx); err != nil { // no call should wait for that in vain
		return fmt.Errorf("%w: %w", ErrNoTable, err)
	}
	m := h.moving.Load()
	for start := time.Now(); m != nil && m.hold(id); {
		warm, err := m.drain(ctx, id, time.Since(start) > wire.WithDefaults(h.cfg.Largest).Time)
		if err == nil {
			return m.give(ctx, id, warm)
		}
		if m.release(id, true); !errors.Is(err, errCrowded) {
			return err
		}
		if err := wait(ctx, holdPause); err != nil {
			return err
		}
	}
	return h.bring(ctx, id, false)
}

// give moves a project that is held and closed, and releases it at the Host that can serve it.
func (m *moving) give(ctx context.Context, id ProjectID, warm bool) error {
	err, stays := m.to.bring(ctx, id, warm), false
	if err != nil {
		_, old := m.to.deploymentInFiles(ctx, id)
		stays = old == nil
	}
	if m.release(id, stays); err != nil && !stays { // it may have no card in the Table, and then nobody knows of its schedules
		m.to.worker.wake(id)
	}
	return err
}

// hold keeps further requests from a project of the former Host, and reports whether it is one.
func (m *moving) hold(id ProjectID) bool {
	for {
		m.mu.Lock()
		held, stays := m.stay[id]
		if stays && held == nil {
			m.stay[id] = &hold{make(chan struct{}), make(chan struct{}, max(1, m.to.cfg.MaxCalls/crowdShare))}
		}
		m.mu.Unlock()
		if held == nil {
			return stays
		}
		<-held.over
	}
}

// release ends hold.
func (m *moving) release(id ProjectID, stays bool) {
	m.mu.Lock()
	close(m.stay[id].over)
	if m.stay[id] = nil; !stays {
		delete(m.stay, id)
	}
	m.mu.Unlock()
	if stays {
		m.from.worker.wake(id)
	}
}

// drain closes a project at the former Host when nobody uses it any more. Warm says that it was open there. Unless it insists, it gives up
// after holdTime: errCrowded.
func (m *moving) drain(ctx context.Context, id ProjectID, insist bool) (warm bool, err error) {
	for h, start := m.from, time.Now(); err == nil; err = wait(ctx, moveAgain) {
		h.mu.Lock()
		p := h.projects[id]
		idle := p != nil && p.uses == 0
		if idle {
			delete(h.projects, id)
		}
		h.mu.Unlock()
		if p == nil {
			return false, nil
		}
		if idle {
			return true, p.close()
		}
		if !insist && time.Since(start) >= holdTime {
			return false, errCrowded
		}
	}
	return false, err
}

// bring moves a project that no other Host has open, and writes its card. With warm it loads the code, too: callers wait for it.
func (h *Host) bring(ctx context.Context, id ProjectID, warm bool) error {
	p, release, err := h.acquire(id, math.MaxInt)
	for errors.Is(err, errBusy) && wait(ctx, moveAgain) == nil {
		p, release, err = h.acquire(id, math.MaxInt)
	}
	if err != nil {
		return err
	}
	defer release()
	p.mu.Lock()
	defer p.mu.Unlock()
	if err := p.arrive(ctx); err != nil {
		return err
	}
	if warm && p.open(ctx, false) == nil {
		return nil
	}
	if p.openStore(ctx, false) == nil { // or its card has the worker try again
		defer p.closeUnloaded()
		p.describe(ctx, time.Time{})
	}
	return nil
}
