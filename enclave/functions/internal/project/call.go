package project

import (
	"context"
	"errors"
	"time"

	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/enclave/functions/internal/callers"
	"github.com/claviger/claviger/enclave/functions/internal/records"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
)

// Request is a call that has been opened.
type Request struct {
	wire.CallMessage
	Function string
	Code     wire.CodeHash
	// Foreign says that the session is one of another process, and that the invocation was not taken. The call may run at that process.
	Foreign bool
}

// call is a Request on its way through a project.
type call struct {
	*Request
	execution
}

// Call answers a request.
func (p *Project) Call(ctx context.Context, r *Request) *wire.ReplyMessage {
	c := &call{r, execution{project: p, function: r.Function, args: r.Args, running: p.pool.Calls.Begin(p.id, r.Function)}}
	c.guessed = c.mayGuess()
	reply := c.answer(ctx)
	if c.outdated { // nothing has happened
		c.guessed, c.outdated = false, false
		reply = c.answer(ctx)
	}
	if r.Foreign {
		reply = c.forOtherProcess(reply)
	}
	c.account(r.Code, reply.Code)
	return reply
}

// guessTime is how long after a confirmation calls may guess. Soon afterwards a transaction would look by itself, but without catalog.LookTime.
const guessTime = 900 * time.Millisecond

// mayGuess reports whether the call can assume that this host has the newest state. With a Table, a look costs a question to the cluster. A call
// that is expected to write needs none, because its commit proves the guess. A guess never leads to a refusal.
func (c *call) mayGuess() bool {
	_, known := c.project.loaded()
	if !c.project.site.Shared() || known == nil || c.Foreign || c.Later || len(c.Result) > 0 {
		return false
	}
	confirmed := known.store.confirmed.Load()
	return confirmed != nil && time.Since(*confirmed) < guessTime && known.habits.of(c.Function).writes
}

// answer is the way of a call through its project.
func (c *call) answer(ctx context.Context) *wire.ReplyMessage {
	p := c.project

	// 1. Find the code in force, and refuse a caller that has seen newer data than the store has.
	current, err := c.admit(ctx)
	if _, decided := err.(*wire.CallError); err != nil && ctx.Err() != nil {
		return c.untaken(wire.Refuse(wire.CodeDeadline, "the call was cancelled before it started"))
	} else if err != nil {
		c.outdated = c.guessed && decided
		return c.untaken(p.refusal(err))
	}
	c.current = current
	defer current.release()

	// 2. A call that was not taken here runs only if it can leave no trace.
	if c.Foreign && !current.harmless() {
		return wire.ReplyOf(wire.StaleSession())
	}
	if c.Foreign && current.CodeHash != c.Code { // the code that it names may store something
		return c.untaken(current.serves(c.Code, "", nil))
	}

	// 3. A caller can demand that the register holds this very state.
	if c.Registered {
		if refused := c.confirmRegister(ctx); refused != nil {
			return wire.ReplyOf(refused)
		}
	}

	// 4. A question about a job needs no more checks. The job has named its code itself.
	if len(c.Result) > 0 {
		return jobResult(ctx, current.store, c.Result)
	}

	// 5. The caller's demands, and the owner's limits.
	caller, refused := c.check(current)
	if refused == nil {
		refused = caller.Begin()
	}
	if refused != nil {
		c.outdated = c.guessed
		return wire.ReplyOf(refused)
	}
	defer caller.End()
	c.caller = engine.Caller{Name: caller.Name()}
	tellsOwner := c.TellOwner && current.settings.Logs == wire.LogsOwner

	// 6. A call that nobody waits for becomes a job.
	if c.Later {
		return acceptJob(ctx, current, &records.Job{
			Function: c.Function, Code: c.Code, Accepted: p.pool.clock().UnixMilli(), Promise: c.Promise, Trusted: c.Trusted,
			Caller: caller.Name(), TellOwner: tellsOwner, Host: p.site.Self(), ID: c.Invocation, Args: c.Args,
		})
	}

	// 7. The function runs as one transaction. The reply waits until all that the function has read or written is confirmed.
	start := time.Now()
	reply := c.run(ctx)
	if tellsOwner && !c.outdated {
		p.log.add(logEntry(c.Function, c.Code, reply, p.pool.clock(), time.Since(start), c.caller))
	}
	return reply
}

