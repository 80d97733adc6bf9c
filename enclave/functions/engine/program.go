package engine

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"time"
	"unicode/utf8"

	"github.com/claviger/claviger/enclave/functions/internal/engineapi"
	"github.com/claviger/claviger/internal/python"
)

// Bundle is the code of one deployment: an ES module, a script that assigns the global cclexports, a WebAssembly module, or a project in Python.
type Bundle struct {
	Code []byte // UTF-8, or WebAssembly that may be in gzip
	// Limits of this program: a zero field takes the engine's, and none may exceed it. Code has no effect.
	Limits Limits
	// Lenient bundles were deployed when the engine passed over what it does not know, and owners had no reason to write them otherwise.
	// For them it still does: results, values and logs have what JSON.stringify gives, so nobody reads more than before, and locales
	// and unknown options of kv have no effect.
	Lenient bool
	// ByCodePoint bundles were deployed when localeCompare without a locale compared code points. For them, and for Lenient ones, it still
	// does: they may keep lists that were sorted so.
	ByCodePoint bool
	// WithoutEnv bundles were deployed before there was the global env, and do not find it. They may use that name for something else.
	WithoutEnv bool
	// Interpreter returns the archive of the interpreter that a bundle in Python names. Load asks only if the engine has not compiled
	// that one, and checks its hash.
	Interpreter func() ([]byte, error)
	// Owner names who deployed the bundle. Owners take turns at the compiler of modules.
	Owner string
	// Reserve, if set, learns how many bytes a module needs from now on: for its code, and beside that while it compiles. It is called
	// before each step of the compilation, and at the end. It may wait. An error ends the load.
	Reserve func(kept, compiling int64) error
}

// Program is a bundle that was evaluated once: a snapshot from which every call starts. It is safe for concurrent use.
type Program struct {
	engine    *Engine
	code      runnable
	codeSize  int   // bytes of compiled code that the program pays for
	callBytes int64 // that each call of a module holds beside its instance
	snap      *snapshot
	binding   [32]byte // of its image
	limits    Limits
	exports   []string
	logs      []LogLine
	share     *share // apart, or the scheduler's records would keep a closed program in memory
	anew      value  // the compiled bundle, if each call evaluates it; else 0
	past      past

	releaseModule func() // nil unless the bundle is a module
}

// runnable is the part of a program that depends on its language.
type runnable interface {
	instantiate(ctx context.Context, e *Engine) (*instance, error)
	// reset makes an instance equal to the snapshot. An instance for which that fails is closed.
	reset(p *Program, in *instance) error
	run(ctx context.Context, p *Program, st *state, function string, args []byte) ([]byte, error)
}

// javaScript implements runnable for a script.
type javaScript struct{}

func (javaScript) instantiate(ctx context.Context, e *Engine) (*instance, error) {
	return e.newInstance(ctx)
}

func (javaScript) reset(p *Program, in *instance) error { return in.restore(p.snap) }

func (javaScript) run(ctx context.Context, p *Program, st *state, function string, args []byte) (out []byte, err error) {
	st.runScript(ctx, func() { out, err = st.call(ctx, p.snap.env, p.anew, function, args) })
	return out, err
}

// past says what a bundle finds as it was in earlier releases. The numbers are known to prelude/start.js.
type past int32

const (
	pastLenient past = 1 << iota
	pastOrder
	pastEnv
)

func (b *Bundle) past() (p past) {
	if b.Lenient {
		p |= pastLenient
	}
	if b.Lenient || b.ByCodePoint {
		p |= pastOrder
	}
	if b.WithoutEnv {
		p |= pastEnv
	}
	return p
}

var exportName = regexp.MustCompile(`^[A-Za-z_$][A-Za-z0-9_$]{0,127}$`)

// moduleSyntax finds text that only a module can have; it chooses between two error messages, nothing else.
var moduleSyntax = regexp.MustCompile(`(?m)^\s*(export|import)\b`)

