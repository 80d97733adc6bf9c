package engine

import (
	"context"
	"fmt"
	"math"
	"runtime"
	"sync"
	"time"

	"github.com/claviger/claviger/enclave/functions/engine/internal/aot"
	"github.com/claviger/claviger/enclave/functions/engine/internal/jsmodule"
	"github.com/claviger/claviger/enclave/functions/internal/meter"
	"github.com/claviger/claviger/enclave/internal/fairqueue"
	"github.com/tetratelabs/wazero"
	"github.com/tetratelabs/wazero/api"
)

// Mode selects how WebAssembly runs. It is not chosen automatically, because under EGo the compiler crashes the process
// unless the enclave was signed with an executable heap. A build with the tag aot uses neither the compiler nor the
// interpreter for JavaScript: see [Engine.Translated].
type Mode int

// The modes. The zero Mode is refused.
const (
	Compiler    Mode = 1 // generates machine code at start-up; for TDs and the simulator
	Interpreter Mode = 2 // needs no executable memory, but is roughly 30 times slower and limits recursion to a few hundred frames
)

// Config configures an Engine.
type Config struct {
	Mode   Mode
	Limits Limits // the maximum and the default limits of a program
	// Concurrency is the number of calls that may run at once, each in its own instance. Further calls wait. The
	// default is 16 per processor.
	Concurrency int
	// Large is the number of slots for large calls. A call is large if it needs more than 2 MiB beyond its program's
	// snapshot, or recurses deeply. A call that becomes large waits for a free slot. One program gets at most half of
	// the slots, and one slot is reserved for calls whose kv transaction may be blocking others. The minimum is 2. The
	// default is Concurrency if that is set, and otherwise two per processor.
	Large int
	// Idle is the number of clean instances that are kept for later calls, across all programs. The least recently
	// used one is evicted first. The compiled module of a closed program counts as one instance. The default is
	// Concurrency.
	Idle int
	// Total memory use is bounded by the budget, plus the large calls, plus the programs, which the caller of Load must
	// account for. A large call uses up to Limits.Memory. Its native stack and a module's Extism blocks add half of
	// Limits.Memory or 32 MiB, whichever is more.
	Budget *Budget
	// Code is a directory in which the Compiler caches its machine code, so that the next Engine starts in a tenth of
	// the time. Anyone who can write to it controls what runs. Use it only for tools and the simulator (see KeptCode),
	// and never in an enclave, whose disk the adversary controls. By default there is no cache.
	Code string

	untranslated bool // use the Mode even in a build with the tag aot, so that tests can compare the two
}

func (c Config) withDefaults() (Config, error) {
	var err error
	if c.Limits.LoadDeadline == 0 && c.Mode == Interpreter {
		c.Limits.LoadDeadline = 30 * time.Second
	}
	c.Limits, err = defaultedLimits(c.Limits)
	if err != nil {
		return c, err
	}

	cores := runtime.GOMAXPROCS(0)
	// budgetedInstances is the number of instances that the default budget covers. If it stays 0, the budget covers
	// c.Idle instances.
	budgetedInstances := 0
	if c.Concurrency == 0 && c.Idle == 0 {
		budgetedInstances = 2 * cores
	}
	if c.Large == 0 {
		c.Large = max(2, orValue(c.Concurrency, 2*cores))
	}
	if c.Concurrency == 0 {
		c.Concurrency = min(16*cores, maxInstances)
	}
	if c.Idle == 0 {
		c.Idle = c.Concurrency
	}

	if c.Large < 2 || c.Large > maxInstances {
		return c, fmt.Errorf("%w: Large is %d, want 2 to %d", ErrConfig, c.Large, maxInstances)
	}
	if c.Concurrency < 1 || c.Concurrency > maxInstances {
		return c, fmt.Errorf("%w: Concurrency is %d, want 1 to %d", ErrConfig, c.Concurrency, maxInstances)
	}
	if c.Idle < 1 || c.Idle > maxInstances {
		return c, fmt.Errorf("%w: Idle is %d, want 1 to %d", ErrConfig, c.Idle, maxInstances)
	}
	if c.Budget == nil {
		const bytesPerInstance = 8 << 20
		c.Budget = NewBudget(int64(orValue(budgetedInstances, c.Idle)) * bytesPerInstance)
	}
	return c, nil
}

