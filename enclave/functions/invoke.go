package functions

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"time"

	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
)

// errCannotOpen: a request is not sealed to this runtime for what it came with.
var errCannotOpen = errors.New("functions: the request does not open: it was altered, sealed for another function, project, code or runtime, or to another key, such as a retired one")

// Call answers one sealed call of a function, with what came beside it in the
// clear. An error is for the host's eyes and means that nothing ran; every other
// outcome is in the sealed reply.
func (h *Host) Call(ctx context.Context, id ProjectID, function string, code CodeHash, sealed []byte) ([]byte, error) {
	if err := wire.CheckFunction(function); err != nil {
		return nil, err
	}
	body, sealer, err := h.invocation.openRequest(ctx, wire.CallInfo(h.cfg.Runtime, id, function, code), sealed)
	if err != nil {
		return nil, err
	}
	message, err := wire.ParseRequest[wire.CallMessage](body)
	if err != nil {
		refused := wire.RefuseRequest(err, CodeBadArguments, "the sealed call is malformed")
		h.metrics.called(refused.Code, 0)
		return wire.SealReply(sealer, wire.ReplyOf(refused), message)
	}
	known, err := h.known(ctx, id)
	if err != nil {
		return nil, fmt.Errorf("functions: looking for the project: %w", err)
	}
	var p *project
	if known {
		var release func()
		// As many of the permits as are left for others, at most half.
		if p, release, err = h.serving(ctx, id, max(1, min(h.cfg.MaxCalls/2, 1+cap(h.permits)-len(h.permits)))); err != nil {
			return nil, err
		}
		defer release()
	}
	var refused *CallError
	ours := false
	if len(message.Result) == 0 { // results are asked for without a session
		refused, ours = h.use(ctx, message.Session, delivery(message.Invocation, code), message.Later)
	}
	foreign := known && ours && refused != nil && refused.Code == CodeStaleSession
	if refused == nil && !known {
		refused = notFound(id)
	} else if foreign {
		refused = nil // the project decides
	}
	if refused != nil {
		h.metrics.called(refused.Code, 0)
		return wire.SealReply(sealer, wire.ReplyOf(refused), message)
	}
	start := time.Now()
	ctx, ended := h.lately.begin(ctx, id, function)
	defer ended()
	var reply *wire.ReplyMessage
	var usage engine.Usage
	if foreign {
		reply, usage = p.callForOther(ctx, function, code, message)
	} else {
		reply, usage = p.call(ctx, function, code, message, false)
	}
	h.account(id, code, reply.Code, time.Since(start), usage)
	return wire.SealReply(sealer, reply, message)
}

// delivery names a sealed call. It is taken before any refusal: whoever is told one knows that the call has not happened and never will,
// though the host can deliver it again when nothing speaks against it any more. A client that is told of other code makes the same
// invocation for that.
func delivery(invocation [wire.IDSize]byte, code CodeHash) [wire.IDSize]byte {
	sum := sha256.Sum256(append(code[:], invocation[:]...))
	return [wire.IDSize]byte(sum[:wire.IDSize])
}

// call answers one sealed call, unless its caller has seen newer data than the store has. A foreign one was made for a session of another
// host, or of a process before this one. It was not taken here and may run there, so no refusal may say that it has not happened.
func (p *project) call(ctx context.Context, function string, code CodeHash, message wire.CallMessage, foreign bool) (*wire.ReplyMessage, engine.Usage) {
	came := persist.Now()
	store, current, refused := p.admit(ctx, message.Seen)
	if refused != nil && foreign {
		refused = wire.Untaken(refused)
	}
	if refused != nil {
		return wire.ReplyOf(refused), engine.Usage{}
	}
	defer p.done(current)
	if foreign && !current.harmless() {
		return wire.ReplyOf(wire.StaleSession()), engine.Usage{}
	}
	if foreign && current.CodeHash != code { // the code that the call is for may store something
		return wire.ReplyOf(wire.Untaken(current.serves(code, &message))), engine.Usage{}
	}
	if message.Registered {
		if refused := p.confirm(ctx, store); refused != nil {
			return wire.ReplyOf(refused), engine.Usage{}
		}
	}
	return p.decide(ctx, store, current, function, code, message, came)
}

// confirm refuses a caller who demands a register, unless the register holds the state of the store.
func (p *project) confirm(ctx context.Context, store *persist.Map) *CallError {
	err := store.Confirm(ctx)
	switch {
	case err == nil:
		return nil
	case errors.Is(err, persist.ErrOptions):
		return wire.Refuse(CodePromise, "the caller wants data that cannot be put back, and this host keeps the project without a register in the cluster")
	case p.host.stopped(err):
		_ = p.closeStore(store) // the next call opens it, and says what is wrong
		return p.storeRefusal(err)
	}
	return wire.Refuse(CodeBusy, "the cluster does not say whether this host has the newest data; try again")
}

