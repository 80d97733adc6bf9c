package project

import (
	"context"
	"time"

	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/enclave/functions/internal/callers"
	"github.com/claviger/claviger/enclave/functions/internal/records"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/register"
)

// Request is a call that has been decrypted.
type Request struct {
	wire.CallMessage
	Function string
	Code     wire.CodeHash
	// Foreign says that the call's session belongs to another process, so the invocation has not been recorded as used.
	// That process may also run the call. Such a call is called a foreign call below.
	Foreign bool
}

// call is the state of a Request while a project handles it.
type call struct {
	*Request
	execution
	// deferred says that the call uses a store in files without first reading its register. It commits or reads the register after
	// its function has run, when other calls can share that.
	deferred bool
}

// Call runs a request and returns its reply.
func (p *Project) Call(ctx context.Context, r *Request) *wire.ReplyMessage {
	running := p.pool.Calls.Begin(p.id, r.Function)
	c := &call{Request: r, execution: execution{project: p, function: r.Function, args: r.Args, running: running}}
	c.optimistic = c.mayRunOptimistically()
	c.deferred = c.mayDeferConfirmation()
	reply := c.answer(ctx)
	if c.needsRestart { // the first attempt has had no effect
		c.optimistic = false
		c.deferred = false
		c.needsRestart = false
		reply = c.answer(ctx)
	}
	if r.Foreign {
		reply = c.adjustForeignReply(reply)
	}
	c.recordMetrics(r.Code, reply.Code)
	return reply
}

// optimisticWindow is how long after a confirmed transaction calls may run optimistically, that is, without first checking
// that this host has the newest state. The window must not be longer: after one second (skipRefreshTime in persist), a transaction
// checks for a newer state by itself, and that check is not bounded by the timeout catalog.LookupTimeout.
const optimisticWindow = 900 * time.Millisecond

// mayRunOptimistically reports whether the call can assume that this host has the newest state. With a shared database,
// checking that costs a request to the cluster. A call that is expected to write can skip the check, because its commit fails
// if the assumption was wrong. A wrong assumption never causes a refusal, because an optimistic call that would be refused is
// restarted with the check.
func (c *call) mayRunOptimistically() bool {
	_, current := c.project.loadedState()
	if !c.project.site.Shared() || current == nil {
		return false
	}
	asynchronous := c.Later
	asksForJobResult := len(c.Result) > 0
	if c.Foreign || asynchronous || asksForJobResult {
		return false
	}
	confirmed := current.store.confirmed.Load()
	recentlyConfirmed := confirmed != nil && time.Since(*confirmed) < optimisticWindow
	return recentlyConfirmed && current.patterns.lookUp(c.Function).writes
}

// mayDeferConfirmation reports whether the call can set c.deferred. If it is then refused before its function runs, it is restarted
// without that, because the refusal may rest on an outdated copy.
func (c *call) mayDeferConfirmation() bool {
	_, current := c.project.loadedState()
	return current != nil && current.mayBeOutdatedCopy() && len(c.Result) == 0
}

// answer takes a call through all its steps, and returns the reply.
func (c *call) answer(ctx context.Context) *wire.ReplyMessage {
	p := c.project

	// 1. Find the deployed code, and refuse a caller that has seen newer data than the store has.
	current, err := c.acquireDeployment(ctx)
	if err != nil {
		if ctx.Err() != nil {
			return c.refusalReply(wire.Refuse(wire.CodeDeadline, "the call was cancelled before it started"))
		}
		refused, isRefusal := err.(*wire.CallError)
		mayBeOutdated := isRefusal && refused.Code != wire.CodeOlderState // that one only says that this copy is outdated
		c.needsRestart = (c.optimistic && isRefusal) || (c.deferred && mayBeOutdated)
		return c.refusalReply(withoutLoadDiagnostics(p.refusalFor(err)))
	}
	c.current = current
	defer current.release()

	// 2. A foreign call is not protected against replay here, so it may run only if it can have no side effects.
	if c.Foreign && !current.hasNoSideEffects() {
		return wire.ReplyOf(wire.StaleSession())
	}
	if c.Foreign && current.CodeHash != c.Code { // the code that the call names may have side effects
		const noPromise = "" // only the code hash is checked, so the result is the refusal for a different hash
		return c.refusalReply(current.checkExpectations(c.Code, noPromise, nil))
	}

	// 3. Callers demand a rollback register, and can demand that it holds exactly this state.
	if c.Registered {
		if refused := c.checkRegister(ctx); refused != nil {
			return wire.ReplyOf(refused)
		}
	}

	// 4. A request for a job's result needs no further checks, because the job records the code that its caller expected.
	// The result was stored as that caller may read it, except by releases that kept a worker's diagnostics.
	if len(c.Result) > 0 {
		return current.withoutWorkerDiagnostics(jobResult(persist.Since(ctx, c.arrived), current.store, c.Result))
	}

	// 5. Check what the caller expects of the deployment, and the limits that the owner has set.
	caller, refused := c.admitCaller(current)
	if refused != nil {
		c.needsRestart = c.optimistic || c.deferred
		return wire.ReplyOf(refused)
	}
	defer caller.End()
	c.caller = engine.Caller{Name: caller.Name()}
	logForOwner := c.TellOwner && current.settings.Logs == wire.LogsOwner

	// 6. An asynchronous call is stored as a job.
	if c.Later {
		return acceptJob(register.Deferred(ctx), current, &records.Job{
			Function:  c.Function,
			Code:      c.Code,
			Accepted:  p.pool.clock().UnixMilli(),
			Promise:   c.Promise,
			Trusted:   c.Trusted,
			Caller:    caller.Name(),
			TellOwner: logForOwner,
			Host:      p.site.Self(),
			ID:        c.Invocation,
			Args:      c.Args,
		})
	}

	// 7. Run the function as one transaction. The reply waits until everything that it has read or written is confirmed.
	start := time.Now()
	reply := c.run(register.Deferred(ctx))
	if logForOwner && !c.needsRestart {
		p.log.add(logEntry(c.Function, c.Code, reply, p.pool.clock(), time.Since(start), c.caller))
	}
	return current.forCaller(c.caller.Name, reply)
}

