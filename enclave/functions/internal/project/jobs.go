package project

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/enclave/functions/internal/catalog"
	"github.com/claviger/claviger/enclave/functions/internal/history"
	"github.com/claviger/claviger/enclave/functions/internal/records"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
)

const (
	// RetryAfter is the time until a job is tried again that has failed for a fault of the machine.
	RetryAfter = 30 * time.Second
	// planFrom is how far away the next work must be for a catalog.Plan. Noting a plan costs a write.
	planFrom = 10 * time.Minute
)

// passing are the refusals that come from the machine and not from the function.
var passing = map[wire.Code]bool{wire.CodeBusy: true, wire.CodeInternal: true, wire.CodeStorage: true}

// errTaken says that another host has the job, or that it has ended.
var errTaken = errors.New("functions: another host has taken the call")

// acceptJob keeps a call for later. Its reply says that the job is durable.
func acceptJob(ctx context.Context, current *deployed, j *records.Job) *wire.ReplyMessage {
	store, p := current.store, current.store.project
	reserved := int64(len(j.Args)+len(j.Function)+len(j.Trusted)*len(wire.CodeHash{})) + 512
	if err := p.pool.Reserve(ctx, reserved); err != nil {
		return wire.ReplyOf(p.refusal(err))
	}
	state, err := store.update(ctx, func(tx *persist.Tx) error {
		if err := current.checkInForce(tx); err != nil {
			return err
		}
		return j.Accept(tx)
	})
	if store.settle(reserved); errors.Is(err, persist.ErrOutcome) { // the job may be in the store
		p.pool.Worker.Go(func(ctx context.Context) { p.pool.Worker.lookForJobs(ctx, p.id) })
	}
	if err != nil {
		return wire.ReplyOf(p.refusal(err))
	}
	attended := p.site.Attended(ctx, p.id)
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.store == store && (!attended || !p.entry.Works || p.entry.Due != 0) {
		p.describe(ctx, time.Time{})
	}
	p.pool.Worker.Wake(p.id)
	return &wire.ReplyMessage{State: p.pool.Marks.Seal(p.id, state)}
}

// jobResult answers with the reply of a job.
func jobResult(ctx context.Context, store *storage, invocation []byte) *wire.ReplyMessage {
	if len(invocation) != wire.IDSize {
		return wire.ReplyOf(wire.Refuse(wire.CodeBadArguments, "an invocation has %d bytes", wire.IDSize))
	}
	p, id := store.project, wire.Invocation(invocation)
	reply, err := records.Read(ctx, store.Map, func(tx *persist.Tx) (*wire.ReplyMessage, error) {
		state, serr := history.Current(tx)
		beside, berr := tx.Has([]byte(records.KeyBeside))
		reply, err := records.Result(tx, id)
		if err := cmp.Or(serr, berr, err); err != nil {
			return nil, err
		}
		if p.pool.terms.Confirmed(p.id, state); reply != nil {
			reply.State = p.pool.Marks.Seal(p.id, state)
			return reply, nil
		}
		if waits, _ := records.Waiting(tx, id); waits {
			return wire.ReplyOf(wire.Refuse(wire.CodePending, "the call has not ended; ask again")), nil
		}
		if beside {
			return wire.ReplyOf(wire.Refuse(wire.CodeElsewhere, "this function host has the project without data; only the one with its data knows the call")), nil
		}
		return wire.ReplyOf(wire.Refuse(wire.CodeNoInvocation, "the runtime has no result of this call: it has not arrived, or ended more than %v ago", records.ResultsKept)), nil
	})
	if err != nil {
		return wire.ReplyOf(p.refusal(err))
	}
	return reply
}

// jobRunner does the work of a project that no caller waits for.
type jobRunner struct {
	project *Project
	current *deployed
	store   *storage
	clock   func() time.Time
}

// work does one thing that is due in a project, and returns when the next one is. The zero time is never.
func work(ctx context.Context, p *Project) (due time.Time) {
	r := &jobRunner{project: p, clock: p.pool.clock}
	if now, later := r.hasWork(ctx); !now {
		return later
	}
	err := p.follow(ctx)
	if err == nil {
		r.current, err = p.inForce(ctx)
	}
	if err != nil {
		code := p.refusal(err).Code
		if p.pool.Calls.Ended(p.id, code); passing[code] {
			due = r.clock().Add(RetryAfter)
		}
		return due // a new deployment wakes the project again
	}
	defer r.current.release()
	r.store = r.current.store
	r.store.flushLog(ctx)
	p.warn("forgetting what has expired", r.store.sweep(ctx, r.clock()))
	if due, err = r.runNext(ctx); errors.Is(err, errTaken) || errors.Is(err, errMoving) {
		return r.clock()
	} else if err != nil {
		p.warn("a project's schedules and accepted calls", err)
		return r.clock().Add(RetryAfter)
	}
	return due
}

// hasWork reports whether the project's code is needed now, or else when. It costs only the project's entry, if there is one.
func (r *jobRunner) hasWork(ctx context.Context) (now bool, due time.Time) {
	p := r.project
	if store, _ := p.loaded(); store != nil {
		return true, due
	}
	if e := p.site.Read(p.id); e != nil {
		due = e.Later(r.clock())
		return e.Works && due.IsZero(), due
	}
	err := p.withStore(ctx, func() error {
		p.describe(ctx, time.Time{})
		now = p.entry.Works
		return nil
	})
	p.warn("looking for what a project has to do", err)
	return now || waitsForApprovers(err) || err != nil && p.site.Shared() && !errors.Is(err, persist.ErrNotFound), due // the database may be away
}