// decide decides what becomes of a call, and runs it unless its caller does not wait.
func (p *project) decide(ctx context.Context, store *persist.Map, current *deployed, function string, code CodeHash, message wire.CallMessage, came persist.Instant) (*wire.ReplyMessage, engine.Usage) {
	if len(message.Result) > 0 { // of a call that named its code itself
		if len(message.Result) != wire.IDSize {
			return wire.ReplyOf(wire.Refuse(CodeBadArguments, "an invocation has %d bytes", wire.IDSize)), engine.Usage{}
		}
		return p.result(ctx, store, Invocation(message.Result)), engine.Usage{}
	}
	if refused := current.serves(code, &message); refused != nil {
		return wire.ReplyOf(refused), engine.Usage{}
	}
	caller, refused := current.callers.find(message.Key, function, p.host.cfg.Clock())
	if refused != nil {
		return wire.ReplyOf(refused), engine.Usage{}
	}
	if most := wire.WithDefaults(current.settings.Limits).Arguments; int64(len(message.Args)) > most {
		return wire.ReplyOf(wire.Refuse(CodeBadArguments, "the arguments have %d bytes, and this project takes %d", len(message.Args), most)), engine.Usage{}
	}
	end, refused := p.beginUse(ctx, caller)
	if refused != nil {
		return wire.ReplyOf(refused), engine.Usage{}
	}
	defer end()
	tells := message.TellOwner && current.settings.Logs == LogsOwner
	if message.Later && current.settings.Data == DataNone {
		return wire.ReplyOf(wire.Refuse(CodeBadArguments, "the project stores nothing, and so no results for later: wait for the call")), engine.Usage{}
	}
	if message.Later {
		return p.accept(ctx, store, current, &job{
			Function: function, Code: code, Accepted: p.host.cfg.Clock().UnixMilli(), Promise: message.Promise, Trusted: message.Trusted,
			Caller: caller.name(), TellOwner: tells, Host: p.host.holder(), id: message.Invocation, args: message.Args,
		}), engine.Usage{}
	}
	if !p.enter(ctx) {
		return wire.ReplyOf(wire.Refuse(CodeDeadline, "the call waited too long for others of the project")), engine.Usage{}
	}
	start, by := time.Now(), engine.Caller{Name: caller.name()}
	reply, usage := p.run(ctx, store, current, task{function, message.Args, by, came}, nil)
	if tells {
		p.tell(entryOf(function, code, reply, p.host.cfg.Clock(), time.Since(start), by))
	}
	return reply, usage
}

// task is a call whose turn has come.
type task struct {
	function string
	args     []byte
	caller   engine.Caller
	came     persist.Instant // its first run needs no newer data than those of this instant; zero: the newest
}

// run runs a function as one transaction. What end adds to it, if there is an end, becomes durable with the function's own
// changes or not at all. Where others were first to change what it has read, the function runs again.
func (p *project) run(ctx context.Context, store *persist.Map, current *deployed, t task, end func(*persist.Tx, *wire.ReplyMessage) error) (reply *wire.ReplyMessage, usage engine.Usage) {
	start := time.Now()
	for runs, again := 0, true; again; again = again && p.enter(ctx) {
		last := runs >= manyRuns || runs >= someRuns && time.Since(start) >= longRuns
		reply, usage, again = p.runOnce(ctx, store, current, t, end, last)
		runs++
		t.came = persist.Instant{}
	}
	return reply, usage
}

// runOnce runs it once. Nobody overtakes the last run.
func (p *project) runOnce(ctx context.Context, store *persist.Map, current *deployed, t task, end func(*persist.Tx, *wire.ReplyMessage) error, last bool) (reply *wire.ReplyMessage, usage engine.Usage, again bool) {
	inv := &invocation{project: p, store: store, current: current, function: t.function, caller: t.caller, came: t.came, last: last}
	if last && p.host.common != nil {
		inv.claim = p.claims(ctx, store, current)
		defer func() { p.unclaim(ctx, store, inv.claim) }()
	}
	if current.way != nil {
		inv.out = sync.OnceValue(current.way.Call)
	}
	defer inv.leave()
	defer inv.end()
	result, err := current.program.Call(ctx, t.function, t.args, inv)
	reply = &wire.ReplyMessage{Value: result.Value, Logs: wire.PackLogs(result.Logs), Truncated: result.LogsTruncated}
	if err == nil && end != nil {
		err = inv.close(ctx, reply, end)
	}
	if err == nil {
		err = inv.commit(ctx)
	}
	if err != nil {
		inv.rollback()
		again = inv.overtaken() && ctx.Err() == nil
		refused := p.failure(inv, err)
		if refused.Code == CodeBusy && inv.reached.Load() { // busy would say that nothing has happened
			refused = wire.Refuse(CodeStorage, "the call has stored nothing, but it has sent requests to other servers: %s", strings.TrimSuffix(refused.Message, "; try again"))
		}
		reply = wire.ReplyOf(refused)
		reply.Logs, reply.Truncated = wire.PackLogs(result.Logs), result.LogsTruncated
	}
	reply.State = p.host.marks.seal(p.id, inv.seen(ctx))
	return reply, result.Usage, again
}

