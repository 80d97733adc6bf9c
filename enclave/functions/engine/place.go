package engine

import "context"

// place is a call's turn among those that run. A call that waits for what is outside gives it to others, if its instance fits
// into the budget meanwhile.
type place struct {
	engine *Engine
	owner  *share
	held   bool
	bytes  int64 // of the budget, for the instance
	large  bool  // the call takes more than most
	counts bool  // it has its place among those that do
	stored bool  // the call has used kv, and others of its program may wait for its transaction
}

func (p *place) enter(ctx context.Context) error {
	err := p.engine.acquire(ctx)
	p.held = err == nil
	if err == nil && p.large {
		err = p.enlarge(ctx)
	}
	return err
}

// reserve finds memory for a new instance: so many bytes of the budget, or else a place among the large calls.
func (p *place) reserve(ctx context.Context, bytes int64) error {
	if p.fits(ctx, bytes) {
		return nil
	}
	if err := p.enlarge(ctx); err != nil {
		return p.engine.tooLate(err)
	}
	return nil
}

// fits finds so many bytes in the budget.
func (p *place) fits(ctx context.Context, bytes int64) bool {
	if !p.engine.pool.spare(ctx, bytes) {
		return false
	}
	p.bytes = bytes
	return true
}

func (p *place) leave() {
	p.rest()
	p.free()
}

// free gives back the bytes.
func (p *place) free() {
	p.engine.pool.budget.Release(p.bytes)
	p.bytes = 0
}

// rest gives up the turn, and keeps the bytes.
func (p *place) rest() {
	if p.counts {
		p.engine.large.Leave(p.owner)
		p.counts = false
	}
	if p.held {
		p.engine.release()
		p.held = false
	}
}

// enlarge waits for a place among the large calls.
func (p *place) enlarge(ctx context.Context) (err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(p.engine.life, cancel)()
	wait := p.engine.large.Wait
	if p.stored {
		wait = p.engine.large.WaitUrgently
	}
	err = wait(ctx, p.owner)
	p.large, p.counts = true, err == nil
	return err
}

// small is how much memory a call may take beside its snapshot before it is a large one, in bytes. An instance that has grown by
// more is not kept: the clearing would cost every later call.
const small = 2 << 20

// enlarge lets the call have the memory that its program may have, once its turn has come.
func (st *state) enlarge() {
	if p := st.place; p != nil && !p.large {
		st.turn.pause()
		start := st.deadline.stop()
		err := p.enlarge(st.ctx)
		start()
		st.turn.resume()
		if err != nil {
			st.halt(st.late(err))
		}
		st.next()
	}
	st.grew = true
	st.in.maxPages.Set(uint64(st.limits.Memory / pageSize))
}

// sleep gives up the call's place and returns what takes it again. Nothing of the instance runs in between.
func (st *state) sleep() (wake func() error) {
	stay := func() error { return nil }
	host, ok := st.host.(Sleeper)
	if !ok {
		return stay
	}
	pool, bytes := &st.in.engine.pool, int64(0)
	budget := pool.budget
	if st.place.large { // others have their bytes
		bytes = st.heldBytes()
	}
	// Modules that have grown leave half of the budget free. Their places go to others, which grow beside the budget.
	if st.grew && st.in.guest != nil {
		if !pool.spare(st.ctx, bytes) {
			return stay
		}
	} else if !budget.Reserve(bytes) {
		return stay
	}
	again := host.Sleep()
	if again == nil {
		budget.Release(bytes)
		return stay
	}
	st.place.rest()
	return func() error {
		defer budget.Release(bytes)
		defer st.deadline.stop()()
		if err := again(st.ctx); err != nil {
			return st.late(err)
		}
		return st.place.enter(st.ctx)
	}
}

// late is the reason for which a call did not get its place again.
func (st *state) late(err error) error {
	if over := st.overdue(); over != nil {
		return over
	}
	return err
}
