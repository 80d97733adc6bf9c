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
func (a *admission) acquireSlots(ctx context.Context) error {
	err := a.engine.acquirePermit(ctx)
	a.hasPermit = err == nil
	if err != nil {
		return err
	}
	if a.isLarge {
		return a.acquireLargeSlot(ctx)
	}
	return nil
}

// reserveMemory obtains the given number of bytes for a new instance. It reserves them from the budget or, if they do not
// fit, waits for a large slot.
func (a *admission) reserveMemory(ctx context.Context, bytes int64) error {
	if a.tryReserve(ctx, bytes) {
		return nil
	}
	if err := a.acquireLargeSlot(ctx); err != nil {
		return a.engine.memoryWaitError(err)
	}
	return nil
}

// tryReserve reserves bytes from the budget without waiting, and reports whether it succeeded.
func (a *admission) tryReserve(ctx context.Context, bytes int64) bool {
	if !a.engine.pool.reserveForCall(ctx, bytes) {
		return false
	}
	a.reserved = bytes
	return true
}

func (a *admission) releaseAll() {
	a.releaseSlots()
	a.releaseMemory()
}

// releaseMemory returns the reserved bytes to the budget.
func (a *admission) releaseMemory() {
	a.engine.pool.budget.Release(a.reserved)
	a.reserved = 0
}

// releaseSlots releases the large slot and the concurrency permit, but keeps the reserved bytes.
func (a *admission) releaseSlots() {
	if a.hasLargeSlot {
		a.engine.largeSlots.Leave(a.owner)
		a.hasLargeSlot = false
	}
	if a.hasPermit {
		a.engine.releasePermit()
		a.hasPermit = false
	}
}

// acquireLargeSlot marks the call as large, and waits for a large slot. One slot is set aside for calls that have used kv,
// because the holders of the other slots may be waiting for such a call's transaction.
func (a *admission) acquireLargeSlot(ctx context.Context) (err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stop := context.AfterFunc(a.engine.lifetime, cancel)
	defer stop()
	wait := a.engine.largeSlots.Wait
	if a.usedKV {
		wait = a.engine.largeSlots.WaitUrgently
	}
	err = wait(ctx, a.owner)
	a.isLarge = true
	a.hasLargeSlot = err == nil
	return err
}

// smallCallBytes is how much memory a call may use beyond its snapshot before it counts as large. An instance that has
// grown by more is not reused, because every later call would pay for clearing that memory.
const smallCallBytes = 2 << 20

// becomeLarge waits for a large slot, and then lets the call use the program's full memory limit. The wait does not count
// against the call's time limit. If it fails, the call is halted.
func (st *callState) becomeLarge() {
	if adm := st.admission; adm != nil && !adm.isLarge {
		st.task.pause()
		restartTime := st.deadline.stopOwnTime()
		err := adm.acquireLargeSlot(st.ctx)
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
// a Sleeper, if the Host declines to release its own slot, or if the call's memory does not fit into the budget.
func (st *callState) suspend() (wake func() error) {
	keepSlots := func() error { return nil }
	host, ok := st.host.(Sleeper)
	if !ok {
		return keepSlots
	}

	// A large call gives up the slot that covers its memory, so that memory must come from the budget. A small call has
	// its reservation already, so it asks for 0 bytes.
	pool := &st.in.engine.pool
	budget := pool.budget
	var bytes int64
	if st.admission.isLarge {
		bytes = st.heldBytes()
	}
	var reserved bool
	if st.grew && st.in.guest != nil {
		// The large slot of a WebAssembly module that has grown goes to another call, which then grows outside the budget.
		// So the module may reserve its memory only if half of the budget stays free, which reserveForCall ensures.
		reserved = pool.reserveForCall(st.ctx, bytes)
	} else {
		reserved = budget.Reserve(bytes)
	}
	if !reserved {
		return keepSlots
	}

	wakeHost := host.Sleep()
	if wakeHost == nil { // the Host declines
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
	if overdue := st.overdueError(); overdue != nil {
		return overdue
	}
	return err
}
