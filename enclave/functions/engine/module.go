package engine

import (
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"slices"
	"strings"

	"github.com/claviger/claviger/enclave/functions/engine/meter"
	"github.com/claviger/claviger/enclave/functions/internal/engineapi"
	"github.com/claviger/claviger/enclave/functions/internal/wasi"
	"github.com/tetratelabs/wazero"
	"github.com/tetratelabs/wazero/api"
)

// module is a tenant's WebAssembly, metered and compiled. It has a runtime of its own, because a runtime never forgets the types that it
// has seen. The garbage collector frees both, with the machine code, when no program is left.
type module struct {
	meter.Module // without Wasm
	runtime      wazero.Runtime
	compiled     wazero.CompiledModule
	size         int  // bytes that it keeps; 0 for a module of the host's own
	catches      bool // it imports last_error, and so handles refusals itself
	holders      int  // guarded by moduleCache.mu
}

func (b *Bundle) reserve(kept, compiling int) error {
	if b.Reserve == nil {
		return nil
	}
	return b.Reserve(int64(kept), int64(compiling))
}

func badModule(name, format string, args ...any) error {
	return &ScriptError{Name: name, Message: clip(fmt.Sprintf(format, args...), maxErrorMessage)}
}

const (
	maxCompiled    = 256 << 20 // bytes that a tenant's module may keep
	maxCompiling   = 448 << 20 // and that it may take while it compiles
	largeGarbage   = 64 << 20  // bytes of a compilation that are worth a collection
	meteringFactor = 6         // bytes that the meter needs for each byte of a module
	moduleOverhead = 64 << 10  // bytes of its runtime
)

// newModule meters and compiles a module, which may be in gzip. A module of the host's own is not counted in Program.Size, and has its
// machine code kept in Config.Code.
func (e *Engine) newModule(ctx context.Context, b Bundle, hosts bool) (m *module, err error) {
	defer func() {
		if recover() != nil { // a fault of wazero's must end only this load
			m, err = nil, badModule("CompileError", "the compiler failed on this module")
		}
	}()
	code, err := engineapi.Unpack(b.Code)
	if errors.Is(err, engineapi.ErrLargeModule) {
		return nil, overLimit(ErrTooLarge, ": a module can have at most %s; strip its debug information", amount(engineapi.MaxModule))
	} else if err != nil {
		return nil, badModule("CompileError", "the module's gzip is damaged: %v", err)
	}
	if err := b.reserve(0, meteringFactor*len(code)); err != nil {
		return nil, err
	}
	metered, err := meter.RewriteForeign(code)
	if err != nil {
		return nil, badModule("CompileError", "the module is refused%s", strings.TrimPrefix(err.Error(), meter.ErrModule.Error()))
	}
	m = &module{Module: *metered, size: moduleOverhead + metered.Size.Interpreted}
	m.Wasm = nil
	rc, compiling := wazero.NewRuntimeConfigInterpreter(), metered.Compiling.Interpreted
	if e.mode == Compiler {
		rc, m.size, compiling = wazero.NewRuntimeConfigCompiler(), moduleOverhead+metered.Size.Compiled, metered.Compiling.Compiled
	}
	if int(m.MemoryMin) > e.limits.Memory/pageSize {
		return nil, m.startsTooLarge(e.limits)
	}
	rc = rc.WithDebugInfoEnabled(false).WithMemoryLimitPages(uint32(e.limits.Memory / pageSize))
	compile := func(rc wazero.RuntimeConfig) error { return m.compile(ctx, rc, metered.Wasm) }
	if hosts {
		m.size = 0
		return m, withKeptCode(e.keptDir, metered.Wasm, rc, compile)
	}
	if m.size > maxCompiled || m.size+compiling > maxCompiling {
		return nil, overLimit(ErrTooLarge, ": the module's code would take about %d MiB on this host, and %d MiB while it compiles; the limits are %s and %s; leave code out",
			m.size>>20, (m.size+compiling)>>20, amount(maxCompiled), amount(maxCompiling))
	}
	if err := b.reserve(m.size, compiling); err != nil {
		return m, err
	}
	large := m.size+compiling > largeGarbage
	if large { // the room may come from modules that were just unloaded, and those keep their memory until a collection
		debug.FreeOSMemory()
	}
	if err = compile(rc); large { // the budget gets the compiler's bytes back next, and instances take theirs outside Go's heap
		debug.FreeOSMemory()
	}
	if err == nil && e.mode == Compiler {
		m.size = max(m.size, moduleOverhead+len(metered.Wasm)+2*m.InstanceBytes+machineCodeBytes(m.compiled))
	}
	return m, err
}

