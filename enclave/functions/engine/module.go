package engine

import (
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"slices"
	"strings"

	"github.com/claviger/claviger/enclave/functions/internal/engineapi"
	"github.com/claviger/claviger/enclave/functions/internal/meter"
	"github.com/claviger/claviger/enclave/functions/internal/wasi"
	"github.com/tetratelabs/wazero"
	"github.com/tetratelabs/wazero/api"
)

// module is a tenant's WebAssembly module, compiled after package meter has instrumented ("metered") it. Each module has its
// own wazero runtime, because a runtime never frees the function types that it has seen. The garbage collector frees the
// runtime and the machine code when no program uses the module any more.
type module struct {
	meter.Module    // its field Wasm is cleared, to save memory
	runtime         wazero.Runtime
	compiled        wazero.CompiledModule
	size            int  // bytes that the module retains; 0 for a module that the host provides
	handlesRefusals bool // the module imports last_error, so a refused operation does not end the call
	holders         int  // number of loads and programs that use the module; guarded by moduleCache.mu
}

// reserveBytes calls b.Reserve, if it is set, with the bytes that the module keeps and the further bytes that compiling
// it needs.
func (b *Bundle) reserveBytes(kept, compiling int) error {
	if b.Reserve == nil {
		return nil
	}
	return b.Reserve(int64(kept), int64(compiling))
}

// badModule returns a ScriptError with the given name and a formatted, bounded message.
func badModule(name, format string, args ...any) error {
	return &ScriptError{Name: name, Message: truncateText(fmt.Sprintf(format, args...), maxErrorMessage)}
}

const (
	maxCompiled    = 256 << 20 // bytes that a tenant's compiled module may retain
	maxCompiling   = 448 << 20 // bytes that it may use during compilation
	largeGarbage   = 64 << 20  // a compilation that needs more bytes than this forces garbage collections
	meteringFactor = 6         // bytes that package meter needs for each byte of a module
	moduleOverhead = 64 << 10  // bytes of a module's runtime
)

// newModule meters and compiles a module, which may be compressed with gzip. If hostProvided is set, the module comes from
// the operator and not from a tenant. Such a module does not count in Program.Size, and its machine code is cached in
// Config.Code.
func (e *Engine) newModule(ctx context.Context, b Bundle, hostProvided bool) (m *module, err error) {
	defer func() {
		if recover() != nil { // a panic in wazero must fail only this load
			m = nil
			err = badModule("CompileError", "the compiler failed on this module")
		}
	}()
	metered, err := meterModule(&b)
	if err != nil {
		return nil, err
	}

	m = &module{Module: *metered, size: moduleOverhead + metered.Size.Interpreted}
	m.Wasm = nil
	rc := wazero.NewRuntimeConfigInterpreter()
	compiling := metered.Compiling.Interpreted
	if e.mode == Compiler {
		rc = wazero.NewRuntimeConfigCompiler()
		m.size = moduleOverhead + metered.Size.Compiled
		compiling = metered.Compiling.Compiled
	}
	if int(m.MemoryMin) > e.limits.Memory/pageSize {
		return nil, m.initialMemoryError(e.limits)
	}
	rc = rc.WithDebugInfoEnabled(false).WithMemoryLimitPages(uint32(e.limits.Memory / pageSize))
	compile := func(rc wazero.RuntimeConfig) error { return m.compile(ctx, rc, metered.Wasm) }
	if hostProvided {
		m.size = 0
		return m, withCodeCache(e.codeCacheDir, metered.Wasm, rc, compile)
	}

	if m.size > maxCompiled || m.size+compiling > maxCompiling {
		return nil, overLimit(ErrTooLarge,
			": the module's code would take about %d MiB on this host, and %d MiB while it compiles; the limits are %s and %s; leave code out",
			m.size>>20, (m.size+compiling)>>20, formatBytes(maxCompiled), formatBytes(maxCompiling))
	}
	if err := b.reserveBytes(m.size, compiling); err != nil {
		return m, err
	}
	large := m.size+compiling > largeGarbage
	if large {
		// The reservation may have unloaded other modules, which occupy their memory until a garbage collection.
		debug.FreeOSMemory()
	}
	err = compile(rc)
	if large {
		// The bytes that were reserved for compiling are about to return to the budget. Instances allocate outside Go's
		// heap, so they can use those bytes only after Go has returned them to the operating system.
		debug.FreeOSMemory()
	}
	if err != nil {
		return m, err
	}
	if e.mode == Compiler { // raise the estimate if the machine code turned out larger
		measuredSize := moduleOverhead + len(metered.Wasm) + 2*m.InstanceBytes + machineCodeBytes(m.compiled)
		m.size = max(m.size, measuredSize)
	}
	return m, nil
}

