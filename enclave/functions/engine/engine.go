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
	"github.com/claviger/claviger/enclave/functions/engine/meter"
	"github.com/claviger/claviger/enclave/internal/fairqueue"
	"github.com/tetratelabs/wazero"
	"github.com/tetratelabs/wazero/api"
)

// Mode says how WebAssembly runs. There is no automatic choice: inside EGo the compiler ends the process unless the enclave was
// signed with executable heap. A build with the tag aot needs neither for JavaScript: see [Engine.Translated].
type Mode int

// The modes. The zero Mode is refused.
const (
	Compiler    Mode = 1 // machine code made at start-up; for TDs and the simulator
	Interpreter Mode = 2 // no executable memory, roughly 30 times slower; recursion is limited to some hundred frames
)

// Config configures an Engine.
type Config struct {
	Mode   Mode
	Limits Limits // the most that a program may be given, and what it is given by default
	// Concurrency is the number of instances that may exist at once, hence of calls that run at once; others wait.
	// Default: 16 for each processor.
	Concurrency int
	// Large is how many calls at once may take more than 2 MiB beside their program's snapshot, or recurse deeply. Others wait when
	// they come to that. One program has at most half, and one place is for calls that others wait for in kv. At least 2. Default: two
	// for each processor, or Concurrency if that is set.
	Large int
	// Idle is the number of clean instances kept for later calls, over all programs; the longest unused is given up
	// first. The compiled module of a closed program counts as one. Default: Concurrency.
	Idle int
	// Budget is where the bytes of instances come from, some MiB each. Calls take up to half of it, and idle instances make room for
	// them. A call for which there is no room waits for a place among the large ones. Default: a budget of the Engine's own with 16 MiB
	// for each processor, or Idle × 8 MiB if Idle or Concurrency is set.
	//
	// Memory is bounded by the budget, the large calls, and the programs, which their loader accounts for. A large call has Limits.Memory,
	// and half as much or 32 MiB for its native stack and a module's blocks.
	Budget *Budget
	// Code is a directory in which the Compiler leaves its machine code, so that the next Engine starts in a tenth of the time. Who can
	// write there decides what runs: it is for tools and the simulator, see KeptCode, and never for an enclave, whose disk is its
	// adversary's. None by default.
	Code string

	untranslated bool // tests compare the translation with the Mode
}

func (c Config) withDefaults() (Config, error) {
	var err error
	if c.Limits.LoadDeadline == 0 && c.Mode == Interpreter {
		c.Limits.LoadDeadline = 30 * time.Second
	}
	if c.Limits, err = defaultedLimits(c.Limits); err != nil {
		return c, err
	}
	cores, kept := runtime.GOMAXPROCS(0), 0
	if c.Concurrency == 0 && c.Idle == 0 {
		kept = 2 * cores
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
		c.Budget = NewBudget(int64(orValue(kept, c.Idle)) * 8 << 20)
	}
	return c, nil
}

// Engine compiles the JavaScript engine once and serves any number of programs from it. It is safe for concurrent use.
type Engine struct {
	runtime     wazero.Runtime
	mode        Mode
	compiled    wazero.CompiledModule // with a translation, only its memory
	translation *aot.Engine           // nil if wazero runs the JavaScript engine
	limits      Limits
	maxDepth    int
	callSlot    uint32    // of the host primitive, a C function pointer
	rejects     uint32    // the same of trackRejection
	sizes       uint32    // the same of a function that tells the size of a block of memory
	base        *snapshot // a context with the prelude evaluated, from which every bundle starts
	identity    [32]byte  // of module, mode and base, for images
	permits     chan struct{}
	large       *fairqueue.Shares[*share] // of calls that take more than most
	cpu         *cpu
	spaces      spaces
	pool        pool
	pythons     interpreters
	modules     *moduleCache
	keptDir     string          // Config.Code, for the Compiler
	life        context.Context // ended by Close
	end         context.CancelFunc
	closeOnce   sync.Once
	calls       sync.RWMutex // held for reading by every call: one that sleeps has no permit
}

