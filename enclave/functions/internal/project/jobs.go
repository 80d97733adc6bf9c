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
	"github.com/claviger/claviger/internal/register"
)

const (
	// RetryAfter is the delay before retrying a job whose failure was caused by the host rather than by its function.
	RetryAfter = 30 * time.Second
	// maxRetryDelay bounds the growing delay between attempts while a project fails for a reason that may persist.
	maxRetryDelay = 15 * time.Minute
	// maxTakeovers is how many processes in a row may take over a job. There is a limit because the job itself may be
	// what crashes them.
	maxTakeovers = 5
	// minPlanDistance is how far in the future the next work must be to justify recording its time in the catalog (as a
	// catalog.Plan), which costs a write.
	minPlanDistance = 10 * time.Minute
	// jobOverhead is the memory in bytes that is reserved for a job in addition to its variable-length fields.
	jobOverhead = 512
)

// transientCodes are the refusals that are caused by the host rather than by the function.
var transientCodes = map[wire.Code]bool{wire.CodeBusy: true, wire.CodeInternal: true, wire.CodeStorage: true}

// errJobTaken reports that another host has taken over a job, or that the job has already ended.
var errJobTaken = errors.New("functions: another host has taken over the call")

// acceptJob stores an asynchronous call. A successful reply means that the job is durable.
func acceptJob(ctx context.Context, current *deployed, j *records.Job) *wire.ReplyMessage {
	store := current.store
	p := store.project
	trustedHashBytes := len(j.Trusted) * len(wire.CodeHash{})
	reserved := int64(len(j.Args)+len(j.Function)+trustedHashBytes) + jobOverhead
	if err := p.pool.Reserve(ctx, reserved); err != nil {
		return wire.ReplyOf(p.refusalFor(err))
	}
	state, err := store.commitChange(ctx, func(tx *persist.Tx) error {
		if err := current.checkStillDeployed(tx); err != nil {
			return err
		}
		return j.Accept(tx)
	})
	store.settleMemory(reserved)
	if errors.Is(err, persist.ErrOutcome) { // the job may have been stored
		p.pool.Worker.updateCatalogLater(p.id)
	}
	if err != nil {
		return wire.ReplyOf(p.refusalFor(err))
	}

	// The catalog must say that the project has work now, so that the job also runs if this process stops.
	attended := p.site.Attended(ctx, p.id) // other hosts would run the project's jobs
	p.mu.Lock()
	defer p.mu.Unlock()
	// Works says that the project has background work, and a nonzero Due that none is planned before that time.
	catalogOutdated := !attended || !p.entry.Works || p.entry.Due != 0
	if p.store == store && catalogOutdated {
		p.updateCatalog(ctx, time.Time{})
	}
	p.pool.Worker.Wake(p.id)
	return &wire.ReplyMessage{State: p.pool.Marks.Seal(p.id, state)}
}

// jobResult returns the stored reply of a job, or a refusal that says why there is none.
func jobResult(ctx context.Context, store *storage, invocation []byte) *wire.ReplyMessage {
	if len(invocation) != wire.IDSize {
		return wire.ReplyOf(wire.Refuse(wire.CodeBadArguments, "an invocation id must have %d bytes", wire.IDSize))
	}
	p := store.project
	id := wire.Invocation(invocation)
	reply, err := records.Read(ctx, store.Map, func(tx *persist.Tx) (*wire.ReplyMessage, error) {
		state, stateErr := history.Current(tx)
		dataIsElsewhere, besideErr := tx.Has([]byte(records.KeyBeside))
		reply, resultErr := records.Result(tx, id)
		if err := cmp.Or(stateErr, besideErr, resultErr); err != nil {
			return nil, err
		}
		p.pool.terms.Confirmed(p.id, state)
		if reply != nil {
			reply.State = p.pool.Marks.Seal(p.id, state)
			return reply, nil
		}
		if waits, _ := records.Waiting(tx, id); waits {
			return wire.ReplyOf(wire.Refuse(wire.CodePending, "the call has not finished; ask again later")), nil
		}
		if dataIsElsewhere {
			return wire.ReplyOf(wire.Refuse(wire.CodeElsewhere,
				"this function host does not have the project's data; ask the host that has it for the result")), nil
		}
		return wire.ReplyOf(wire.Refuse(wire.CodeNoInvocation,
			"the runtime has no result for this call: it never arrived, or finished more than %v ago", records.ResultsKept)), nil
	})
	if err != nil {
		return wire.ReplyOf(p.refusalFor(err))
	}
	return reply
}

