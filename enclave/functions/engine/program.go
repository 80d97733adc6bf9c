package engine

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"
	"unicode/utf8"

	"github.com/claviger/claviger/enclave/functions/internal/engineapi"
	"github.com/claviger/claviger/internal/lazyregexp"
	"github.com/claviger/claviger/internal/python"
)

// Bundle is the code of one deployment: an ES module, a script that assigns the global cclexports, a WebAssembly module,
// or a Python project.
type Bundle struct {
	Code []byte // UTF-8 source, or WebAssembly that may be compressed with gzip
	// Limits are the limits of this program. A zero field selects the engine's limit, and no field may exceed that.
	// Limits.Code has no effect here.
	Limits Limits
	// Lenient marks a bundle that was deployed when the engine still ignored unsupported features, so that its owner had no
	// reason to avoid them. Such a bundle keeps the old behaviour. Results, stored values and logs contain what
	// JSON.stringify produces, so they reveal no more than before. Locales and unknown kv options have no effect.
	Lenient bool
	// ByCodePoint marks a bundle that was deployed when localeCompare without a locale compared code points. Such bundles,
	// and Lenient ones, keep that order, because they may have stored lists that are sorted by it.
	ByCodePoint bool
	// WithoutEnv marks a bundle that was deployed before the global env existed. The global is hidden from it, because it
	// may use that name for something else.
	WithoutEnv bool
	// Interpreter returns the archive of the interpreter that a Python bundle requires. Load calls it only if the engine
	// has not compiled that interpreter yet, and verifies the archive's hash.
	Interpreter func() ([]byte, error)
	// Owner identifies who deployed the bundle. Owners take turns at compiling modules.
	Owner string
	// Reserve, if set, is told how many bytes a module needs from now on: kept bytes for its code, and compiling
	// bytes in addition while it is being compiled. Reserve is called before each step of the compilation, and once at
	// the end. It may block. If it returns an error, the load fails.
	Reserve func(kept, compiling int64) error
}

// Program is an evaluated bundle. It holds the snapshot from which every call starts, and is safe for concurrent use.
type Program struct {
	engine         *Engine
	code           runnable
	codeSize       int   // bytes of compiled code that are charged to the program
	callBytes      int64 // bytes that each call of a module needs in addition to its instance
	snap           *snapshot
	binding        [32]byte // see Engine.imageBinding
	limits         Limits
	exports        []string
	logs           []LogLine
	demand         *cpuDemand // a pointer, so that the scheduler's records do not keep a closed program in memory
	compiledBundle value      // set if each call must evaluate the bundle again, otherwise 0; see Engine.evaluateBundle
	legacy         legacyFlags

	releaseModule func() // nil unless the bundle is a module
}

// runnable is the part of a program that depends on its language.
type runnable interface {
	instantiate(ctx context.Context, e *Engine) (*instance, error)
	// reset restores an instance to the program's snapshot. If it fails, the caller must close the instance.
	reset(p *Program, in *instance) error
	run(ctx context.Context, p *Program, st *callState, function string, args []byte) ([]byte, error)
}

// javaScript implements runnable for a script.
type javaScript struct{}

func (javaScript) instantiate(ctx context.Context, e *Engine) (*instance, error) {
	return e.newInstance(ctx)
}

func (javaScript) reset(p *Program, in *instance) error { return in.restore(p.snap) }

func (javaScript) run(ctx context.Context, p *Program, st *callState, function string, args []byte) (out []byte, err error) {
	st.runScript(ctx, func() { out, err = st.callFunction(ctx, p.snap.env, p.compiledBundle, function, args) })
	return out, err
}

// legacyFlags selects behaviour of earlier releases for a bundle; see the fields of Bundle. The values must match those in
// prelude/start.js.
type legacyFlags int32

const (
	legacyLenient legacyFlags = 1 << iota
	legacyOrder
	legacyNoEnv
)

func (b *Bundle) legacyFlags() (flags legacyFlags) {
	if b.Lenient {
		flags |= legacyLenient
	}
	if b.Lenient || b.ByCodePoint {
		flags |= legacyOrder
	}
	if b.WithoutEnv {
		flags |= legacyNoEnv
	}
	return flags
}

var exportName = lazyregexp.New(`^[A-Za-z_$][A-Za-z0-9_$]{0,127}$`)

// moduleSyntax matches statements that only an ES module can contain. It is used only to choose between two error
// messages.
var moduleSyntax = lazyregexp.New(`(?m)^\s*(export|import)\b`)

