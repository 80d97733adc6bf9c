package project

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/catalog"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
)

const (
	// entriesPerRead is how many catalog entries Resume reads in one transaction.
	entriesPerRead = 1024
	// minResuming is how many resumed projects may queue for the worker at once, unless it has more slots.
	minResuming = 16
)

// Resume takes over the background work of any number of projects, for example at a start or after another host has left.
// It reads their catalog entries in bulk, in the background, and only sets an alarm for work that is planned for later. It
// wakes the other projects a few at a time, so that a newly accepted job does not wait behind all of them.
func (w *Worker) Resume(ids []wire.ProjectID) {
	w.Go(func(ctx context.Context) {
		var due []wire.ProjectID
		for batch := range slices.Chunk(ids, entriesPerRead) {
			if ctx.Err() != nil {
				return
			}
			due = append(due, w.planFromCatalog(ctx, batch)...)
		}
		for _, id := range due {
			select {
			case w.resuming <- struct{}{}:
			case <-ctx.Done():
				return
			}
			release := sync.OnceFunc(func() { <-w.resuming })
			if started := w.startRound(id, release); !started {
				release()
			}
		}
	})
}

// planFromCatalog sets alarms for the projects whose work is planned for later, and returns those that may have work now.
func (w *Worker) planFromCatalog(ctx context.Context, ids []wire.ProjectID) (due []wire.ProjectID) {
	ctx, cancel := context.WithTimeout(ctx, catalog.StoreTimeout)
	defer cancel()
	hostSite := w.pool.Site()
	for i, entry := range hostSite.ReadAll(ctx, ids) {
		id := ids[i]
		projectSite, open := w.pool.SiteOf(id)
		switch {
		case entry == nil || projectSite != hostSite: // only the project's store can tell
			due = append(due, id)
		case !entry.Works:
		case open || !w.adoptPlan(id, entry.Plan): // an open store also shows a job whose host failed before it wrote the entry
			due = append(due, id)
		}
	}
	return due
}

// adoptPlan sets a project's alarm by its plan. It reports false if the project needs a round of work instead.
func (w *Worker) adoptPlan(id wire.ProjectID, plan catalog.Plan) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	now := w.pool.clock()
	due := plan.Later(now)
	if due.IsZero() || w.ctx.Err() != nil {
		return false
	}
	if a := w.alarms[id]; a != nil {
		// A round that is under way may have begun before the project was assigned to this host.
		return !a.active && !a.due.Truncate(time.Millisecond).After(due)
	}
	a := &alarm{due: due, roundStart: now}
	w.alarms[id] = a
	w.setTimer(id, a, now)
	w.pool.Calls.Planned(id, due)
	return true
}
