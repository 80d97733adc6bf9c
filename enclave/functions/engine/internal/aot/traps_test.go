//go:build aot

package aot

import (
	"bytes"
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/tetratelabs/wazero"
	"github.com/tetratelabs/wazero/api"

	"github.com/claviger/claviger/enclave/functions/engine/internal/jsmodule"
	"github.com/claviger/claviger/enclave/functions/internal/meter"
	"github.com/claviger/claviger/internal/testing/testtier"
)

const maxPages = 8

var errHost = errors.New("the module called the host")

// rig makes instances of the JavaScript engine's module, interpreted and translated. Each import ends the call.
type rig struct {
	t              *testing.T
	runtime        wazero.Runtime
	module, memory wazero.CompiledModule
	engine         *Engine
	pages          uint32
}

func newRig(t *testing.T) *rig {
	t.Helper()
	r := &rig{t: t, runtime: wazero.NewRuntimeWithConfig(t.Context(), wazero.NewRuntimeConfigInterpreter().WithMemoryLimitPages(maxPages))}
	t.Cleanup(func() { _ = r.runtime.Close(t.Context()) })
	metered, err := jsmodule.Metered()
	r.failOnError(err)
	r.pages = metered.MemoryMin
	r.module, err = r.runtime.CompileModule(t.Context(), metered.Wasm)
	r.failOnError(err)
	r.memory, err = r.runtime.CompileModule(t.Context(), MemoryModule(r.pages))
	r.failOnError(err)
	if _, err := Link(r.runtime, metered.Wasm); err == nil || errors.Is(err, ErrStale) {
		t.Fatalf("Link without host modules: %v, want an error other than ErrStale", err)
	}
	hosts := map[string]wazero.HostModuleBuilder{}
	for _, f := range r.module.ImportedFunctions() {
		from, name, _ := f.Import()
		if hosts[from] == nil {
			hosts[from] = r.runtime.NewHostModuleBuilder(from)
		}
		end := api.GoModuleFunc(func(context.Context, api.Module, []uint64) { panic(errHost) })
		hosts[from].NewFunctionBuilder().WithGoModuleFunction(end, f.ParamTypes(), f.ResultTypes()).Export(name)
	}
	for _, host := range hosts {
		_, err := host.Instantiate(t.Context())
		r.failOnError(err)
	}
	r.engine, err = Link(r.runtime, metered.Wasm)
	r.failOnError(err)
	return r
}

func (r *rig) failOnError(err error) {
	r.t.Helper()
	if err != nil {
		r.t.Fatal(err)
	}
}

func (r *rig) newInstance(module wazero.CompiledModule) api.Module {
	r.t.Helper()
	in, err := r.runtime.InstantiateModule(r.t.Context(), module, wazero.NewModuleConfig().WithName("").WithStartFunctions())
	r.failOnError(err)
	if module == r.memory {
		in, err = r.engine.Instantiate(in)
		r.failOnError(err)
	}
	// The meter allows more pages than the runtime, so a refused memory.grow is compared too.
	for name, value := range map[string]uint64{meter.GlobalFuel: 2000, meter.GlobalMaxDepth: 100, meter.GlobalMaxPages: 2 * maxPages} {
		in.ExportedGlobal(name).(api.MutableGlobal).Set(value)
	}
	return in
}

// callBoth runs a function in wazero's interpreter and in the translation, checks that both agree, and returns the results.
func (r *rig) callBoth(name string, args ...uint64) ([]uint64, error) {
	r.t.Helper()
	ctx := r.t.Context()
	interpreted, translated := r.newInstance(r.module), r.newInstance(r.memory)
	defer interpreted.Close(ctx)
	defer translated.Close(ctx)
	want, wantErr := interpreted.ExportedFunction(name).Call(ctx, args...)
	got, err := translated.ExportedFunction(name).Call(ctx, args...)
	if len(want) > 0 && r.module.ExportedFunctions()[name].ResultTypes()[0] == api.ValueTypeI32 {
		want[0] = uint64(uint32(want[0])) // wazero leaves the upper half undefined
	}
	if !slices.Equal(got, want) || (err == nil) != (wantErr == nil) || errors.Is(err, errHost) != errors.Is(wantErr, errHost) {
		r.t.Fatalf("%s%#x: %#x, %v; wazero: %#x, %v", name, args, got, err, want, wantErr)
	}
	if err != nil && strings.Contains(err.Error(), "invalid memory address") {
		r.t.Fatalf("%s%#x raised a signal: %v", name, args, err)
	}
	if !bytes.Equal(readMemory(translated), readMemory(interpreted)) {
		r.t.Fatalf("%s%#x: the memories differ", name, args)
	}
	if got, want := translated.ExportedGlobal(meter.GlobalFuel).Get(), interpreted.ExportedGlobal(meter.GlobalFuel).Get(); got != want {
		r.t.Fatalf("%s%#x: fuel %d, want %d", name, args, got, want)
	}
	return got, err
}

