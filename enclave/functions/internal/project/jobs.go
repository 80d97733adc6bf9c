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
	// longestRetry bounds the pause that grows while a project is refused for another reason.
	longestRetry = 15 * time.Minute
	// mostTakeovers is how many processes in a row may take a job over. The job itself may be what ends them.
	mostTakeovers = 5
	// planFrom is how far away the next work must be for a catalog.Plan. Noting a plan costs a write.
	planFrom = 10 * time.Minute
)

// passing are the refusals that come from the machine and not from the function.
var passing = map[wire.Code]bool{wire.CodeBusy: true, wire.CodeInternal: true, wire.CodeStorage: true}

// errTaken says that another host has the job, or that it has ended.
var errTaken = errors.New("functions: another host has taken over the call")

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
		p.pool.Worker.describeLater(p.id)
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
		return wire.ReplyOf(wire.Refuse(wire.CodeBadArguments, "an invocation id must have %d bytes", wire.IDSize))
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
			return wire.ReplyOf(wire.Refuse(wire.CodePending, "the call has not finished; ask again later")), nil
		}
		if beside {
			return wire.ReplyOf(wire.Refuse(wire.CodeElsewhere, "this function host does not have the project's data; ask the host that has it for the result")), nil
		}
		return wire.ReplyOf(wire.Refuse(wire.CodeNoInvocation, "the runtime has no result for this call: it never arrived, or finished more than %v ago", records.ResultsKept)), nil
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

// work does one thing that is due in a project, and returns when the next one is. The zero time is never. Stuck says that the work has failed
// for a reason that may last.
func work(ctx context.Context, p *Project) (due time.Time, stuck bool) {
	r := &jobRunner{project: p, clock: p.pool.clock}
	if now, later := r.hasWork(ctx); !now {
		return later, false
	}
	err := p.follow(ctx)
	if err == nil {
		r.current, err = p.inForce(ctx)
	}
	if err != nil {
		code := p.refusal(err).Code
		if p.pool.Calls.Ended(p.id, code); code == wire.CodeProjectNotFound || errors.Is(err, errMoving) {
			return due, false // a deployment or the end of the move wakes the project again
		}
		if !passing[code] {
			p.warn("a project's scheduled and asynchronous calls are delayed", errors.New(string(code))) // the error may have text of the script
		}
		return r.clock().Add(RetryAfter), !passing[code]
	}
	defer r.current.release()
	r.store = r.current.store
	r.store.flushLog(ctx)
	p.warn("removing expired entries failed", r.store.sweep(ctx, r.clock()))
	if due, err = r.runNext(ctx); errors.Is(err, errTaken) || errors.Is(err, errMoving) || errors.Is(err, errRedeployed) {
		return r.clock(), false
	} else if err != nil {
		p.warn("running a project's scheduled and asynchronous calls failed", err)
		return r.clock().Add(RetryAfter), lacksRoom(err)
	}
	return due, false
}