// jobRunner does one round of a project's background work.
type jobRunner struct {
	project *Project
	current *deployed
	store   *storage
	clock   func() time.Time
}

// doDueWork does one round of a project's background work, in which it runs at most one job. The result due is the time at
// which work is next due, or zero if there is none. The result stuck says that the round has failed for a reason that may
// persist.
func doDueWork(ctx context.Context, p *Project) (due time.Time, stuck bool) {
	ctx = register.Deferred(ctx) // a job's only effects are its commit and its fetches, and both detect an outdated copy
	r := &jobRunner{project: p, clock: p.pool.clock}
	if dueNow, later := r.hasWork(ctx); !dueNow {
		return later, false
	}
	if err := p.syncWithStore(ctx); err != nil {
		return r.handleLoadFailure(err)
	}
	current, err := p.acquireCurrent(ctx)
	if err != nil {
		return r.handleLoadFailure(err)
	}
	defer current.release()
	r.current = current
	r.store = current.store

	r.store.flushLog(ctx)
	p.warnOnError("removing expired entries failed", r.store.sweepExpired(ctx, r.clock()))
	due, err = r.runNext(ctx)
	if errors.Is(err, errJobTaken) || errors.Is(err, errMoving) || errors.Is(err, errRedeployed) {
		return r.clock(), false
	}
	if err != nil {
		p.warnOnError("running a project's scheduled and asynchronous calls failed", err)
		return r.clock().Add(RetryAfter), isOutOfSpace(err)
	}
	return due, false
}

// handleLoadFailure records that the project's deployment is not available. Its results are those of doDueWork.
func (r *jobRunner) handleLoadFailure(err error) (due time.Time, stuck bool) {
	p := r.project
	code := p.refusalFor(err).Code
	p.pool.Calls.Ended(p.id, code)
	if code == wire.CodeProjectNotFound || errors.Is(err, errMoving) {
		return time.Time{}, false // a deployment or the end of the migration wakes the project again
	}
	stuck = !transientCodes[code]
	if stuck { // log only the code, because err may contain text from the script
		p.warnOnError("a project's scheduled and asynchronous calls are delayed", errors.New(string(code)))
	}
	return r.clock().Add(RetryAfter), stuck
}

func isOutOfSpace(err error) bool {
	return errors.Is(err, persist.ErrTooLarge) || errors.Is(err, catalog.ErrTableFull) || errors.Is(err, catalog.ErrDisk)
}

// hasWork reports in dueNow whether the project may have work now. If it does not, later is the time for which work is
// planned, or zero. An open project always counts as having work. For a closed project that has a catalog entry, hasWork
// reads only that entry.
func (r *jobRunner) hasWork(ctx context.Context) (dueNow bool, later time.Time) {
	p := r.project
	if store, _ := p.loadedState(); store != nil {
		return true, later
	}
	if e := p.site.Read(p.id); e != nil {
		later = e.Later(r.clock()) // zero unless the work is planned for the future
		return e.Works && later.IsZero(), later
	}
	// The project has no readable catalog entry, so build one from its store.
	err := p.withStore(ctx, func() error {
		p.updateCatalog(ctx, time.Time{})
		dueNow = p.entry.Works
		return nil
	})
	p.warnOnError("looking up a project's pending calls failed", err)
	if dueNow || waitsForApprovers(err) {
		return true, later
	}
	if err == nil || errors.Is(err, persist.ErrNotFound) {
		return false, later
	}
	// A store that belongs to another runtime has no work for this host. After any other error, assume that there is work,
	// because the disk or the database may just be unavailable.
	ofOtherRuntime := !p.site.Shared() && (errors.Is(err, persist.ErrWrongKey) || errors.Is(err, persist.ErrRetired))
	return !ofOtherRuntime, later
}