// runNext turns schedules that are due into jobs, and runs the first job of this host.
func (r *jobRunner) runNext(ctx context.Context) (due time.Time, err error) {
	p, self := r.project, r.project.site.Self()
	owns := p.site.Owns(p.id)
	if owns {
		if due, err = r.enqueue(ctx); err != nil {
			return due, err
		}
	}
	job, err := records.Read(ctx, r.store.Map, func(tx *persist.Tx) (*records.Job, error) {
		_, waiting := records.Waiting(tx, wire.Invocation{})
		var oldest time.Time
		defer func() { p.pool.Calls.Waiting(p.id, waiting, oldest) }()
		return records.NextJob(tx, func(j *records.Job) bool {
			if oldest.IsZero() {
				oldest = time.UnixMilli(j.Accepted)
			}
			return bytes.Equal(j.Host, self) || owns && !p.site.Alive(j.Host)
		})
	})
	switch {
	case err != nil:
		return due, err
	case job == nil:
		if owns {
			r.plan(ctx, due)
		}
		return due, nil
	case time.UnixMilli(job.Due).After(r.clock()):
		if at := time.UnixMilli(job.Due); due.IsZero() || at.Before(due) {
			due = at
		}
		return due, nil
	}
	if err = r.take(ctx, job); err == nil {
		err = r.run(ctx, job)
	}
	return r.clock(), err
}

// enqueue returns when the next schedule is due.
func (r *jobRunner) enqueue(ctx context.Context) (next time.Time, err error) {
	d, now := r.current, r.clock()
	if len(d.settings.Schedules) == 0 {
		return next, nil
	}
	err = r.store.Update(ctx, func(tx *persist.Tx) error {
		next = time.Time{}
		err := d.checkInForce(tx)
		for i := 0; err == nil && i < len(d.settings.Schedules); i++ {
			var at time.Time
			if at, err = records.Enqueue(tx, &d.settings.Schedules[i], d.CodeHash, now, r.project.site.Self()); next.IsZero() || at.Before(next) {
				next = at
			}
		}
		return err
	})
	return next, err
}

// plan notes in the catalog when the project has work next.
func (r *jobRunner) plan(ctx context.Context, due time.Time) {
	p, now := r.project, r.clock()
	if due.Sub(now) < planFrom {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.store != nil && (p.entry.Sequence != r.current.Sequence || p.entry.Due != due.UnixMilli()) {
		p.entry.Plan, p.entry.Sequence = catalog.Plan{Due: due.UnixMilli(), Planned: now.UnixMilli()}, r.current.Sequence
		p.describe(ctx, time.Time{})
	}
}

// take makes a job this host's. If the attempt can fetch, the store says so first, because the process may end before it can tell.
func (r *jobRunner) take(ctx context.Context, j *records.Job) error {
	self := r.project.site.Self()
	mayFetch := r.current.mayFetch() && j.Schedule == "" // a schedule has no result
	if bytes.Equal(j.Host, self) && (j.Fetched || !mayFetch) {
		return nil
	}
	err := r.store.Update(ctx, func(tx *persist.Tx) error {
		now, there, err := records.Get[records.Job](tx, j.Key())
		if err != nil || !there || !bytes.Equal(now.Host, j.Host) {
			return cmp.Or(err, errTaken)
		}
		j.Fetched = j.Fetched || now.Fetched
		now.Host, now.Fetched = self, now.Fetched || mayFetch
		return records.Put(tx, j.Key(), &now)
	})
	j.Host = self
	return err
}

// run ends a job, or puts it off. Its requests to other servers may happen again, but its changes happen once.
func (r *jobRunner) run(ctx context.Context, j *records.Job) error {
	p, start := r.project, time.Now()
	end := func(tx *persist.Tx, reply *wire.ReplyMessage) error { return r.end(tx, j, reply, time.Since(start)) }
	var reply *wire.ReplyMessage
	if refused := r.current.serves(j.Code, j.Promise, j.Trusted); refused != nil {
		reply = wire.ReplyOf(refused)
	} else {
		e := &execution{project: p, current: r.current, function: j.Function, args: j.Args, caller: callerOf(j), running: p.pool.Calls.Begin(p.id, ""), end: end}
		reply = e.run(ctx)
		e.account(j.Code, reply.Code)
	}
	if reply.Code == "" || ctx.Err() != nil {
		return ctx.Err()
	}
	if j.Fetched {
		noteFetched(reply)
	}
	now := r.clock()
	_, err := r.store.update(ctx, func(tx *persist.Tx) error {
		stored, there, err := records.Get[records.Job](tx, j.Key())
		if err != nil || !there || !bytes.Equal(stored.Host, j.Host) { // the project was deleted, or another host has taken the job
			return cmp.Or(err, errTaken)
		}
		if !passing[reply.Code] || now.Sub(time.UnixMilli(j.Accepted)) > records.ResultsKept {
			return end(tx, reply)
		}
		later := *j
		later.Due, later.Fetched = now.Add(RetryAfter).UnixMilli(), reply.Fetched
		return errors.Join(j.Delete(tx), later.Put(tx))
	})
	return err
}

func callerOf(j *records.Job) engine.Caller {
	return engine.Caller{Name: j.Caller, Schedule: j.Schedule}
}

// end puts the result of a job in its place.
func (r *jobRunner) end(tx *persist.Tx, j *records.Job, reply *wire.ReplyMessage, took time.Duration) error {
	if there, err := tx.Has(j.Key()); err != nil || !there { // others may have taken this host for gone
		return errors.Join(errTaken, err)
	}
	err, now := j.Delete(tx), r.clock()
	if err == nil && (j.Schedule != "" || j.TellOwner) {
		err = records.AppendLog(tx, logEntry(j.Function, j.Code, reply, now, took, callerOf(j)))
	}
	if err == nil && j.Schedule == "" {
		err = records.PutResult(tx, j.ID, reply, now)
	}
	return err
}