// Load evaluates a bundle and returns its program. Host calls are disabled during the evaluation: kv, fetch and the
// project's keys throw exceptions, and the clock reports the epoch. So the snapshot contains nothing that later calls
// must not share. A bundle that draws random numbers during the evaluation is evaluated again for each call. Load
// returns the same errors as Call, and also ErrNoExports.
func (e *Engine) Load(ctx context.Context, b Bundle) (*Program, error) {
	// Modules and Python bundles have their own size limits.
	if engineapi.IsModule(b.Code) {
		return e.loadWasm(ctx, b)
	}
	if python.IsBundle(b.Code) {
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
	return e.loadScript(ctx, b, limits)
}

// loadScript evaluates a JavaScript bundle in a new instance. It waits for a permit, memory and a processor as a call
// does.
func (e *Engine) loadScript(ctx context.Context, b Bundle, limits Limits) (*Program, error) {
	adm := &admission{engine: e, owner: &cpuDemand{}}
	if err := adm.acquireSlots(ctx); err != nil {
		return nil, err
	}
	defer adm.releaseAll()
	neededBytes := instanceBytes(int64(e.base.pages*pageSize + smallCallBytes)) // the base snapshot, and room to grow
	if err := adm.reserveMemory(ctx, neededBytes); err != nil {
		return nil, err
	}
	const needsNewInstance = true
	task, err := e.sched.startTask(ctx, adm.owner, needsNewInstance)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrDeadline, err)
	}
	defer task.end()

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
	st.admission = adm
	st.task = task
	st.legacy = b.legacyFlags()

	var p *Program
	st.runScript(ctx, func() {
		p, err = e.evaluateBundle(ctx, st, b)
		if err == nil {
			return
		}
		env := e.base.env
		err = st.explainFailure(ctx, &env, err)
		if script, ok := errors.AsType[*ScriptError](err); ok {
			logs := st.logs.allLines()
			script.logs = &logs
			st.locateSyntaxError(ctx, &env, b.Code, script)
		}
	})
	if err != nil {
		const loading = true
		return nil, withLimit(limits, err, limits.LoadDeadline, loading)
	}
	return p, nil
}

// evalFunction runs the compiled script or ES module f. If it throws, the error is errException.
func (st *callState) evalFunction(ctx context.Context, env *environment, f value) (value, error) {
	v, err := st.in.call(ctx, fnEvalFunction, uint64(env.context), f)
	if err != nil {
		return v, err
	}
	if tagOf(v) == tagException {
		return v, errException
	}
	return v, nil
}

// Exports returns the names that Call accepts, sorted.
func (p *Program) Exports() []string { return slices.Clone(p.exports) }

// Size returns the number of bytes that the program's snapshot and compiled module occupy.
func (p *Program) Size() int { return p.snap.size() + p.codeSize }

// Close frees the program's idle instances. Running calls finish normally, and later calls still work, but are slower. The
// program's compiled module, if any, becomes idle, and a later load may reuse it.
func (p *Program) Close(ctx context.Context) {
	p.engine.pool.closeInstances(ctx, p)
	if p.releaseModule != nil {
		p.releaseModule()
	}
}