// runNext turns due schedules into jobs, and runs this host's first job if that is due. It returns the time at which work
// is next due.
func (r *jobRunner) runNext(ctx context.Context) (due time.Time, err error) {
	owns := r.project.site.Owns(r.project.id) // this process is responsible for the project's schedules
	if owns {
		due, err = r.enqueueSchedules(ctx)
		if err != nil {
			return due, err
		}
	}
	job, err := r.findNextJob(ctx, owns)
	if err != nil {
		return due, err
	}
	if job == nil {
		if owns {
			r.recordPlan(ctx, due)
		}
		return due, nil
	}
	if jobDue := time.UnixMilli(job.Due); jobDue.After(r.clock()) {
		return earlierDue(due, jobDue), nil
	}

	if err := r.claimJob(ctx, job); err != nil {
		return r.clock(), err
	}
	err = r.runJob(ctx, job)
	return r.clock(), err
}

// earlierDue returns the earlier of two due times. A zero soFar means that nothing is due so far, and yields other.
func earlierDue(soFar, other time.Time) time.Time {
	if soFar.IsZero() || other.Before(soFar) {
		return other
	}
	return soFar
}

// findNextJob returns the first job that is assigned to this process, or nil. If this process is responsible for the project
// (owns), it also considers the jobs of processes that are gone. It updates the queue's statistics on the way.
func (r *jobRunner) findNextJob(ctx context.Context, owns bool) (*records.Job, error) {
	p := r.project
	self := p.site.Self()
	return records.Read(ctx, r.store.Map, func(tx *persist.Tx) (*records.Job, error) {
		_, waiting := records.Waiting(tx, wire.Invocation{}) // only the length of the queue is needed, so any id will do
		var oldest time.Time
		job, err := records.NextJob(tx, func(j *records.Job) bool {
			if oldest.IsZero() { // this is the job at the head of the queue
				oldest = time.UnixMilli(j.Accepted)
			}
			return bytes.Equal(j.Host, self) || (owns && !p.site.Alive(j.Host))
		})
		p.pool.Calls.Waiting(p.id, waiting, oldest)
		return job, err
	})
}

// enqueueSchedules adds a job for each schedule that is due, and returns the time at which the next schedule is due.
func (r *jobRunner) enqueueSchedules(ctx context.Context) (next time.Time, err error) {
	d := r.current
	now := r.clock()
	if len(d.settings.Schedules) == 0 {
		return next, nil
	}
	err = r.store.Update(ctx, func(tx *persist.Tx) error {
		next = time.Time{}
		deploymentErr := d.checkStillDeployed(tx)
		forgetErr := records.ForgetOtherSchedules(tx, d.settings.Schedules)
		if err := cmp.Or(deploymentErr, forgetErr); err != nil {
			return err
		}
		for i := range d.settings.Schedules {
			due, err := records.Enqueue(tx, &d.settings.Schedules[i], d.CodeHash, now, r.project.site.Self(), r.project.site.Shared())
			next = earlierDue(next, due)
			if err != nil {
				return err
			}
		}
		return nil
	})
	return next, err
}