// Load evaluates a bundle with host calls off: kv, fetch and keys of the project throw, and the clock stands at the epoch, so
// the snapshot holds nothing that a later call must not share. A bundle that draws random numbers meanwhile is evaluated again for
// each call. Its errors are those of Call and ErrNoExports.
func (e *Engine) Load(ctx context.Context, b Bundle) (*Program, error) {
	if engineapi.IsModule(b.Code) { // it has a limit of its own
		return e.loadWasm(ctx, b)
	}
	if python.IsBundle(b.Code) { // so has Python
		return e.loadPython(ctx, b)
	}
	if len(b.Code) > e.limits.Code {
		return nil, tooLarge("the bundle has", len(b.Code), e.limits.Code, "bundle")
	}
	if !utf8.Valid(b.Code) {
		return nil, &ScriptError{Name: "SyntaxError", Message: "the bundle is not valid UTF-8"}
	}
	limits, err := limitsWithin(b.Limits, e.limits)
	if err != nil {
		return nil, err
	}
	at := &place{engine: e, owner: &share{}}
	if err := at.enter(ctx); err != nil {
		return nil, err
	}
	defer at.leave()
	if err := at.reserve(ctx, sizeWith(int64(e.base.pages*pageSize+small))); err != nil {
		return nil, err
	}
	turn, err := e.cpu.begin(ctx, at.owner, true)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrDeadline, err)
	}
	defer turn.end()
	in, err := e.newInstance(ctx)
	if err != nil {
		return nil, err
	}
	defer in.close(ctx)
	if err := in.restore(e.base); err != nil {
		return nil, err
	}
	st, ctx, cancel := newState(ctx, in, nil, &limits, limits.LoadDeadline)
	defer cancel()
	st.place, st.turn, st.past = at, turn, b.past()
	var p *Program
	st.runScript(ctx, func() {
		if p, err = e.evaluate(ctx, st, b); err == nil {
			return
		}
		env := e.base.env
		err = st.explain(ctx, &env, err)
		if script, ok := errors.AsType[*ScriptError](err); ok {
			logs := st.logs.all()
			script.logs = &logs
			st.locate(ctx, &env, b.Code, script)
		}
	})
	if err != nil {
		return nil, withLimit(limits, err, limits.LoadDeadline, true)
	}
	return p, nil
}

func (st *state) evalFunction(ctx context.Context, env *environment, f value) (value, error) {
	v, err := st.in.call(ctx, fnEvalFunction, uint64(env.context), f)
	if err == nil && tagOf(v) == tagException {
		err = errException
	}
	return v, err
}

// Exports returns the names that Call accepts, sorted.
func (p *Program) Exports() []string { return slices.Clone(p.exports) }

// Logs returns what the bundle logged while it was evaluated.
func (p *Program) Logs() []LogLine { return slices.Clone(p.logs) }

// Size is the number of bytes that the program's snapshot and compiled module occupy.
func (p *Program) Size() int { return p.snap.size() + p.codeSize }

// Limits returns the limits of the program's calls.
func (p *Program) Limits() Limits { return p.limits }

// Close gives up the program's idle instances. Calls still running finish, and later ones work, only slower. A compiled module becomes
// idle, and may serve a later load.
func (p *Program) Close(ctx context.Context) {
	p.engine.pool.drop(ctx, p)
	if p.releaseModule != nil {
		p.releaseModule()
	}
}

// Call runs one exported function on a fresh copy of the snapshot and returns its result as JSON (undefined becomes
// null). args is a JSON array. Host errors, limits and exceptions are typed; Result holds logs and usage in any case.
func (p *Program) Call(ctx context.Context, function string, args []byte, host Host) (Result, error) {
	if err := p.checkCall(function, args, host); err != nil {
		return Result{}, err
	}
	if p.engine.closing() {
		return Result{}, ErrClosed
	}
	p.engine.calls.RLock()
	defer p.engine.calls.RUnlock()
	at := &place{engine: p.engine, owner: p.share}
	if err := at.enter(ctx); err != nil {
		return Result{}, err
	}
	defer at.leave()
	in, err := p.take(ctx, at)
	if err != nil {
		return Result{}, err
	}
	turn, err := p.engine.cpu.begin(ctx, p.share, in == nil)
	if err != nil {
		if in != nil {
			p.engine.pool.put(ctx, p, in)
		}
		return Result{}, fmt.Errorf("%w: %w", ErrDeadline, err)
	}
	defer turn.end()
	if in == nil {
		if in, err = p.start(ctx); err != nil {
			return Result{}, err
		}
	}
	start := time.Now()
	st, runCtx, cancel := newState(ctx, in, host, &p.limits, p.limits.Deadline)
	defer cancel()
	st.place, st.turn, st.past = at, turn, p.past
	out, err := p.code.run(runCtx, p, st, function, args)
	err = withLimit(p.limits, err, p.limits.Deadline, false)
	st.out.end()
	st.codecs.end()
	res := Result{Value: out, Logs: st.logs.all(), LogsTruncated: st.logs.truncated, Usage: st.usage(start)}
	// What a script throws leaves the instance as sound as what it returns. One that was halted or trapped is not used again.
	if err != nil && (st.stop != nil || !isScriptError(err)) {
		in.close(ctx)
		return res, err
	}
	at.free()                                     // an idle instance needs less
	p.keep(ctx, in, in.guest == nil && in.deep()) // a module keeps no native stack
	return res, err
}

func (p *Program) checkCall(function string, args []byte, host Host) error {
	if host == nil {
		return fmt.Errorf("%w: no host", ErrConfig)
	}
	if _, ok := slices.BinarySearch(p.exports, function); !ok {
		return ErrNoFunction
	}
	if len(args) > p.limits.Request {
		return tooLarge("the arguments have", len(args), p.limits.Request, "arguments")
	}
	if len(args) < 2 || args[0] != '[' || !json.Valid(args) || !utf8.Valid(args) {
		return ErrArguments
	}
	return nil
}