// Call runs one exported function on a fresh copy of the snapshot. The argument args is a JSON array. The result is JSON,
// with null for undefined. Host errors, exceeded limits and exceptions can be matched with errors.Is and errors.As. The
// Result contains the log and the usage even if the function fails.
func (p *Program) Call(ctx context.Context, function string, args []byte, host Host) (Result, error) {
	if err := p.checkCall(function, args, host); err != nil {
		return Result{}, err
	}
	if p.engine.isClosing() {
		return Result{}, ErrClosed
	}
	p.engine.calls.RLock()
	defer p.engine.calls.RUnlock()

	// Obtain a permit, memory, a processor and an instance, in that order.
	adm := &admission{engine: p.engine, owner: p.demand}
	if err := adm.acquireSlots(ctx); err != nil {
		return Result{}, err
	}
	defer adm.releaseAll()
	in, err := p.reserveInstance(ctx, adm)
	if err != nil {
		return Result{}, err
	}
	needsNewInstance := in == nil
	task, err := p.engine.sched.startTask(ctx, p.demand, needsNewInstance)
	if err != nil {
		if in != nil {
			p.engine.pool.put(ctx, p, in)
		}
		return Result{}, fmt.Errorf("%w: %w", ErrDeadline, err)
	}
	defer task.end()
	if in == nil {
		in, err = p.startInstance(ctx)
		if err != nil {
			return Result{}, err
		}
	}

	start := time.Now()
	st, runCtx, cancel := newState(ctx, in, host, &p.limits, p.limits.Deadline)
	defer cancel()
	st.admission = adm
	st.task = task
	st.legacy = p.legacy
	out, err := p.code.run(runCtx, p, st, function, args)
	const notLoading = false
	err = withLimit(p.limits, err, p.limits.Deadline, notLoading)
	st.requests.closeAll()
	st.codecs.stopAll()
	res := Result{Value: out, Logs: st.logs.allLines(), LogsTruncated: st.logs.truncated, Usage: st.usage(start)}

	// An exception leaves the instance as usable as a normal return does. An instance that was halted or trapped is
	// never reused.
	if err != nil && (st.haltErr != nil || !isScriptError(err)) {
		in.close(ctx)
		return res, err
	}
	adm.releaseMemory() // the pool makes its own, smaller reservation for an idle instance
	isScript := in.guest == nil
	grewStacks := isScript && in.isDeep() // a module's instance retains no native stack
	p.recycleInstance(ctx, in, grewStacks)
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

// callFunction calls an exported JavaScript function, awaits its result, and returns that as JSON. It then runs the
// jobs that the function left behind, and logs unhandled rejections.
func (st *callState) callFunction(ctx context.Context, env environment, compiledBundle value, function string, args []byte) ([]byte, error) {
	if compiledBundle != 0 {
		if err := st.evaluateAgain(ctx, &env, compiledBundle); err != nil {
			return nil, st.explainFailure(ctx, &env, err)
		}
	}
	v, err := st.invokeExport(ctx, &env, function, args)
	if err != nil {
		err = st.explainFailure(ctx, &env, err)
		if isScriptError(err) {
			_ = st.logRejections(ctx, &env) // the first error takes precedence
		}
		return nil, err
	}
	out, err := st.in.copyString(ctx, &env, v, st.limits.Response)
	if err != nil {
		return nil, st.explainFailure(ctx, &env, err)
	}
	if err := st.runLeftoverJobs(ctx, &env); err != nil {
		return nil, st.explainFailure(ctx, &env, err)
	}
	if err := st.logRejections(ctx, &env); err != nil {
		return nil, st.explainFailure(ctx, &env, err)
	}
	return out, nil
}

// invokeExport calls a function through the prelude (the engine's own JavaScript code), and returns the string value that
// holds its result as JSON. Awaiting a promise costs as much as a small call, so invokeExport avoids that if the result is
// available immediately.
func (st *callState) invokeExport(ctx context.Context, env *environment, function string, args []byte) (value, error) {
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
	v, available, err := st.immediateResult(ctx, env, v)
	if err != nil {
		return 0, err
	}
	if !available {
		return st.callAndAwait(ctx, env, env.later) // env.later awaits the result and encodes it
	}

	// Encoding the result may itself yield a promise, or run script code that queues jobs.
	encoded, err := st.in.callValue(ctx, env, env.result, v)
	if err != nil {
		return 0, err
	}
	idle, err := st.noJobPending(ctx, env)
	if err != nil || (idle && isText(encoded)) {
		return encoded, err
	}
	return st.callAndAwait(ctx, env, env.hold, encoded) // env.hold wraps the encoded result in a promise
}

// callAndAwait calls the async function f, and returns the result of its promise.
func (st *callState) callAndAwait(ctx context.Context, env *environment, f value, args ...value) (value, error) {
	promise, err := st.in.callValue(ctx, env, f, args...)
	if err != nil {
		return 0, err
	}
	return st.awaitPromise(ctx, env, promise)
}

// immediateResult takes a function's return value v. If awaiting v would change nothing, it returns the function's
// result and true. That requires that v is a plain value or a fulfilled promise, and that no job is pending, because
// such a job would have to run first.
func (st *callState) immediateResult(ctx context.Context, env *environment, v value) (value, bool, error) {
	if tagOf(v) == tagSymbol { // the prelude's dispatch returns a symbol if the result must be awaited
		return 0, false, nil
	}
	if idle, err := st.noJobPending(ctx, env); err != nil || !idle {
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
	return v, true, nil // an object that is not a promise
}

// noJobPending reports whether QuickJS's job queue is empty.
func (st *callState) noJobPending(ctx context.Context, env *environment) (bool, error) {
	n, err := st.in.call(ctx, fnIsJobPending, uint64(env.runtime))
	return uint32(n) == 0, err
}

// reserveInstance obtains memory for a call, either from the budget or by waiting for a large slot. It returns an idle
// instance of the program, or nil if there is none.
func (p *Program) reserveInstance(ctx context.Context, adm *admission) (*instance, error) {
	pool := &p.engine.pool
	bytes := instanceBytes(int64(p.snap.pages*pageSize+smallCallBytes)) + p.callBytes
	in := pool.takeInstance(p)
	if in != nil && in.hasDeepStacks {
		bytes += deepStackBytes
	}
	if adm.tryReserve(ctx, bytes) {
		return in, nil
	}

	if in != nil { // do not hold an instance while waiting
		pool.put(ctx, p, in)
	}
	if err := adm.acquireLargeSlot(ctx); err != nil {
		return nil, p.engine.memoryWaitError(err)
	}
	return pool.takeInstance(p), nil
}

// startInstance creates a new instance and restores the program's snapshot in it.
func (p *Program) startInstance(ctx context.Context) (*instance, error) {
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

// recycleInstance resets an instance after a call and puts it into the pool, or closes it if it cannot be reused. Either
// way, nothing of the call remains in memory. The argument grewStacks says whether the call may have grown the native
// stacks.
func (p *Program) recycleInstance(ctx context.Context, in *instance, grewStacks bool) {
	stayedSmall := in.mem.Size() <= p.snap.pages*pageSize+smallCallBytes
	if !stayedSmall || p.engine.isClosing() {
		in.close(ctx)
		return
	}
	if err := p.code.reset(p, in); err != nil {
		in.close(ctx)
		return
	}
	if grewStacks {
		in.hasDeepStacks = true
	}
	if in.hasDeepStacks && !p.engine.pool.budget.hasFree(in.size()) { // the budget has no room for the instance with its grown stacks
		in.dropNativeStacks()
	}
	p.engine.pool.put(ctx, p, in)
}