func (m *module) compile(ctx context.Context, rc wazero.RuntimeConfig, wasm []byte) (err error) {
	m.runtime = wazero.NewRuntimeWithConfig(ctx, rc)
	if err := m.link(ctx); err != nil {
		return err
	}
	if m.compiled, err = m.runtime.CompileModule(ctx, wasm); err != nil {
		return badModule("CompileError", "the module does not compile: %v", err)
	}
	return nil
}

func (m *module) startsTooLarge(l Limits) error {
	return overLimit(ErrMemory, " of %s: the module starts with %s; raise limits.memory in the project's settings", amount(l.Memory), amount(int(m.MemoryMin)*pageSize))
}

// hostFunction is an import that the host offers. Its types have i for an i32, and I for an i64.
type hostFunction struct {
	params, results string
	run             func(g *guest, stack []uint64)
}

func valueTypes(letters string) (types []api.ValueType) {
	for _, l := range letters {
		types = append(types, map[rune]api.ValueType{'i': api.ValueTypeI32, 'I': api.ValueTypeI64}[l])
	}
	return types
}

func findImport(module, name string) (f hostFunction, found bool) {
	switch module {
	case "extism:host/env":
		f, found = extismImports[name]
	case "extism:host/user":
		f, found = userImports[name]
	case wasi.Module:
		var w wasi.Function
		w, found = wasi.Functions[name]
		if f = (hostFunction{w.Params, "i", wasiImport(w)}); name == "proc_exit" {
			f.results = ""
		}
	}
	return f, found
}

// link provides the functions that the module imports, and no others.
func (m *module) link(ctx context.Context) error {
	metering := m.runtime.NewHostModuleBuilder(meter.ModuleName)
	metering.NewFunctionBuilder().WithGoModuleFunction(api.GoModuleFunc(refuel), nil, nil).Export(meter.ImportRefuel)
	metering.NewFunctionBuilder().WithGoModuleFunction(api.GoModuleFunc(trap), valueTypes("i"), nil).Export(meter.ImportTrap)
	builders := map[string]wazero.HostModuleBuilder{meter.ModuleName: metering}
	for _, wanted := range m.Imports {
		f, found := findImport(wanted.Module, wanted.Name)
		if !found {
			return badModule("LinkError", "the module imports %.100q from %.100q, which the function host does not have", wanted.Name, wanted.Module)
		}
		params, results := valueTypes(f.params), valueTypes(f.results)
		if !slices.Equal(params, wanted.Params) || !slices.Equal(results, wanted.Results) {
			names := strings.NewReplacer("i", " i32", "I", " i64")
			return badModule("LinkError", "the module imports %q with a wrong type; declare it as (param%s) (result%s)", wanted.Name, names.Replace(f.params), names.Replace(f.results))
		}
		if builders[wanted.Module] == nil {
			builders[wanted.Module] = m.runtime.NewHostModuleBuilder(wanted.Module)
		}
		run := func(ctx context.Context, stack []uint64) {
			st := stateOf(ctx)
			st.checkStack()
			f.run(st.in.guest, stack)
		}
		builders[wanted.Module].NewFunctionBuilder().WithGoFunction(api.GoFunc(run), params, results).Export(wanted.Name)
		m.catches = m.catches || wanted.Name == "last_error"
	}
	var errs []error
	for _, b := range builders {
		_, err := b.Instantiate(ctx)
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// callable reports whether the module exports a function of this name as Extism has them: () → i32, or without a result.
func (m *module) callable(name string) bool {
	return slices.ContainsFunc(m.Exports, func(f meter.Function) bool { return f.Name == name && hasExtismType(f) })
}

func hasExtismType(f meter.Function) bool {
	return len(f.Params) == 0 && (len(f.Results) == 0 || (len(f.Results) == 1 && f.Results[0] == api.ValueTypeI32))
}

// instantiate makes an instance in which nothing has run.
func (m *module) instantiate(ctx context.Context, e *Engine) (*instance, error) {
	mod, err := m.runtime.InstantiateModule(e.withMemory(ctx), m.compiled, wazero.NewModuleConfig().WithName("").WithStartFunctions())
	if err != nil {
		return nil, badModule("LinkError", "the module does not start: %v", err)
	}
	global := func(name string) api.MutableGlobal { return mod.ExportedGlobal(name).(api.MutableGlobal) } // the meter exports them
	in := &instance{
		engine: e, mod: mod, mem: mod.Memory(), guest: &guest{module: m},
		fuel: global(meter.GlobalFuel), depth: global(meter.GlobalDepth), maxDepth: global(meter.GlobalMaxDepth),
		pages: global(meter.GlobalPages), maxPages: global(meter.GlobalMaxPages), denied: global(meter.GlobalDenied),
	}
	for _, name := range m.Globals {
		in.guest.globals = append(in.guest.globals, global(name))
	}
	return in, nil
}