// call enters the prelude's dispatch and waits for its promise.
func (st *state) call(ctx context.Context, env environment, anew value, function string, args []byte) ([]byte, error) {
	if anew != 0 {
		if err := st.evaluateAgain(ctx, &env, anew); err != nil {
			return nil, st.explain(ctx, &env, err)
		}
	}
	v, err := st.invoke(ctx, &env, function, args)
	if err != nil {
		if err = st.explain(ctx, &env, err); isScriptError(err) {
			_ = st.report(ctx, &env) // what failed first counts
		}
		return nil, err
	}
	out, err := st.in.text(ctx, &env, v, st.limits.Response)
	if err == nil {
		err = st.finish(ctx, &env)
	}
	if err == nil {
		err = st.report(ctx, &env)
	}
	if err != nil {
		return nil, st.explain(ctx, &env, err)
	}
	return out, nil
}

func (st *state) invoke(ctx context.Context, env *environment, function string, args []byte) (value, error) {
	name, err := st.in.newString(ctx, env, []byte(function))
	if err != nil {
		return 0, err
	}
	text, err := st.in.newString(ctx, env, args)
	if err != nil {
		return 0, err
	}
	v, err := st.in.callValue(ctx, env, env.dispatch, name, text)
	if err != nil {
		return 0, err
	}
	v, there, err := st.there(ctx, env, v)
	if err != nil {
		return 0, err
	}
	f, of := env.later, []value(nil)
	if there {
		json, err := st.in.callValue(ctx, env, env.result, v)
		if err != nil {
			return 0, err
		}
		if idle, err := st.idle(ctx, env); err != nil || (idle && isText(json)) {
			return json, err
		}
		f, of = env.hold, []value{json}
	}
	promise, err := st.in.callValue(ctx, env, f, of...)
	if err != nil {
		return 0, err
	}
	return st.settle(ctx, env, promise)
}

// there returns what a function's result is, if to await it would change nothing: it is no promise, or one that is fulfilled, and no
// other work is waiting, which would come first.
func (st *state) there(ctx context.Context, env *environment, v value) (value, bool, error) {
	if tagOf(v) == tagSymbol {
		return 0, false, nil
	}
	if idle, err := st.idle(ctx, env); err != nil || !idle {
		return 0, false, err
	}
	if tagOf(v) != tagObject {
		return v, true, nil
	}
	status, err := st.in.call(ctx, fnPromiseState, uint64(env.context), v)
	if err != nil {
		return 0, false, err
	}
	switch int32(status) {
	case promiseFulfilled:
		v, err = st.in.call(ctx, fnPromiseResult, uint64(env.context), v)
		return v, err == nil, err
	case promisePending, promiseRejected:
		return 0, false, nil
	}
	return v, true, nil
}

// idle reports whether no work is waiting.
func (st *state) idle(ctx context.Context, env *environment) (bool, error) {
	n, err := st.in.call(ctx, fnIsJobPending, uint64(env.runtime))
	return uint32(n) == 0, err
}

// take finds memory for a call, in the budget or else among the large calls, and an idle instance if there is one.
func (p *Program) take(ctx context.Context, at *place) (*instance, error) {
	pool, bytes := &p.engine.pool, sizeWith(int64(p.snap.pages*pageSize+small))+p.callBytes
	in := pool.take(p)
	if in != nil && in.grown {
		bytes += deepStacks
	}
	if at.fits(ctx, bytes) {
		return in, nil
	}
	if in != nil {
		pool.put(ctx, p, in)
	}
	if err := at.enlarge(ctx); err != nil {
		return nil, p.engine.tooLate(err)
	}
	return pool.take(p), nil
}

// start makes an instance that is equal to the snapshot, as idle ones already are.
func (p *Program) start(ctx context.Context) (*instance, error) {
	in, err := p.code.instantiate(ctx, p.engine)
	if err != nil {
		return nil, err
	}
	if err := p.code.reset(p, in); err != nil {
		in.close(ctx)
		return nil, err
	}
	return in, nil
}

// keep recycles an instance after a clean call, or ends it. Either way nothing of the call is left in memory. A call may
// have been deep on the native stacks.
func (p *Program) keep(ctx context.Context, in *instance, deep bool) {
	if in.mem.Size() <= p.snap.pages*pageSize+small && !p.engine.closing() && p.code.reset(p, in) == nil {
		in.grown = in.grown || deep
		if in.grown && !p.engine.pool.budget.room(in.size()) {
			in.shedStacks()
		}
		p.engine.pool.put(ctx, p, in)
		return
	}
	in.close(ctx)
}
