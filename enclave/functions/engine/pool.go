package engine

import (
	"context"
	"slices"
	"sync"
)

// pool keeps clean instances for later calls, and compiled modules for later loads. It is shared by all programs. Both the
// number of items and their total size are limited. The least recently used item is evicted first.
type pool struct {
	mu      sync.Mutex
	items   []idleEntry // oldest first
	max     int         // the limit on the number of items
	budget  *Budget     // the limit on their size
	evicted int64       // number of items that were evicted to make room
}

// idleEntry is an item in the pool: an instance that has been reset to its program's snapshot, or a module that no load or
// program uses.
type idleEntry struct {
	owner any // the *Program of an instance, or the *module itself
	item  poolItem
	bytes int64
}

type poolItem interface {
	size() int64
	close(context.Context)
}

// takeInstance removes and returns the program's most recently used instance. It returns nil if there is none.
func (p *pool) takeInstance(owner *Program) *instance {
	in, _ := p.remove(owner).(*instance)
	return in
}

// remove removes and returns the owner's most recently used item. It returns nil if there is none.
func (p *pool) remove(owner any) poolItem {
	p.mu.Lock()
	defer p.mu.Unlock()
	for i, it := range slices.Backward(p.items) {
		if it.owner == owner {
			p.items = slices.Delete(p.items, i, i+1)
			p.budget.Release(it.bytes)
			return it.item
		}
	}
	return nil
}

// put adds an item, and evicts the oldest items until both the number and the size fit. If other users have exhausted the
// budget, put closes the new item instead.
func (p *pool) put(ctx context.Context, owner any, item poolItem) {
	entry := idleEntry{owner, item, item.size()}
	var toClose []poolItem
	p.mu.Lock()
	for len(p.items) >= p.max && len(p.items) > 0 {
		toClose = append(toClose, p.removeOldest())
	}
	kept := p.max > 0 && p.budget.Reserve(entry.bytes)
	for !kept && p.max > 0 && len(p.items) > 0 {
		toClose = append(toClose, p.removeOldest())
		kept = p.budget.Reserve(entry.bytes)
	}
	if kept {
		p.items = append(p.items, entry)
	} else {
		toClose = append(toClose, item)
	}
	p.evicted += int64(len(toClose))
	p.mu.Unlock()
	for _, item := range toClose {
		item.close(ctx)
	}
}

// removeOldest removes and returns the least recently used item. The caller holds p.mu.
func (p *pool) removeOldest() poolItem {
	it := p.items[0]
	p.items = slices.Delete(p.items, 0, 1)
	p.budget.Release(it.bytes)
	return it.item
}

// evictOldest closes the least recently used item, and reports whether there was one.
func (p *pool) evictOldest(ctx context.Context) bool {
	p.mu.Lock()
	if len(p.items) == 0 {
		p.mu.Unlock()
		return false
	}
	item := p.removeOldest()
	p.evicted++
	p.mu.Unlock()
	item.close(ctx)
	return true
}

// reserveForCall reserves n bytes of the budget for a call, and reports whether it succeeded. It keeps half of the budget
// free as headroom for the code that uses the Engine, which reserves snapshots from the same budget. Idle modules may
// occupy half of that headroom, so that calls rarely evict a compiled module. The function evicts the oldest idle items,
// but only if evicting can free enough.
func (p *pool) reserveForCall(ctx context.Context, n int64) bool {
	headroom := p.budget.Limit() / 2
	for {
		all, modules := p.idleBytes()
		headroomToKeepFree := headroom - min(modules, headroom/2)
		if p.budget.hasFree(n + headroomToKeepFree) {
			return p.budget.Reserve(n)
		}
		evictionCanHelp := p.budget.hasFree(n + headroom - all) // evicting everything would free all idle bytes
		if !evictionCanHelp || !p.evictOldest(ctx) {
			return false
		}
	}
}

// idleBytes returns the size of all idle items, and the size of the modules among them.
func (p *pool) idleBytes() (all, modules int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, it := range p.items {
		all += it.bytes
		if _, ok := it.owner.(*module); ok {
			modules += it.bytes
		}
	}
	return all, modules
}

// closeInstances closes all idle instances of a program.
func (p *pool) closeInstances(ctx context.Context, owner *Program) {
	for in := p.takeInstance(owner); in != nil; in = p.takeInstance(owner) {
		in.close(ctx)
	}
}