// New compiles and boots the JavaScript engine: about 0.7 s in Compiler mode. The context bounds that work only.
func New(ctx context.Context, cfg Config) (*Engine, error) {
	cfg, err := cfg.withDefaults()
	if err != nil {
		return nil, err
	}
	limits := cfg.Limits
	e := &Engine{mode: cfg.Mode, pool: pool{max: cfg.Idle, budget: cfg.Budget}, limits: limits, cpu: newCPU(), spaces: spaces{most: cfg.Large}, permits: make(chan struct{}, cfg.Concurrency), large: fairqueue.NewUrgentShares[*share](cfg.Large)}
	e.modules, e.pythons.unpacking = newModuleCache(&e.pool), make(chan struct{}, 1)
	e.life, e.end = context.WithCancel(context.Background())
	var rc wazero.RuntimeConfig
	switch cfg.Mode {
	case Compiler:
		rc, e.maxDepth, e.keptDir = wazero.NewRuntimeConfigCompiler(), maxFrames, cfg.Code
	case Interpreter:
		rc, e.maxDepth = wazero.NewRuntimeConfigInterpreter(), 1900 // its own ceiling is 2000 frames
	default:
		return nil, fmt.Errorf("%w: Mode is %d, want Compiler or Interpreter", ErrConfig, cfg.Mode)
	}
	rewritten, err := jsmodule.Metered()
	if err != nil {
		return nil, fmt.Errorf("engine: instrument the JavaScript engine: %w", err)
	}
	rc = rc.WithDebugInfoEnabled(false).WithMemoryLimitPages(uint32(limits.Memory / pageSize))
	module, translated := rewritten.Compilable, aot.Linked && !cfg.untranslated
	if translated {
		module, e.maxDepth = aot.MemoryModule(rewritten.MemoryMin), maxFrames
	}
	err = withKeptCode(e.keptDir, module, rc, func(rc wazero.RuntimeConfig) (err error) {
		e.runtime = wazero.NewRuntimeWithConfig(ctx, rc)
		e.compiled, err = e.runtime.CompileModule(ctx, module)
		return err
	})
	if err != nil {
		err = fmt.Errorf("engine: compile the JavaScript engine: %w", err)
	} else {
		err = e.boot(ctx, rewritten, translated)
	}
	if err != nil {
		_ = e.runtime.Close(ctx)
		e.spaces.close()
		return nil, err
	}
	return e, nil
}

// Concurrency returns how many calls run at once.
func (e *Engine) Concurrency() int { return cap(e.permits) }

// Limits returns the limits in force, with defaults filled in.
func (e *Engine) Limits() Limits { return e.limits }

// Trim ends the longest unused idle instance or module, for those who need its bytes of the budget, and reports whether there was one.
func (e *Engine) Trim(ctx context.Context) bool { return e.pool.trim(ctx) }

// Ended returns how many idle instances and modules were given up so far to make room.
func (e *Engine) Ended() int64 {
	e.pool.mu.Lock()
	defer e.pool.mu.Unlock()
	return e.pool.ended
}

// Close stops running calls, waits for them (a call inside a host function ends when that returns) and frees the compiled
// code. Programs are useless afterwards.
func (e *Engine) Close(ctx context.Context) error {
	var err error
	e.closeOnce.Do(func() {
		e.end()
		for range cap(e.permits) { // compiled code must not be unmapped under a call
			e.permits <- struct{}{}
		}
		e.calls.Lock()
		defer e.calls.Unlock()
		e.pool.mu.Lock()
		e.pool.max = 0 // programs may close later
		e.pool.mu.Unlock()
		for e.pool.trim(ctx) { // modules have runtimes of their own
		}
		err = e.runtime.Close(ctx)
		e.spaces.close()
	})
	return err
}

func (e *Engine) acquire(ctx context.Context) error {
	select {
	case e.permits <- struct{}{}:
	case <-e.life.Done():
		return ErrClosed
	case <-ctx.Done():
		return fmt.Errorf("%w: no instance became free: %w", ErrDeadline, ctx.Err())
	}
	if e.closing() { // both were possible
		e.release()
		return ErrClosed
	}
	if err := ctx.Err(); err != nil { // so were these: a call that was given up does not run
		e.release()
		return fmt.Errorf("%w: %w", ErrDeadline, err)
	}
	return nil
}

// tooLate is the error of a call that has waited for memory in vain.
func (e *Engine) tooLate(err error) error {
	if e.closing() {
		return ErrClosed
	}
	return fmt.Errorf("%w: no memory became free: %w", ErrDeadline, err)
}

// closing reports whether Close was called.
func (e *Engine) closing() bool { return e.life.Err() != nil }

func (e *Engine) release() { <-e.permits }

// boot provides the module's imports, and takes the base snapshot.
func (e *Engine) boot(ctx context.Context, rewritten *meter.Result, translated bool) error {
	e.callSlot, e.rejects, e.sizes = rewritten.CallSlot, rewritten.RejectSlot, rewritten.SizeSlot
	if err := instantiateWASI(ctx, e.runtime); err != nil {
		return fmt.Errorf("engine: host module: %w", err)
	}
	i32, i64 := api.ValueTypeI32, api.ValueTypeI64
	b := e.runtime.NewHostModuleBuilder(meter.ModuleName)
	b.NewFunctionBuilder().WithGoModuleFunction(api.GoModuleFunc(refuel), nil, nil).Export(meter.ImportRefuel)
	b.NewFunctionBuilder().WithGoModuleFunction(api.GoModuleFunc(trap), []api.ValueType{i32}, nil).Export(meter.ImportTrap)
	b.NewFunctionBuilder().WithGoModuleFunction(api.GoModuleFunc(dispatchHost), []api.ValueType{i32, i64, i32, i32},
		[]api.ValueType{i64}).Export(meter.ImportCall)
	b.NewFunctionBuilder().WithGoModuleFunction(api.GoModuleFunc(trackRejection), []api.ValueType{i32, i64, i64, i32, i32},
		nil).Export(meter.ImportReject)
	if _, err := b.Instantiate(ctx); err != nil {
		return fmt.Errorf("engine: host module: %w", err)
	}
	if err := e.link(rewritten.Wasm, translated); err != nil {
		return err
	}
	in, err := e.newInstance(ctx)
	if err != nil {
		return err
	}
	defer in.close(ctx)
	// LoadDeadline limits the code of users. The engine's own start runs none, and must also succeed on a busy machine.
	st, ctx, cancel := newState(ctx, in, nil, &e.limits, time.Hour)
	defer cancel()
	if e.base, err = e.bootstrap(ctx, in); err != nil {
		return fmt.Errorf("engine: start the JavaScript engine: %w", st.failure(err))
	}
	e.identity = e.base.fingerprint(rewritten.Wasm, preludeFiles, e.scriptMode())
	return nil
}