// Engine compiles the JavaScript engine once and serves any number of programs from it. It is safe for concurrent use.
//
// Two terms recur below. The prelude is the JavaScript code that implements the APIs for functions. The translation is the
// JavaScript engine as Go code, which a build with the tag aot runs instead of the WebAssembly module.
type Engine struct {
	runtime      wazero.Runtime
	mode         Mode
	compiled     wazero.CompiledModule // with a translation, this module only provides the memory
	translation  *aot.Engine           // nil if wazero runs the JavaScript engine
	limits       Limits
	maxDepth     int
	callSlot     uint32            // C function pointer to the host primitive, by which the prelude calls Go
	rejectSlot   uint32            // C function pointer to trackRejection
	sizeSlot     uint32            // C function pointer to the function that returns the size of a heap block
	base         *snapshot         // a context in which the prelude has run; every bundle starts from it
	identity     [32]byte          // hash of the module, the mode and the base snapshot; stored images are bound to it
	permits      chan struct{}     // semaphore that enforces Config.Concurrency
	largeSlots   *fairqueue.Shares // slots for large calls, shared fairly among programs
	sched        *scheduler
	mappings     mappingCache
	pool         pool
	pythons      interpreters
	modules      *moduleCache
	codeCacheDir string          // Config.Code in Compiler mode, otherwise empty
	lifetime     context.Context // cancelled by Close
	endLifetime  context.CancelFunc
	closeOnce    sync.Once
	calls        sync.RWMutex // read-locked by every call, because a suspended call holds no permit for Close to wait for
}

// maxInterpreterFrames limits the call depth in wazero's interpreter, whose own limit is 2000 frames.
const maxInterpreterFrames = 1900

// New compiles and boots the JavaScript engine, which takes about 0.7 s in Compiler mode. The context applies only to
// that work, not to the lifetime of the Engine.
func New(ctx context.Context, cfg Config) (*Engine, error) {
	rewritten, err := jsmodule.Metered()
	if err != nil {
		return nil, fmt.Errorf("engine: instrument the JavaScript engine: %w", err)
	}
	return newFromModule(ctx, cfg, rewritten)
}

// newFromModule is New for a given module of the JavaScript engine.
func newFromModule(ctx context.Context, cfg Config, rewritten *meter.Result) (*Engine, error) {
	cfg, err := cfg.withDefaults()
	if err != nil {
		return nil, err
	}
	e := &Engine{
		mode:       cfg.Mode,
		pool:       pool{max: cfg.Idle, budget: cfg.Budget},
		limits:     cfg.Limits,
		sched:      newScheduler(),
		mappings:   mappingCache{maxIdle: cfg.Large},
		permits:    make(chan struct{}, cfg.Concurrency),
		largeSlots: fairqueue.NewUrgentShares(cfg.Large),
	}
	e.modules = newModuleCache(&e.pool)
	e.pythons.unpacking = make(chan struct{}, 1)
	e.lifetime, e.endLifetime = context.WithCancel(context.Background())

	var rc wazero.RuntimeConfig
	switch cfg.Mode {
	case Compiler:
		rc = wazero.NewRuntimeConfigCompiler()
		e.maxDepth = maxFrames
		e.codeCacheDir = cfg.Code
	case Interpreter:
		rc = wazero.NewRuntimeConfigInterpreter()
		e.maxDepth = maxInterpreterFrames
	default:
		return nil, fmt.Errorf("%w: Mode is %d, want Compiler or Interpreter", ErrConfig, cfg.Mode)
	}
	rc = rc.WithDebugInfoEnabled(false).WithMemoryLimitPages(uint32(e.limits.Memory / pageSize))

	translated := aot.Linked && !cfg.untranslated
	if err := e.compileAndBoot(ctx, rc, rewritten, translated); err != nil {
		_ = e.runtime.Close(ctx)
		e.mappings.close()
		return nil, err
	}
	return e, nil
}

