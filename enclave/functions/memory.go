package functions

import (
	"context"
	"errors"

	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/enclave/persist"
)

// What is kept between calls, the snapshots of programs, open stores and idle
// instances, comes out of one budget of bytes. Whoever needs bytes makes room
// first: idle instances end, then the projects close that were not in use for
// longest. What a call is working with is never taken away.

// errMemory: what is in use leaves no room.
var errMemory = errors.New("functions: the memory is in use")

const (
	entryBytes = 96       // persist's account of one entry beside its key and value
	storeBytes = 64 << 10 // of an open store beside its entries
	// shareStep is the unit of a store's share of the budget: one page. The host sees the budget's sum, and must not learn the length of a
	// stored value from it. The share is rounded down, because storeBytes has room for the rest.
	shareStep = 4 << 10
	// mostPages is what one store counts at most: the rest of a larger one stays on the disk.
	mostPages = 64 << 20
	// expansion is how many times larger a store may be in memory than in its
	// files: an entry has at least 4 bytes there and 97 here.
	expansion = 25
)

// reserve takes n bytes from the budget, making room if it must. The caller may
// hold the lock of a project that is in use, and must not hold Host.mu.
func (h *Host) reserve(ctx context.Context, n int64) error {
	for !h.budget.Reserve(n) {
		if n > h.budget.Limit() {
			return errMemory
		}
		if !h.cfg.Runner.Trim(ctx) && !h.evict() && !h.moving.Load().evict() {
			return errMemory
		}
	}
	return nil
}

// evict closes the project that was not in use for longest and reports whether
// there was one.
func (h *Host) evict() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.closeIdle()
}

// loaded is a program and what gives it back, with its bytes.
func (h *Host) load(ctx context.Context, b engine.Bundle) (program Program, free func(), err error) {
	return h.loadBy(ctx, func() (Program, error) {
		if runner, ok := h.cfg.Runner.(limitedRunner); ok {
			return runner.LoadWithin(ctx, b)
		}
		return h.cfg.Runner.Load(ctx, b.Code)
	})
}

func (h *Host) loadBy(ctx context.Context, load func() (Program, error)) (program Program, free func(), err error) {
	// Nobody knows yet how large a program is. So each takes room for the largest, and others wait meanwhile: a crowd after a start is no
	// reason to refuse anybody.
	select {
	case h.loading <- struct{}{}:
		defer func() { <-h.loading }()
	case <-ctx.Done():
		return nil, nil, ctx.Err()
	}
	most := h.cfg.Runner.Largest()
	if err := h.reserve(ctx, most); err != nil {
		return nil, nil, err
	}
	program, err = load()
	if err != nil {
		h.budget.Release(most)
		return nil, nil, err
	}
	bytes := min(program.Size(), most)
	h.budget.Release(most - bytes)
	return program, func() {
		program.Close(context.Background())
		h.budget.Release(bytes)
	}, nil
}

// estimate is what opening a store takes at most, if its owner kept to the limits.
func (h *Host) estimate(files int64) int64 {
	return storeBytes + min(mostPages, h.cfg.ProjectBytes, expansion*min(files, h.cfg.ProjectBytes))
}

// settle accounts for what the store now takes. Growth comes out of reserved,
// which the caller took before, and what is left of it is returned. The caller
// holds p.mu.
func (p *project) settle(store *persist.Map, reserved int64) (left int64) {
	if p.store != store {
		return reserved
	}
	now := storeBytes + min(mostPages, store.Bytes())&^(shareStep-1)
	if now <= p.bytes {
		p.host.budget.Release(p.bytes - now)
		p.bytes = now
		return reserved
	}
	if lacking := now - p.bytes - reserved; lacking > 0 && p.host.budget.Reserve(lacking) { // a few bytes may have filled a page
		reserved += lacking
	}
	grown := min(now-p.bytes, reserved&^(shareStep-1))
	p.bytes += grown
	return reserved - grown
}
