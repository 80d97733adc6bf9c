package engine

import (
	"context"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/wasi"
	"github.com/tetratelabs/wazero"
	"github.com/tetratelabs/wazero/api"
)

// instantiateWASI provides the WASI imports that the JavaScript engine's C library needs.
func instantiateWASI(ctx context.Context, r wazero.Runtime) error {
	b := r.NewHostModuleBuilder(wasi.Module)
	for name, f := range wasi.Functions {
		run := scriptWASIFunction(f)
		if name == "clock_time_get" {
			run = scriptClockFunction(f)
		}
		signature, _ := findImport(wasi.Module, name)
		b.NewFunctionBuilder().
			WithGoModuleFunction(run, valueTypes(signature.params), valueTypes(signature.results)).
			Export(name)
	}
	_, err := b.Instantiate(ctx)
	return err
}

// scriptWASIFunction adapts the WASI function f for the JavaScript engine. Each invocation uses a new, empty wasi.Process,
// so a script has no files, and the host keeps no WASI state for it.
func scriptWASIFunction(f wasi.Function) api.GoModuleFunc {
	return func(ctx context.Context, m api.Module, stack []uint64) {
		memory, _ := m.Memory().Read(0, m.Memory().Size())
		stack[0] = f.Call(&wasi.Process{}, scriptSystem{ctx}, memory, stack)
	}
}

// scriptClockFunction is like scriptWASIFunction, but is specialised for clock_time_get, which runs for every Date.now().
//
// An instance that runs as Go code (package aot) treats all memory that the host reads as modified, and restores it after
// the call. Passing the whole memory to f would make that restore slow. So f gets only the 8 bytes in which it stores the
// time.
func scriptClockFunction(f wasi.Function) api.GoModuleFunc {
	const resultParam, resultSize = 2, 8 // the third parameter is the address of the 64-bit result
	return func(ctx context.Context, m api.Module, stack []uint64) {
		result, _ := m.Memory().Read(uint32(stack[resultParam]), resultSize)
		stack[resultParam] = 0 // the time goes to address 0, because f sees these 8 bytes as the whole memory
		stack[0] = f.Call(&wasi.Process{}, scriptSystem{ctx}, result, stack)
	}
}

// scriptSystem implements wasi.System for the JavaScript engine. QuickJS uses WASI only to read the clock, and to print a
// message before it aborts. The other methods are never needed, so they halt the call.
type scriptSystem struct{ ctx context.Context }

func (s scriptSystem) Now() time.Time              { return stateOf(s.ctx).scriptTime() }
func (s scriptSystem) Print(_ uint32, text []byte) { stateOf(s.ctx).logs.add("engine", text) }
func (s scriptSystem) Sleep(time.Duration)         { stateOf(s.ctx).halt(ErrTrap) }
func (s scriptSystem) Random([]byte)               { stateOf(s.ctx).halt(ErrTrap) }
func (s scriptSystem) Exit(uint32)                 { stateOf(s.ctx).halt(ErrTrap) }