// compileAndBoot creates the runtime, compiles the JavaScript engine in it, and boots that engine. If translated is
// set, it only compiles the module that provides the translation's memory. It sets e.runtime even if it fails.
func (e *Engine) compileAndBoot(ctx context.Context, rc wazero.RuntimeConfig, rewritten *meter.Result, translated bool) error {
	wasm := rewritten.Compilable
	if translated {
		wasm = aot.MemoryModule(rewritten.MemoryMin)
		e.maxDepth = maxFrames
	}
	err := withCodeCache(e.codeCacheDir, wasm, rc, func(rc wazero.RuntimeConfig) (err error) {
		e.runtime = wazero.NewRuntimeWithConfig(ctx, rc)
		e.compiled, err = e.runtime.CompileModule(ctx, wasm)
		return err
	})
	if err != nil {
		return fmt.Errorf("engine: compile the JavaScript engine: %w", err)
	}
	return e.boot(ctx, rewritten, translated)
}

// Concurrency returns how many calls run at once.
func (e *Engine) Concurrency() int { return cap(e.permits) }

// Limits returns the limits in force, with defaults filled in.
func (e *Engine) Limits() Limits { return e.limits }

// Trim evicts the least recently used idle instance or module, and reports whether there was one. Other users of the
// budget call it when they need memory.
func (e *Engine) Trim(ctx context.Context) bool { return e.pool.evictOldest(ctx) }

// Ended returns the number of evictions: how many idle instances and modules have been closed to free memory or a place in
// the pool.
func (e *Engine) Ended() int64 {
	e.pool.mu.Lock()
	defer e.pool.mu.Unlock()
	return e.pool.evicted
}

// Close stops running calls, waits for them to end, and frees the compiled code. A call that is inside a host function
// ends when that function returns. The Engine's programs cannot be used afterwards.
func (e *Engine) Close(ctx context.Context) error {
	var err error
	e.closeOnce.Do(func() {
		e.endLifetime()
		for range cap(e.permits) { // take all permits, because compiled code must not be unmapped while a call runs
			e.permits <- struct{}{}
		}
		e.calls.Lock()
		defer e.calls.Unlock()
		e.pool.mu.Lock()
		e.pool.max = 0 // keep the pool empty, even if programs are closed later
		e.pool.mu.Unlock()
		for e.pool.evictOldest(ctx) { // modules have their own runtimes, which closing e.runtime does not free
		}
		err = e.runtime.Close(ctx)
		e.mappings.close()
	})
	return err
}

// acquirePermit waits until fewer than Config.Concurrency calls are running, and takes a permit.
func (e *Engine) acquirePermit(ctx context.Context) error {
	select {
	case e.permits <- struct{}{}:
	case <-e.lifetime.Done():
		return ErrClosed
	case <-ctx.Done():
		return fmt.Errorf("%w: no instance became free: %w", ErrDeadline, ctx.Err())
	}
	// The select may have taken a permit although the engine is closing or the call was cancelled. Neither may run.
	if e.isClosing() {
		e.releasePermit()
		return ErrClosed
	}
	if err := ctx.Err(); err != nil {
		e.releasePermit()
		return fmt.Errorf("%w: %w", ErrDeadline, err)
	}
	return nil
}

// memoryWaitError returns the error for a call whose wait for memory failed with err.
func (e *Engine) memoryWaitError(err error) error {
	if e.isClosing() {
		return ErrClosed
	}
	return fmt.Errorf("%w: no memory became free: %w", ErrDeadline, err)
}

// isClosing reports whether Close was called.
func (e *Engine) isClosing() bool { return e.lifetime.Err() != nil }

func (e *Engine) releasePermit() { <-e.permits }