// admit returns the code in force, which the caller releases.
func (c *call) admit(ctx context.Context) (*deployed, error) {
	p := c.project
	if len(c.Seen) > wire.MaxMarks {
		return nil, wire.Refuse(wire.CodeBadArguments, "a call can include at most %d saved states", wire.MaxMarks)
	}
	if err := p.site.Away(); err != nil {
		return nil, err
	}
	// The transactions here share one look at the newest state. A guess needs none.
	c.came = persist.Now()
	since := c.came
	if store, _ := p.loaded(); c.guessed && store != nil {
		since = store.opened
	}
	looking := persist.Since(ctx, since)
	if err := p.follow(looking); err != nil {
		return nil, err
	}
	current, err := p.inForce(ctx)
	if err != nil || current.settings.Data == wire.DataNone {
		return current, err
	}
	if err = current.store.vouch(ctx); err == nil {
		err = current.store.checkMarks(looking, c.Seen)
	}
	if err != nil {
		current.release()
		return nil, err
	}
	return current, nil
}

// check returns the caller, or nil where everybody may call.
func (c *call) check(d *deployed) (*callers.Use, *wire.CallError) {
	if refused := d.serves(c.Code, c.Promise, c.Trusted); refused != nil {
		return nil, refused
	}
	caller, refused := d.callers.Find(c.Key, c.Function, c.project.pool.clock())
	if most := wire.WithDefaults(d.settings.Limits).Arguments; refused == nil && int64(len(c.Args)) > most {
		refused = wire.Refuse(wire.CodeBadArguments, "the arguments have %d bytes, and this project's limit is %d", len(c.Args), most)
	}
	if refused == nil && c.Later && d.settings.Data == wire.DataNone {
		refused = wire.Refuse(wire.CodeBadArguments, "the project has no storage, so it cannot keep the results of asynchronous calls: make a synchronous call")
	}
	return caller, refused
}

func (c *call) confirmRegister(ctx context.Context) *wire.CallError {
	store := c.current.store
	switch err := store.Confirm(ctx); {
	case err == nil:
		return nil
	case errors.Is(err, persist.ErrOptions):
		return wire.Refuse(wire.CodePromise, "the caller requires rollback protection, but this host keeps the project without a rollback register")
	case store.stopped(err):
		_ = c.project.closeStore(store) // the next call opens it, and says what is wrong
		return c.project.refusal(err)
	}
	return wire.Refuse(wire.CodeBusy, "the cluster could not confirm that this host has the newest data; try again")
}

// untaken leaves the outcome of a foreign call open.
func (c *call) untaken(refused *wire.CallError) *wire.ReplyMessage {
	if c.Foreign {
		refused = wire.Untaken(refused)
	}
	return wire.ReplyOf(refused)
}

// forOtherProcess corrects the reply to a foreign call. The other process may have the same code with other settings, such as data, and may run the
// call. So a reply that comes from the settings here leaves the outcome open. A caller that relies on wire.DataNone is refused by every host with data.
func (c *call) forOtherProcess(reply *wire.ReplyMessage) *wire.ReplyMessage {
	ofCode := !c.triedKV.Load() && (reply.Code == "" || reply.Code == wire.CodeScript || reply.Code == wire.CodeFunctionNotFound)
	switch {
	case c.triedFetch.Load():
		return c.untaken(wire.Refuse(wire.CodeScript, "the project's settings on this host do not allow fetch"))
	case ofCode, c.Promise == wire.DataNone, reply.Code == wire.CodeStaleSession:
		return reply
	}
	refused := &wire.CallError{Code: reply.Code, Message: reply.Message}
	copy(refused.InForce[:], reply.InForce)
	return c.untaken(refused)
}