// enter waits for the call's turn and reports whether it came. A project runs in no more instances than are left for others, so that
// their calls find one however long those of this one take.
func (p *project) enter(ctx context.Context) bool {
	defer turnOf(ctx)()
	return p.host.running.Wait(ctx, p) == nil
}

// failure turns what ended a call into the caller's answer.
func (p *project) failure(inv *invocation, err error) *CallError {
	if inv.err == nil {
		return p.engineRefusal(err)
	}
	err = inv.err // what stood behind the engine's generic error
	late := errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded)
	switch {
	case late && !errors.Is(err, persist.ErrOutcome) && !errors.Is(err, persist.ErrFailed): // or the changes may be there
		return wire.Refuse(CodeDeadline, "the call ended while it waited for the project's data")
	case errors.Is(err, errMemory):
		return wire.Refuse(CodeBusy, "%v; try again", errMemory)
	case errors.Is(err, errKey):
		return wire.Refuse(CodeInternal, "the key service did not give the project's key; try again")
	case p.host.stopped(err):
		if err := p.closeStore(inv.store); err != nil {
			p.host.cfg.Logger.Warn("closing a failed store", "project", p.id.String(), "error", err)
		}
	}
	return p.storeRefusal(err)
}

// stopped reports whether a store must be opened again before it goes on.
func (h *Host) stopped(err error) bool {
	if h.common != nil { // that another host was first is nothing special
		return errors.Is(err, persist.ErrFailed) || errors.Is(err, persist.ErrClosed) || errors.Is(err, persist.ErrRolledBack)
	}
	return errors.Is(err, persist.ErrFailed) || errors.Is(err, persist.ErrConflict) || errors.Is(err, persist.ErrClosed)
}

// engineRefusal turns an error of the engine's into the caller's or owner's
// answer.
func (p *project) engineRefusal(err error) *CallError {
	script, threw := errors.AsType[*engine.ScriptError](err)
	// A limit that the script ran into counts more than the exception it became.
	for _, c := range []struct {
		is   error
		code Code
	}{
		{engine.ErrDeadline, CodeDeadline}, {engine.ErrMemory, CodeMemory}, {engine.ErrStack, CodeStack},
		{engine.ErrNoFunction, CodeFunctionNotFound}, {engine.ErrArguments, CodeBadArguments},
		{engine.ErrTooLarge, CodeTooLarge}, {engine.ErrUnsettled, CodeUnsettled},
	} {
		if errors.Is(err, c.is) {
			e := wire.Refuse(c.code, "%v", c.is)
			if limit, ok := errors.AsType[interface {
				error
				OverLimit()
			}](err); ok && errors.Is(limit, c.is) {
				e.Message = limit.Error()
			}
			if threw {
				e.Stack, e.Logs = script.Stack, script.Logs()
			}
			return e
		}
	}
	if threw {
		return &CallError{Code: CodeScript, Name: script.Name, Message: script.Message, Stack: script.Stack, Logs: script.Logs()}
	}
	if errors.Is(err, engine.ErrSnapshot) {
		return wire.Refuse(CodeSnapshot, "%v", err)
	}
	if errors.Is(err, engine.ErrNoExports) {
		return wire.Refuse(CodeBadBundle, "%v", engine.ErrNoExports)
	}
	if errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded) {
		return wire.Refuse(CodeDeadline, "%v", engine.ErrDeadline)
	}
	p.host.cfg.Logger.Warn("a call failed inside the runtime", "project", p.id.String(), "kind", fmt.Sprintf("%T", err))
	return wire.Refuse(CodeInternal, "the runtime failed; try again")
}

// account tells the machine's host what it may know: what ran, and what it cost,
// rounded up to powers of two.
func (h *Host) account(id ProjectID, code CodeHash, outcome Code, d time.Duration, u engine.Usage) {
	h.metrics.called(outcome, d)
	h.lately.ended(id, outcome)
	if !h.cfg.Logger.Enabled(context.Background(), slog.LevelInfo) {
		return
	}
	h.cfg.Logger.Info("call", "project", id.String(), "code_hash", code.String(),
		"milliseconds", bucket(d.Milliseconds()), "memory", bucket(int64(u.Memory)))
}

func bucket(n int64) int64 {
	b := int64(1)
	for b < n && b < 1<<62 {
		b *= 2
	}
	return b
}
