package engine

import (
	"context"
	"slices"
	"sync"
)

// pool keeps clean instances for the next calls, and compiled modules for the next loads: a bounded number and, from a budget,
// of bytes over all programs. The longest unused is given up first.
type pool struct {
	mu     sync.Mutex
	items  []idle // oldest first
	max    int
	budget *Budget
	ended  int64 // items given up to make room
}

// idle is an instance that equals its program's snapshot, or a module without a holder.
type idle struct {
	owner any // a *Program, or the *module
	item  poolItem
	bytes int64
}

type poolItem interface {
	size() int64
	close(context.Context)
}

// take removes the program's most recently used instance, or returns nil.
func (p *pool) take(owner *Program) *instance {
	in, _ := p.remove(owner).(*instance)
	return in
}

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

// put adds an item and ends the oldest while there are too many or they are too large. When others use up the budget,
// the item itself ends.
func (p *pool) put(ctx context.Context, owner any, item poolItem) {
	it := idle{owner, item, item.size()}
	var out []poolItem
	p.mu.Lock()
	for len(p.items) >= p.max && len(p.items) > 0 {
		out = append(out, p.oldest())
	}
	kept := p.max > 0 && p.budget.Reserve(it.bytes)
	for !kept && p.max > 0 && len(p.items) > 0 {
		out = append(out, p.oldest())
		kept = p.budget.Reserve(it.bytes)
	}
	if kept {
		p.items = append(p.items, it)
	} else {
		out = append(out, item)
	}
	p.ended += int64(len(out))
	p.mu.Unlock()
	for _, item := range out {
		item.close(ctx)
	}
}

// oldest removes the longest unused item. The caller holds p.mu.
func (p *pool) oldest() poolItem {
	it := p.items[0]
	p.items = slices.Delete(p.items, 0, 1)
	p.budget.Release(it.bytes)
	return it.item
}

// trim ends the longest unused item and reports whether there was one.
func (p *pool) trim(ctx context.Context) bool {
	p.mu.Lock()
	if len(p.items) == 0 {
		p.mu.Unlock()
		return false
	}
	item := p.oldest()
	p.ended++
	p.mu.Unlock()
	item.close(ctx)
	return true
}

// spare takes n bytes of the budget for a call, and reports whether it did. Half of the budget stays free for what its owner needs
// meanwhile. Idle modules may have half of that, so that calls seldom undo a compilation. The oldest idle items make room if that is enough.
func (p *pool) spare(ctx context.Context, n int64) bool {
	for half := p.budget.Limit() / 2; ; {
		all, modules := p.idleBytes()
		if p.budget.room(n + half - min(modules, half/2)) {
			return p.budget.Reserve(n)
		}
		if !p.budget.room(n+half-all) || !p.trim(ctx) {
			return false
		}
	}
}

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

// drop ends the program's instances.
func (p *pool) drop(ctx context.Context, owner *Program) {
	for in := p.take(owner); in != nil; in = p.take(owner) {
		in.close(ctx)
	}
}