// boot provides the imports of the JavaScript engine's module, and takes the base snapshot.
func (e *Engine) boot(ctx context.Context, rewritten *meter.Result, translated bool) error {
	e.callSlot = rewritten.CallSlot
	e.rejectSlot = rewritten.RejectSlot
	e.sizeSlot = rewritten.SizeSlot
	if err := instantiateWASI(ctx, e.runtime); err != nil {
		return fmt.Errorf("engine: host module: %w", err)
	}
	if err := instantiateMeterImports(ctx, e.runtime); err != nil {
		return fmt.Errorf("engine: host module: %w", err)
	}
	if err := e.linkScriptEngine(rewritten.Wasm, translated); err != nil {
		return err
	}

	in, err := e.newInstance(ctx)
	if err != nil {
		return err
	}
	defer in.close(ctx)
	// The limit is an hour instead of LoadDeadline, which is meant for tenants' code. Booting runs no such code, and must
	// succeed on a busy machine too.
	st, ctx, cancel := newState(ctx, in, nil, &e.limits, time.Hour)
	defer cancel()
	e.base, err = e.createBaseSnapshot(ctx, in)
	if err != nil {
		return fmt.Errorf("engine: start the JavaScript engine: %w", st.classifyFailure(err))
	}
	e.identity = e.base.fingerprint(rewritten.Wasm, preludeFiles, e.scriptMode())
	return nil
}

// instantiateMeterImports provides the four imports that package meter adds to the JavaScript engine.
func instantiateMeterImports(ctx context.Context, r wazero.Runtime) error {
	const i32, i64 = api.ValueTypeI32, api.ValueTypeI64
	b := r.NewHostModuleBuilder(meter.ModuleName)
	define := func(name string, f api.GoModuleFunc, params, results []api.ValueType) {
		b.NewFunctionBuilder().WithGoModuleFunction(f, params, results).Export(name)
	}
	define(meter.ImportRefuel, refuel, nil, nil)
	define(meter.ImportTrap, trap, []api.ValueType{i32}, nil)
	define(meter.ImportCall, dispatchHost, []api.ValueType{i32, i64, i32, i32}, []api.ValueType{i64})
	define(meter.ImportReject, trackRejection, []api.ValueType{i32, i64, i64, i32, i32}, nil)
	_, err := b.Instantiate(ctx)
	return err
}

// createBaseSnapshot initialises the C library, a guarded stack, the QuickJS runtime with its limits, a JavaScript
// context and the prelude, and returns a snapshot of the result. It installs no module loader and none of QuickJS's
// modules std, os and bjson, so an import statement in a bundle fails.
func (e *Engine) createBaseSnapshot(ctx context.Context, in *instance) (*snapshot, error) {
	if _, err := in.call(ctx, fnInitialize); err != nil {
		return nil, err
	}
	// The module's own stack has only 64 KiB, and lies directly above its constants. Replace it with a guarded block of
	// the module's heap.
	block, err := in.call(ctx, fnMalloc, stackSize)
	if err != nil || uint32(block) == 0 {
		return nil, errorOr(err, ErrMemory)
	}
	low := uint32(block)
	in.sp.Set(uint64((low + stackSize) &^ 15)) // the stack grows down from the block's end, aligned to 16 bytes
	in.setStack(low+redZone, low+redZone)

	rt, err := in.call(ctx, fnNewRuntime)
	if err != nil || uint32(rt) == 0 {
		return nil, errorOr(err, ErrMemory)
	}
	if err := e.enableMemoryAccounting(ctx, in, uint32(rt)); err != nil {
		return nil, err
	}
	// Disable QuickJS's own memory limit. The limit on linear memory applies instead, because it covers everything.
	if _, err := in.call(ctx, fnSetMemoryLimit, rt, math.MaxUint32); err != nil {
		return nil, err
	}
	if err := setStackLimit(ctx, in, uint32(rt), low); err != nil {
		return nil, err
	}
	if _, err := in.call(ctx, fnSetRejectionTracker, rt, uint64(e.rejectSlot), 0); err != nil {
		return nil, err
	}

	js, err := in.call(ctx, fnNewContext, rt)
	if err != nil || uint32(js) == 0 {
		return nil, errorOr(err, ErrMemory)
	}
	env := environment{runtime: uint32(rt), context: uint32(js)}
	if err := e.installPrelude(ctx, in, &env); err != nil {
		return nil, err
	}
	if err := in.collectGarbage(ctx, env.runtime); err != nil {
		return nil, err
	}
	return in.takeSnapshot(env, uint32(e.limits.Memory/pageSize), maxMemory)
}