func lacksRoom(err error) bool {
	return errors.Is(err, persist.ErrTooLarge) || errors.Is(err, catalog.ErrTableFull) || errors.Is(err, catalog.ErrDisk)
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
	p.warn("looking up a project's pending calls failed", err)
	foreign := !p.site.Shared() && (errors.Is(err, persist.ErrWrongKey) || errors.Is(err, persist.ErrRetired))
	return now || waitsForApprovers(err) || (err != nil && !foreign && !errors.Is(err, persist.ErrNotFound)), due // disk or database may be away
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
			return bytes.Equal(j.Host, self) || (owns && !p.site.Alive(j.Host))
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
		err := cmp.Or(d.checkInForce(tx), records.ForgetOtherSchedules(tx, d.settings.Schedules))
		for i := 0; err == nil && i < len(d.settings.Schedules); i++ {
			var at time.Time
			if at, err = records.Enqueue(tx, &d.settings.Schedules[i], d.CodeHash, now, r.project.site.Self(), r.project.site.Shared()); next.IsZero() || at.Before(next) {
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
		if p.writeEntry(ctx, time.Time{}) != nil { // describe would wake the project, which would plan again at once
			p.pool.Worker.describeLater(p.id)
		} else if p.entry.Works && p.entry.Due == 0 {
			p.pool.Worker.Wake(p.id)
		}
	}
}

// take makes a job this host's. If the attempt can fetch, the store says so first, because the process may end before it can tell.
//
// From its second takeover on, a job is also put off in the store, and runs now. So it waits behind the others if this process ends, too.
func (r *jobRunner) take(ctx context.Context, j *records.Job) error {
	self := r.project.site.Self()
	mayFetch := r.current.mayFetch() && j.Schedule == "" // a schedule has no result
	if bytes.Equal(j.Host, self) && (j.Fetched || !mayFetch) {
		return nil
	}
	taken := *j
	if taken.Host = self; !bytes.Equal(j.Host, self) {
		if taken.Takeovers++; taken.Takeovers > 1 {
			wait := RetryAfter << (min(taken.Takeovers, mostTakeovers) - 2)
			wait += wait * time.Duration(j.ID[0]) / 256 // jobs that have ended together do not start together
			taken.Due = r.clock().Add(wait).UnixMilli()
		}
	}
	err := r.store.Update(ctx, func(tx *persist.Tx) error {
		now, there, err := records.Get[records.Job](tx, j.Key())
		if err != nil || !there || !bytes.Equal(now.Host, j.Host) {
			return cmp.Or(err, errTaken)
		}
		j.Fetched = j.Fetched || now.Fetched
		taken.Fetched = j.Fetched || (mayFetch && taken.Takeovers <= mostTakeovers)
		tx.Exceed(records.AnyExcess)
		return cmp.Or(r.current.checkInForce(tx), tx.Delete(j.Key()), records.Put(tx, taken.Key(), &taken))
	})
	j.Host, j.Takeovers, j.Due = self, taken.Takeovers, taken.Due
	return err
}

// run ends a job, or puts it off. Its requests to other servers may happen again, but its changes happen once.
func (r *jobRunner) run(ctx context.Context, j *records.Job) error {
	p, start := r.project, time.Now()
	end := func(tx *persist.Tx, reply *wire.ReplyMessage) error { return r.end(tx, j, reply, time.Since(start)) }
	var reply *wire.ReplyMessage
	givenUp := j.Takeovers > mostTakeovers
	if givenUp {
		reply = wire.ReplyOf(wire.Refuse(wire.CodeInternal, "%d function host processes stopped while running this call; it will not be retried", j.Takeovers))
		p.warn("abandoning an asynchronous call failed", errors.New(reply.Message))
	} else if refused := r.current.serves(j.Code, j.Promise, j.Trusted); refused != nil {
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
	change := func(do func(*persist.Tx) error) error {
		_, err := r.store.update(ctx, func(tx *persist.Tx) error {
			stored, there, err := records.Get[records.Job](tx, j.Key())
			if err != nil || !there || !bytes.Equal(stored.Host, j.Host) { // the project was deleted, or another host has taken the job
				return cmp.Or(err, errTaken)
			}
			defer tx.Exceed(records.AnyExcess) // for the history
			return do(tx)
		})
		return err
	}
	if now := r.clock(); passing[reply.Code] && !givenUp && now.Sub(time.UnixMilli(j.Accepted)) <= records.ResultsKept {
		later := *j
		later.Due, later.Fetched, later.Takeovers = now.Add(RetryAfter).UnixMilli(), reply.Fetched, 0
		return change(func(tx *persist.Tx) error {
			tx.Exceed(records.AnyExcess)
			return errors.Join(j.Delete(tx), later.Put(tx))
		})
	}
	// A job that stayed for lack of room would run again, and would keep those behind it waiting.
	err := change(func(tx *persist.Tx) error { return end(tx, reply) })
	if lacksRoom(err) {
		short := &wire.ReplyMessage{Code: reply.Code, Message: "the project has no storage left for the error message and the log", Fetched: reply.Fetched, Truncated: true}
		err = change(func(tx *persist.Tx) error { return end(tx, short) })
	}
	if lacksRoom(err) {
		p.warn("an asynchronous call failed, and no result was stored", err)
		err = change(j.Delete)
	}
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
	if err == nil && j.Schedule == "" {
		err = records.PutResult(tx, j.ID, reply, now)
	}
	if err == nil && (j.Schedule != "" || j.TellOwner) {
		err = records.AppendLog(tx, logEntry(j.Function, j.Code, reply, now, took, callerOf(j)))
	}
	tx.Exceed(records.AnyExcess) // for the history
	return err
}
