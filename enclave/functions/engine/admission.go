package engine

import "context"

// admission records the resources that one call or load holds in order to run. It needs a concurrency permit, and it needs
// memory. The memory is either reserved from the engine's Budget, or covered by a large slot, which is one of the
// Config.Large permissions to use memory outside the budget. A call that waits for the network releases its permit and its
// slot, provided that its instance fits into the budget in the meantime.
type admission struct {
	engine       *Engine
	owner        *cpuDemand // identifies the program, so that the large slots are shared fairly
	hasPermit    bool
	reserved     int64 // bytes of the budget that are reserved for the instance
	isLarge      bool  // the call needs a large slot in order to run
	hasLargeSlot bool  // the call holds a large slot now
	usedKV       bool  // the call has used kv, so other calls of its program may be waiting for its transaction
}

// acquireSlots waits for a concurrency permit and, if the call is large, for a large slot.
func (p *admission) acquireSlots(ctx context.Context) error {
	err := p.engine.acquirePermit(ctx)
	p.hasPermit = err == nil
	if err != nil {
		return err
	}
	if p.isLarge {
		return p.acquireLargeSlot(ctx)
	}
	return nil
}

// reserveMemory obtains the given number of bytes for a new instance. It reserves them from the budget or, if they do not
// fit, waits for a large slot.
func (p *admission) reserveMemory(ctx context.Context, bytes int64) error {
	if p.tryReserve(ctx, bytes) {
		return nil
	}
	if err := p.acquireLargeSlot(ctx); err != nil {
		return p.engine.memoryWaitError(err)
	}
	return nil
}

// tryReserve reserves bytes from the budget without waiting, and reports whether it succeeded.
func (p *admission) tryReserve(ctx context.Context, bytes int64) bool {
	if !p.engine.pool.reserveForCall(ctx, bytes) {
		return false
	}
	p.reserved = bytes
	return true
}

func (p *admission) releaseAll() {
	p.releaseSlots()
	p.releaseMemory()
}

// releaseMemory returns the reserved bytes to the budget.
func (p *admission) releaseMemory() {
	p.engine.pool.budget.Release(p.reserved)
	p.reserved = 0
}

// releaseSlots releases the large slot and the concurrency permit, but keeps the reserved bytes.
func (p *admission) releaseSlots() {
	if p.hasLargeSlot {
		p.engine.largeSlots.Leave(p.owner)
		p.hasLargeSlot = false
	}
	if p.hasPermit {
		p.engine.releasePermit()
		p.hasPermit = false
	}
}

// acquireLargeSlot marks the call as large, and waits for a large slot. One slot is set aside for calls that have used kv,
// because the holders of the other slots may be waiting for such a call's transaction.
func (p *admission) acquireLargeSlot(ctx context.Context) (err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stop := context.AfterFunc(p.engine.lifetime, cancel)
	defer stop()
	wait := p.engine.largeSlots.Wait
	if p.usedKV {
		wait = p.engine.largeSlots.WaitUrgently
	}
	err = wait(ctx, p.owner)
	p.isLarge = true
	p.hasLargeSlot = err == nil
	return err
}

// smallCallBytes is how much memory a call may use beyond its snapshot before it counts as large. An instance that has
// grown by more is not reused, because every later call would pay for clearing that memory.
const smallCallBytes = 2 << 20

// becomeLarge waits for a large slot, and then lets the call use the program's full memory limit. The wait does not count
// against the call's time limit. If it fails, the call is halted.
func (st *callState) becomeLarge() {
	if p := st.admission; p != nil && !p.isLarge {
		st.task.pause()
		restartTime := st.deadline.stopOwnTime()
		err := p.acquireLargeSlot(st.ctx)
		restartTime()
		st.task.resume()
		if err != nil {
			st.halt(st.waitError(err))
		}
		st.yieldProcessor()
	}
	st.grew = true
	st.in.maxPages.Set(uint64(st.limits.Memory / pageSize))
}

// suspend releases the call's slots, in the engine and in the Host, while the call waits for the network. It returns a
// function that acquires them again. The instance must not run in between. The call keeps its slots if the Host is not
// a Sleeper or declines, or if the call's memory does not fit into the budget.
func (st *callState) suspend() (wake func() error) {
	keepSlots := func() error { return nil }
	host, ok := st.host.(Sleeper)
	if !ok {
		return keepSlots
	}

	// A large call gives up the slot that covers its memory, so that memory must come from the budget. A small call has
	// its reservation already.
	pool := &st.in.engine.pool
	budget := pool.budget
	var bytes int64
	if st.admission.isLarge {
		bytes = st.heldBytes()
	}
	var reserved bool
	if st.grew && st.in.guest != nil {
		// A WebAssembly module that has grown may reserve its memory only if half of the budget stays free. Its slot goes
		// to another call, which then grows outside the budget.
		reserved = pool.reserveForCall(st.ctx, bytes)
	} else {
		reserved = budget.Reserve(bytes)
	}
	if !reserved {
		return keepSlots
	}

	wakeHost := host.Sleep()
	if wakeHost == nil {
		budget.Release(bytes)
		return keepSlots
	}
	st.admission.releaseSlots()
	return func() error {
		defer budget.Release(bytes)
		restartTime := st.deadline.stopOwnTime()
		defer restartTime()
		if err := wakeHost(st.ctx); err != nil {
			return st.waitError(err)
		}
		return st.admission.acquireSlots(st.ctx)
	}
}

// waitError returns the error for a call whose wait for a slot failed with err. An expired deadline or a closed engine
// takes precedence over err.
func (st *callState) waitError(err error) error {
	if over := st.overdueError(); over != nil {
		return over
	}
	return err
}