func readMemory(in api.Module) []byte {
	all, _ := in.Memory().Read(0, in.Memory().Size())
	return all
}

// The translation must trap exactly where the interpreter does. The test moves a load and a store byte by byte across the end of the memory,
// and across the end of the 32-bit address space, where the address must not wrap around.
func TestBoundsOfMemory(t *testing.T) {
	t.Parallel()
	testtier.Long(t)
	r := newRig(t)
	for name, more := range map[string][]uint64{"JS_GetContextOpaque": nil, "JS_SetContextOpaque": {0x01020304}} {
		traps := 0
		const span = 512 // longer than the field's offset
		for back := uint64(1); back <= span; back++ {
			if _, err := r.callBoth(name, append([]uint64{uint64(r.pages)<<16 - back}, more...)...); err != nil {
				traps++
			}
			if _, err := r.callBoth(name, append([]uint64{1<<32 - back}, more...)...); err == nil {
				t.Errorf("%s: the address 2³² - %d wraps", name, back)
			}
		}
		if traps < 4 || traps == span {
			t.Errorf("%s: %d traps: the accesses do not cross the end", name, traps)
		}
	}
}

// Every export gets arguments that no correct caller would pass. That stands for a script that has corrupted the engine's heap.
// The translation must give the same results, traps, memory and fuel as the interpreter.
func TestWildArguments(t *testing.T) {
	t.Parallel()
	testtier.Long(t)
	r := newRig(t)
	random, end := rand.New(rand.NewPCG(1, 2)), uint64(r.pages)<<16
	exports, outcomes := r.module.ExportedFunctions(), map[string]int{}
	for _, name := range slices.Sorted(maps.Keys(exports)) {
		for range 20 {
			var args []uint64
			for _, kind := range exports[name].ParamTypes() {
				arg := [...]uint64{random.Uint64N(4), random.Uint64N(end), random.Uint64N(end), end - random.Uint64N(64), uint64(random.Uint32())}[random.IntN(5)]
				if kind == api.ValueTypeI64 {
					arg |= uint64(random.Int64N(18)-9) << 32 // the tag of a JSValue
				}
				args = append(args, arg)
			}
			_, err := r.callBoth(name, args...)
			switch {
			case err == nil:
				outcomes["result"]++
			case strings.Contains(err.Error(), "out of range"):
				outcomes["out of bounds"]++
			case strings.Contains(err.Error(), "interface conversion"):
				outcomes["bad indirect call"]++
			default:
				outcomes[err.Error()]++
			}
		}
	}
	t.Log(outcomes)
	for _, outcome := range []string{"result", "out of bounds", "bad indirect call", "trap: unreachable", "trap: " + errHost.Error()} {
		if outcomes[outcome] == 0 {
			t.Errorf("no call ended with %q", outcome)
		}
	}
}

func TestGrowth(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	for pages, fits := range map[uint64]bool{2: true, maxPages: false} {
		if block, err := r.callBoth("calloc", pages, 1<<16); err != nil || (block[0] != 0) != fits {
			t.Errorf("allocate %d pages: %v, %v; want success: %t", pages, block, err, fits)
		}
	}
}

// Calling a closed instance must fail, because its memory may already belong to another tenant.
func TestClosedInstance(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	in := r.newInstance(r.memory)
	malloc := in.ExportedFunction("malloc")
	r.failOnError(in.Close(t.Context()))
	if _, err := malloc.Call(t.Context(), 1); !errors.Is(err, errClosed) {
		t.Errorf("call a closed instance: %v, want errClosed", err)
	}
}