// acquireDeployment returns the current deployment, after checking that the store has not been rolled back. The result
// must be released.
func (c *call) acquireDeployment(ctx context.Context) (*deployed, error) {
	p := c.project
	if len(c.Seen) > wire.MaxMarks {
		return nil, wire.Refuse(wire.CodeBadArguments, "a call can include at most %d saved states", wire.MaxMarks)
	}
	if refused := p.pool.RefusalIfPaused(); refused != nil {
		return nil, refused
	}
	if err := p.site.Away(); err != nil { // the database or the cluster is known to be unreachable
		return nil, err
	}

	// The transactions below share one check for a newer state, because each accepts a state that was the newest at
	// freshAsOf. An optimistic call skips even that check, by accepting any state since the store was opened.
	c.arrived = persist.Now()
	freshAsOf := c.arrived
	if store, _ := p.loadedState(); c.optimistic && store != nil {
		freshAsOf = store.opened
	}
	if c.deferred {
		ctx = register.Deferred(ctx)
	}
	readCtx := persist.Since(ctx, freshAsOf)
	if !p.site.Shared() { // no other host writes to files, so opening and loading can share the check too
		ctx = readCtx
	}
	if err := p.syncWithStore(readCtx); err != nil {
		return nil, err
	}
	current, err := p.acquireCurrent(ctx)
	if err != nil || current.settings.Data == wire.DataNone {
		return current, err
	}

	if err := current.store.checkNotRolledBack(ctx); err != nil {
		current.release()
		return nil, err
	}
	if err := current.store.checkMarks(readCtx, c.Seen); err != nil {
		current.release()
		return nil, err
	}
	return current, nil
}

// admitCaller checks the request against the deployment, and counts it against the limits of the caller's key. It returns the
// usage of that key, which is nil if anyone may call. Unless the request is refused, End must be called on the result.
func (c *call) admitCaller(d *deployed) (*callers.Use, *wire.CallError) {
	if refused := d.checkExpectations(c.Code, c.Promise, c.Trusted); refused != nil {
		return nil, refused
	}
	caller, refused := d.callers.Find(c.Key, c.Function, c.project.pool.clock())
	if refused != nil {
		return nil, refused
	}
	if limit := wire.WithDefaults(d.settings.Limits).Arguments; int64(len(c.Args)) > limit {
		return nil, wire.Refuse(wire.CodeBadArguments, "the arguments have %d bytes, and this project's limit is %d", len(c.Args), limit)
	}
	if c.Later && d.settings.Data == wire.DataNone {
		return nil, wire.Refuse(wire.CodeBadArguments,
			"the project has no storage, so it cannot keep the results of asynchronous calls: make a synchronous call")
	}
	return caller, caller.Begin()
}

// checkRegister refuses a store without a rollback register. A caller that requires "data: none" demands a register only on purpose,
// so for that caller it also confirms the store. With data, every call is confirmed anyway.
func (c *call) checkRegister(ctx context.Context) *wire.CallError {
	store := c.current.store
	if !store.hasRegister {
		return wire.Refuse(wire.CodePromise, "this host keeps the project without a rollback register, so it could roll the data back")
	}
	if c.Promise != wire.DataNone {
		return nil
	}
	switch err := store.Confirm(ctx); {
	case err == nil:
		return nil
	case store.mustReopen(err):
		_ = c.project.closeStore(store) // the next call reopens the store, and reports what is wrong
		return c.project.refusalFor(err)
	}
	return wire.Refuse(wire.CodeBusy, "the cluster could not confirm that this host has the newest data; try again")
}

// refusalReply turns a refusal into a reply. For a foreign call, the reply says that the outcome is unknown, because
// another process may still run the call.
func (c *call) refusalReply(refused *wire.CallError) *wire.ReplyMessage {
	if c.Foreign {
		refused = wire.Untaken(refused)
	}
	return wire.ReplyOf(refused)
}

// adjustForeignReply returns the reply that may be given to a foreign call. The other process may have the same code
// with other settings, for example with data, and may run the call. So if a reply depends on this host's settings, it is
// replaced by the reply "the outcome is unknown". That is not necessary if the caller requires "data: none" (c.Promise),
// because every host with data refuses such a call.
func (c *call) adjustForeignReply(reply *wire.ReplyMessage) *wire.ReplyMessage {
	if c.triedFetch.Load() {
		return c.refusalReply(wire.Refuse(wire.CodeScript, "the project's settings on this host do not allow fetch"))
	}
	fromFunction := reply.Code == "" || reply.Code == wire.CodeScript || reply.Code == wire.CodeFunctionNotFound
	dependsOnCodeOnly := fromFunction && !c.triedKV.Load()
	if dependsOnCodeOnly || c.Promise == wire.DataNone || reply.Code == wire.CodeStaleSession {
		return reply
	}
	refused := &wire.CallError{Code: reply.Code, Message: reply.Message}
	copy(refused.InForce[:], reply.InForce)
	return c.refusalReply(refused)
}