// meterModule unpacks the module in a bundle, reserves the memory for metering it, and then validates and instruments it.
func meterModule(b *Bundle) (*meter.Module, error) {
	code, err := engineapi.Unpack(b.Code)
	if errors.Is(err, engineapi.ErrLargeModule) {
		return nil, overLimit(ErrTooLarge, ": a module can have at most %s; strip its debug information", formatBytes(engineapi.MaxModule))
	}
	if err != nil {
		return nil, badModule("CompileError", "the module's gzip is damaged: %v", err)
	}
	if err := b.reserveBytes(0, meteringFactor*len(code)); err != nil {
		return nil, err
	}
	metered, err := meter.RewriteForeign(code)
	if err != nil {
		return nil, badModule("CompileError", "the module is refused%s", strings.TrimPrefix(err.Error(), meter.ErrModule.Error()))
	}
	return metered, nil
}

func (m *module) compile(ctx context.Context, rc wazero.RuntimeConfig, wasm []byte) (err error) {
	m.runtime = wazero.NewRuntimeWithConfig(ctx, rc)
	if err := m.linkImports(ctx); err != nil {
		return err
	}
	m.compiled, err = m.runtime.CompileModule(ctx, wasm)
	if err != nil {
		return badModule("CompileError", "the module does not compile: %v", err)
	}
	return nil
}

// initialMemoryError reports that the module's initial memory exceeds the memory limit.
func (m *module) initialMemoryError(l Limits) error {
	return overLimit(ErrMemory, " of %s: the module starts with %s; raise limits.memory in the project's settings",
		formatBytes(l.Memory), formatBytes(int(m.MemoryMin)*pageSize))
}

// hostFunction is a function that modules can import from the host.
type hostFunction struct {
	params, results string                         // one letter for each value: i for an i32, and I for an i64
	run             func(g *guest, stack []uint64) // reads its parameters from stack, and writes its result to stack[0]
}

var valueTypeByLetter = map[rune]api.ValueType{'i': api.ValueTypeI32, 'I': api.ValueTypeI64}

// valueTypes converts the letters of a hostFunction's signature to WebAssembly types.
func valueTypes(letters string) (types []api.ValueType) {
	for _, l := range letters {
		types = append(types, valueTypeByLetter[l])
	}
	return types
}

// findImport looks up a host function by its import module and name.
func findImport(module, name string) (f hostFunction, found bool) {
	switch module {
	case "extism:host/env":
		f, found = extismImports[name]
	case "extism:host/user":
		f, found = userImports[name]
	case wasi.Module:
		var w wasi.Function
		w, found = wasi.Functions[name]
		f = hostFunction{params: w.Params, results: "i", run: wasiImport(w)}
		if name == "proc_exit" {
			f.results = ""
		}
	}
	return f, found
}

// linkImports provides the functions that the module imports, and no others.
func (m *module) linkImports(ctx context.Context) error {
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
			return badModule("LinkError", "the module imports %q with a wrong type; declare it as (param%s) (result%s)",
				wanted.Name, names.Replace(f.params), names.Replace(f.results))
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
		if wanted.Name == "last_error" {
			m.handlesRefusals = true
		}
	}

	var errs []error
	for _, b := range builders {
		_, err := b.Instantiate(ctx)
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// isCallable reports whether the module exports a function with this name and with a signature that Extism can call.
func (m *module) isCallable(name string) bool {
	return slices.ContainsFunc(m.Exports, func(f meter.Function) bool { return f.Name == name && hasExtismType(f) })
}

// hasExtismType reports whether f has no parameters, and returns either an i32 or nothing.
func hasExtismType(f meter.Function) bool {
	returnsStatus := len(f.Results) == 1 && f.Results[0] == api.ValueTypeI32
	return len(f.Params) == 0 && (len(f.Results) == 0 || returnsStatus)
}

// instantiate creates an instance of the module, without running any of its code.
func (m *module) instantiate(ctx context.Context, e *Engine) (*instance, error) {
	config := wazero.NewModuleConfig().WithName("").WithStartFunctions() // an anonymous instance, with no start functions
	mod, err := m.runtime.InstantiateModule(e.withAllocator(ctx), m.compiled, config)
	if err != nil {
		return nil, badModule("LinkError", "the module does not start: %v", err)
	}
	// The type assertion cannot fail, because package meter exports all of these globals as mutable.
	global := func(name string) api.MutableGlobal { return mod.ExportedGlobal(name).(api.MutableGlobal) }
	in := &instance{
		engine:   e,
		mod:      mod,
		mem:      mod.Memory(),
		guest:    &guest{module: m},
		fuel:     global(meter.GlobalFuel),
		depth:    global(meter.GlobalDepth),
		maxDepth: global(meter.GlobalMaxDepth),
		pages:    global(meter.GlobalPages),
		maxPages: global(meter.GlobalMaxPages),
		denied:   global(meter.GlobalDenied),
	}
	for _, name := range m.Globals {
		in.guest.globals = append(in.guest.globals, global(name))
	}
	return in, nil
}