// bootstrap makes the JavaScript context: C library, guarded stack, runtime with its limits, prelude. No module loader
// and none of QuickJS's std, os and bjson modules exist: an import statement of a bundle fails.
func (e *Engine) bootstrap(ctx context.Context, in *instance) (*snapshot, error) {
	if _, err := in.call(ctx, fnInitialize); err != nil {
		return nil, err
	}
	// The module's own stack is 64 KiB, right above its constants. Ours is a block of its heap, with a guard.
	block, err := in.call(ctx, fnMalloc, stackSize)
	if err != nil || uint32(block) == 0 {
		return nil, errorOr(err, ErrMemory)
	}
	low := uint32(block)
	in.sp.Set(uint64((low + stackSize) &^ 15))
	in.setStack(low+redZone, low+redZone)
	rt, err := in.call(ctx, fnNewRuntime)
	if err != nil || uint32(rt) == 0 {
		return nil, errorOr(err, ErrMemory)
	}
	if err := e.countMemory(ctx, in, uint32(rt)); err != nil {
		return nil, err
	}
	// The limit is that of linear memory, which counts everything.
	if _, err := in.call(ctx, fnSetMemoryLimit, rt, math.MaxUint32); err != nil {
		return nil, err
	}
	if err := setStackLimit(ctx, in, uint32(rt), low); err != nil {
		return nil, err
	}
	if _, err := in.call(ctx, fnSetRejectionTracker, rt, uint64(e.rejects), 0); err != nil {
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
	if err := in.collect(ctx, env.runtime); err != nil {
		return nil, err
	}
	return in.takeSnapshot(env, uint32(e.limits.Memory/pageSize), maxMemory)
}

// Fields of JSRuntime in the pinned build, in bytes.
const (
	runtimeStackSize  = 120
	runtimeStackTop   = 124
	runtimeStackLimit = 128
)

// setStackLimit makes QuickJS throw a RangeError when the stack is nearly used up. Its checks are compiled in, but on
// WASI JS_SetMaxStackSize sets their limit to zero ("no limit"), so the host writes the field itself. The two fields
// before it show that the build is laid out as expected.
func setStackLimit(ctx context.Context, in *instance, rt, low uint32) error {
	if _, err := in.call(ctx, fnSetMaxStackSize, uint64(rt), jsStackSize); err != nil {
		return err
	}
	size, ok1 := in.mem.ReadUint32Le(rt + runtimeStackSize)
	top, ok2 := in.mem.ReadUint32Le(rt + runtimeStackTop)
	limit, ok3 := in.mem.ReadUint32Le(rt + runtimeStackLimit)
	if !ok1 || !ok2 || !ok3 || size != jsStackSize || top <= low || top > low+stackSize || limit != 0 {
		return fmt.Errorf("%w: the JavaScript engine's runtime is laid out differently", ErrConfig)
	}
	if !in.mem.WriteUint32Le(rt+runtimeStackLimit, low+stackSize-jsStackSize) {
		return ErrTrap
	}
	return nil
}

func (e *Engine) installPrelude(ctx context.Context, in *instance, env *environment) error {
	js := uint64(env.context)
	name, err := in.put(ctx, []byte("host"))
	if err != nil {
		return err
	}
	host, err := in.call(ctx, fnNewCFunction2, js, uint64(e.callSlot), uint64(name), 6, 0, 0)
	if err != nil {
		return err
	}
	f, err := in.eval(ctx, env, prelude(), "prelude", evalGlobal)
	if err != nil {
		return err
	}
	api, err := in.callValue(ctx, env, f, host)
	if err != nil {
		return err
	}
	if _, err := in.call(ctx, fnFreeValue, js, f); err != nil { // with the whole source text
		return err
	}
	for _, f := range []struct { // in this order at each start: saved programs are bound to the result
		key string
		v   *value
	}{
		{"dispatch", &env.dispatch}, {"later", &env.later}, {"result", &env.result}, {"hold", &env.hold}, {"describe", &env.describe}, {"timers", &env.timers}, {"collect", &env.collect},
	} {
		p, err := in.put(ctx, []byte(f.key))
		if err != nil {
			return err
		}
		if *f.v, err = in.call(ctx, fnGetPropertyStr, js, api, uint64(p)); err != nil {
			return err
		}
		if tagOf(*f.v) != tagObject {
			return fmt.Errorf("engine: the prelude has no %s", f.key)
		}
	}
	return nil
}

func errorOr(err, other error) error {
	if err != nil {
		return err
	}
	return other
}