// Byte offsets of fields of JSRuntime in the pinned build of QuickJS.
const (
	runtimeStackSize  = 120
	runtimeStackTop   = 124
	runtimeStackLimit = 128
)

// setStackLimit makes QuickJS throw a RangeError when the stack is nearly exhausted. QuickJS's stack checks are compiled
// in, but on WASI JS_SetMaxStackSize sets their limit to zero ("no limit"), so the host writes that field itself. It
// first checks the two preceding fields, to confirm that the build has the expected layout.
func setStackLimit(ctx context.Context, in *instance, rt, low uint32) error {
	if _, err := in.call(ctx, fnSetMaxStackSize, uint64(rt), jsStackSize); err != nil {
		return err
	}
	size, ok1 := in.mem.ReadUint32Le(rt + runtimeStackSize)
	top, ok2 := in.mem.ReadUint32Le(rt + runtimeStackTop)
	limit, ok3 := in.mem.ReadUint32Le(rt + runtimeStackLimit)
	readable := ok1 && ok2 && ok3
	topInStack := top > low && top <= low+stackSize
	expectedValues := size == jsStackSize && topInStack && limit == 0
	if !readable || !expectedValues {
		return fmt.Errorf("%w: the JavaScript engine's runtime is laid out differently", ErrConfig)
	}
	if !in.mem.WriteUint32Le(rt+runtimeStackLimit, low+stackSize-jsStackSize) { // jsStackSize bytes below the end of the stack's block
		return ErrTrap
	}
	return nil
}

// installPrelude creates the host primitive, runs the prelude with it, and stores the prelude's entry points in env.
func (e *Engine) installPrelude(ctx context.Context, in *instance, env *environment) error {
	js := uint64(env.context)
	name, err := in.copyIn(ctx, []byte("host"))
	if err != nil {
		return err
	}
	const paramCount = 6 // the function's length property
	host, err := in.call(ctx, fnNewCFunction2, js, uint64(e.callSlot), uint64(name), paramCount, 0, 0)
	if err != nil {
		return err
	}
	f, err := in.eval(ctx, env, preludeSource(), "prelude", evalGlobal)
	if err != nil {
		return err
	}
	entryPoints, err := in.callValue(ctx, env, f, host)
	if err != nil {
		return err
	}
	if _, err := in.call(ctx, fnFreeValue, js, f); err != nil { // this also frees the prelude's source text
		return err
	}

	// The order must be the same at every start, because images are bound to the resulting memory.
	for _, f := range []struct {
		key string
		v   *value
	}{
		{"dispatch", &env.dispatch},
		{"later", &env.later},
		{"result", &env.result},
		{"hold", &env.hold},
		{"describe", &env.describe},
		{"timers", &env.timers},
		{"collect", &env.collect},
	} {
		p, err := in.copyIn(ctx, []byte(f.key))
		if err != nil {
			return err
		}
		*f.v, err = in.call(ctx, fnGetPropertyStr, js, entryPoints, uint64(p))
		if err != nil {
			return err
		}
		if tagOf(*f.v) != tagObject {
			return fmt.Errorf("engine: the prelude has no %s", f.key)
		}
	}
	return nil
}

// errorOr returns err if it is not nil, and otherwise other.
func errorOr(err, other error) error {
	if err != nil {
		return err
	}
	return other
}