// recordPlan records in the catalog when the project's next work is due, if that is far enough away.
func (r *jobRunner) recordPlan(ctx context.Context, due time.Time) {
	p := r.project
	now := r.clock()
	if due.Sub(now) < minPlanDistance {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	alreadyRecorded := p.entry.Sequence == r.current.Sequence && p.entry.Due == due.UnixMilli()
	if p.store == nil || alreadyRecorded {
		return
	}
	p.entry.Plan = catalog.Plan{Due: due.UnixMilli(), Planned: now.UnixMilli()}
	p.entry.Sequence = r.current.Sequence

	// Do not use updateCatalog here. It can wake the project even after a failure, and the project would then plan again
	// immediately.
	if err := p.writeEntry(ctx, time.Time{}); err != nil {
		p.pool.Worker.updateCatalogLater(p.id)
		return
	}
	if p.entry.Works && p.entry.Due == 0 { // writeEntry has dropped the plan, for example because a job has arrived
		p.pool.Worker.Wake(p.id)
	}
}

// claimJob assigns a job to this process. If the attempt can use fetch, claimJob marks the job as Fetched in advance, because
// the process may stop before it can record an actual fetch.
//
// From its second takeover on, the job is also postponed in the store, although it runs now. If this process stops as
// well, the job then waits behind the others.
func (r *jobRunner) claimJob(ctx context.Context, j *records.Job) error {
	self := r.project.site.Self()
	isOurs := bytes.Equal(j.Host, self)
	mayFetch := r.current.mayFetch() && j.Schedule == "" // a scheduled run has no result that could report a fetch
	if isOurs && (j.Fetched || !mayFetch) {              // the stored job needs no change
		return nil
	}

	claimed := *j
	claimed.Host = self
	if !isOurs {
		claimed.Takeovers++
		if claimed.Takeovers > 1 {
			// The delay is RetryAfter at the second takeover, and doubles with each further one up to maxTakeovers.
			delay := RetryAfter << (min(claimed.Takeovers, maxTakeovers) - 2)
			// Add up to 100 % of jitter, taken from the first byte of the job's id, so that jobs that were interrupted
			// together restart apart.
			delay += delay * time.Duration(j.ID[0]) / 256
			claimed.Due = r.clock().Add(delay).UnixMilli()
		}
	}
	err := r.store.Update(ctx, func(tx *persist.Tx) error {
		stored, err := readUnchangedJob(tx, j)
		if err != nil {
			return err
		}
		// j.Fetched covers only earlier attempts. The stored mark also covers this attempt, unless the job has been taken
		// over so often that it will not run.
		j.Fetched = j.Fetched || stored.Fetched
		claimed.Fetched = j.Fetched || (mayFetch && claimed.Takeovers <= maxTakeovers)
		tx.Exceed(records.AnyExcess) // a claim must succeed even in a full store
		deploymentErr := r.current.checkStillDeployed(tx)
		deleteErr := tx.Delete(j.Key())
		putErr := records.Put(tx, claimed.Key(), &claimed)
		return cmp.Or(deploymentErr, deleteErr, putErr)
	})
	j.Host = self
	j.Takeovers = claimed.Takeovers
	j.Due = claimed.Due
	return err
}

// readUnchangedJob reads the stored form of j. It returns errJobTaken if the job is gone, for example because the project
// was deleted, or if it now belongs to another process than j.Host.
func readUnchangedJob(tx *persist.Tx, j *records.Job) (records.Job, error) {
	stored, found, err := records.Get[records.Job](tx, j.Key())
	if err != nil {
		return stored, err
	}
	if !found || !bytes.Equal(stored.Host, j.Host) {
		return stored, errJobTaken
	}
	return stored, nil
}

// runJob runs a job, and then either completes or postpones it. The job's requests to other servers may be repeated, but
// its changes to the store are committed only once.
func (r *jobRunner) runJob(ctx context.Context, j *records.Job) error {
	start := time.Now()
	var reply *wire.ReplyMessage
	abandoned := j.Takeovers > maxTakeovers
	if abandoned {
		reply = wire.ReplyOf(wire.Refuse(wire.CodeInternal,
			"%d function host processes stopped while running this call; it will not be retried", j.Takeovers))
		r.project.warnOnError("abandoning an asynchronous call failed", errors.New(reply.Message))
	} else {
		reply = r.executeJob(ctx, j, start)
	}
	succeeded := reply.Code == "" && !r.current.isServerError(reply) // a successful job was completed in its own transaction
	if succeeded || ctx.Err() != nil {
		return ctx.Err()
	}

	if j.Fetched {
		noteFetched(reply)
	}
	now := r.clock()
	tooOld := now.Sub(time.UnixMilli(j.Accepted)) > records.ResultsKept
	if transientCodes[reply.Code] && !abandoned && !tooOld {
		return r.postponeJob(ctx, j, now.Add(RetryAfter), reply.Fetched)
	}
	return r.completeFailedJob(ctx, j, reply, start)
}

// executeJob runs the job's function, if the deployment is what the job's caller expects.
func (r *jobRunner) executeJob(ctx context.Context, j *records.Job, start time.Time) *wire.ReplyMessage {
	if refused := r.current.checkExpectations(j.Code, j.Promise, j.Trusted); refused != nil {
		return wire.ReplyOf(refused)
	}
	p := r.project
	e := &execution{
		project:  p,
		current:  r.current,
		function: j.Function,
		args:     j.Args,
		caller:   callerOf(j),
		running:  p.pool.Calls.Begin(p.id, ""),
		onSuccess: func(tx *persist.Tx, reply *wire.ReplyMessage) error {
			return r.completeJob(tx, j, reply, time.Since(start))
		},
	}
	reply := e.run(ctx)
	e.recordMetrics(j.Code, reply.Code)
	return reply
}

// postponeJob moves a job back in the queue after a transient failure.
func (r *jobRunner) postponeJob(ctx context.Context, j *records.Job, due time.Time, fetched bool) error {
	later := *j
	later.Due = due.UnixMilli()
	later.Fetched = fetched
	later.Takeovers = 0
	return r.changeJob(ctx, j, func(tx *persist.Tx) error {
		tx.Exceed(records.AnyExcess) // postponing must succeed even in a full store
		return errors.Join(j.Delete(tx), later.Put(tx))
	})
}

// completeFailedJob replaces a failed job with its refusal. If there is no space for that, it stores a shorter refusal,
// or none at all. A job that stayed in the queue would run again, and would keep the jobs behind it waiting.
func (r *jobRunner) completeFailedJob(ctx context.Context, j *records.Job, reply *wire.ReplyMessage, start time.Time) error {
	completeWith := func(reply *wire.ReplyMessage) error {
		return r.changeJob(ctx, j, func(tx *persist.Tx) error { return r.completeJob(tx, j, reply, time.Since(start)) })
	}
	err := completeWith(reply)
	if !isOutOfSpace(err) {
		return err
	}
	err = completeWith(&wire.ReplyMessage{
		Code:      cmp.Or(reply.Code, wire.CodeStorage), // a worker's server error has no code, and may have used fetch
		Message:   "the project has no storage left for the error message and the log",
		Fetched:   reply.Fetched,
		Truncated: true,
	})
	if !isOutOfSpace(err) {
		return err
	}
	r.project.warnOnError("an asynchronous call failed, and no result was stored", err)
	return r.changeJob(ctx, j, j.Delete)
}

// changeJob commits a change, provided that the job is still in the store and still belongs to the same process.
func (r *jobRunner) changeJob(ctx context.Context, j *records.Job, change func(*persist.Tx) error) error {
	_, err := r.store.commitChange(ctx, func(tx *persist.Tx) error {
		if _, err := readUnchangedJob(tx, j); err != nil {
			return err
		}
		defer tx.Exceed(records.AnyExcess) // the commit must be able to update the history, even in a full store
		return change(tx)
	})
	return err
}

func callerOf(j *records.Job) engine.Caller {
	return engine.Caller{Name: j.Caller, Schedule: j.Schedule}
}

// completeJob removes a job from the queue. It stores the result of an asynchronous call, and writes to the owner's log
// if the job is a scheduled run or its caller has agreed.
func (r *jobRunner) completeJob(tx *persist.Tx, j *records.Job, reply *wire.ReplyMessage, took time.Duration) error {
	// Another host may have considered this one dead, and taken over the job.
	if found, err := tx.Has(j.Key()); err != nil || !found {
		return errors.Join(errJobTaken, err)
	}
	defer tx.Exceed(records.AnyExcess) // the commit must be able to update the history, even in a full store
	if err := j.Delete(tx); err != nil {
		return err
	}
	now := r.clock()
	scheduled := j.Schedule != ""
	if !scheduled {
		if err := records.PutResult(tx, j.ID, r.current.forCaller(j.Caller, reply), now); err != nil {
			return err
		}
	}
	if scheduled || j.TellOwner {
		return records.AppendLog(tx, logEntry(j.Function, j.Code, reply, now, took, callerOf(j)))
	}
	return nil
}
