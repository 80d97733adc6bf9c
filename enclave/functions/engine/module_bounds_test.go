package engine

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/meter"
	"github.com/claviger/claviger/enclave/functions/internal/wasi"
	w "github.com/claviger/claviger/enclave/functions/internal/wasmtest"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/tetratelabs/wazero"
)

// A WASI error number must not reveal how far an earlier call has grown the memory.
func TestHostFunctionsDoNotShowGrownMemory(t *testing.T) {
	t.Parallel()
	const errFault = "\x41\x15"
	m := exportsF("\x41\x00\x41\x80\x80\x04\x10\x00"+errFault+"\x47"+"\x41\x01\x40\x00\x1a", // clock_res_get(0, 65536) != errFault; grow
		w.Function{Module: wasi.Module, Name: "clock_res_get", Params: w.I32 + w.I32, Results: w.I32})
	m.Functions[0].Results = w.I32
	p := loadProgram(t, string(m.Bytes()))
	for range 3 {
		mustCall(t, p, "f", "[]", newHost())
	}
}

// The interpreter initializes every local on entry, so a short function with many locals must cost fuel for them.
func TestLocalsOfShortFunctionsAreCharged(t *testing.T) {
	t.Parallel()
	const calls, locals = 1000, 9000
	m := w.Module{Functions: []w.Function{{Name: "f", Code: strings.Repeat("\x10\x01", calls)}, {Locals: locals}}}
	res, err := loadProgram(t, string(m.Bytes())).Call(t.Context(), "f", []byte("[]"), newHost())
	if err != nil || res.Usage.Fuel <= fuelSlice {
		t.Errorf("%d calls cost %d: %v; want more than one slice of fuel", calls, res.Usage.Fuel, err)
	}
}

// Extism reads the output when the function ends, and does not wipe a block that is freed.
func TestOutputIsReadAtTheEnd(t *testing.T) {
	t.Parallel()
	const block = "\x23\x00" // global 0
	const alloc, set, free = "\x42\x01\x10\x00\x24\x00", block + "\x42\x01\x10\x01", block + "\x10\x02"
	store := func(digit string) string { return block + "\x41" + digit + "\x10\x03" }
	for name, code := range map[string]string{
		"filled later":       alloc + set + store("7"),
		"freed":              alloc + store("7") + set + free,
		"freed and replaced": alloc + set + store("7") + free + alloc + store("8") + free,
		"set twice":          alloc + store("6") + set + alloc + set + store("7"),
	} {
		m := exportsF(code, extismImport("alloc", w.I64, w.I64), extismImport("output_set", w.I64+w.I64, ""),
			extismImport("free", w.I64, ""), extismImport("store_u8", w.I64+w.I32, ""))
		m.Globals = []string{w.I64 + "\x01\x42\x00\x0b"}
		if got := mustCall(t, loadProgram(t, string(m.Bytes())), "f", "[]", newHost()); got != "7" {
			t.Errorf("%s: the output is %s, want 7", name, got)
		}
	}
}

// A module that acts as an interpreter reports its function names when it loads. A list of 2 MiB is refused.
func TestNamesOfAnInterpreterAreBounded(t *testing.T) {
	t.Parallel()
	const size = "\x42\x80\x80\x80\x01" // 2 MiB
	m := exportsF(size+"\x10\x00"+size+"\x10\x01", extismImport("alloc", w.I64, w.I64), extismImport("output_set", w.I64+w.I64, ""))
	m.Functions = []w.Function{{Name: exportLoad, Code: m.Functions[0].Code}, {Name: exportCall}}
	if _, err := engineFor(t).Load(t.Context(), Bundle{Code: m.Bytes()}); err == nil || !strings.Contains(err.Error(), "the list of names has") {
		t.Errorf("load a module with 2 MiB of names: %v, want a refusal of the list's size", err)
	}
}

// A load reserves memory three times. If any reservation fails, Load returns that error.
func TestFailedReservationEndsTheLoad(t *testing.T) {
	t.Parallel()
	e, full := engineFor(t), errors.New("full")
	for step := range 3 { // the meter, the compiler, the result
		calls, code := 0, exportsF(strings.Repeat("\x01", 20+step)).Bytes()
		_, err := e.Load(t.Context(), Bundle{Code: code, Reserve: func(int64, int64) error {
			if calls++; calls > step {
				return full
			}
			return nil
		}})
		if err != full {
			t.Errorf("reservation %d fails: Load returned %v, want %v", step, err, full)
		}
		if step < 2 && isCached(e, code) {
			t.Errorf("reservation %d failed, but the module was compiled", step)
		}
	}
}

// Only new modules of tenants wait for the compiler. The test holds the compiler's lock, so it is not parallel.
func TestModulesWaitForTheCompiler(t *testing.T) {
	e, known := engineFor(t), Bundle{Code: exportsF("\x01\x01\x01\x01").Bytes()}
	program := must(e.Load(t.Context(), known))
	if err := e.modules.compiler.Wait(t.Context(), "other"); err != nil {
		t.Fatal(err)
	}
	defer e.modules.compiler.Leave("other")
	if _, err := e.Compile(t.Context(), known); err != nil {
		t.Errorf("a compiled module: %v", err)
	}
	runtime.KeepAlive(program)
	if _, err := e.newModule(t.Context(), known, true); err != nil {
		t.Errorf("a module of the host's: %v", err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
	defer cancel()
	if _, err := e.Compile(ctx, Bundle{Code: exportsF("\x01\x01\x01\x01\x01").Bytes()}); !errors.Is(err, ErrDeadline) {
		t.Errorf("a new module: %v; want ErrDeadline", err)
	}
}

// buildRepetitiveModule builds a module whose functions each repeat a piece of code. Function 0 takes and returns 16 values.
func buildRepetitiveModule(functions int, before, piece string, times int, after string) w.Module {
	wide := strings.Repeat(w.I32, 16)
	m := exportsF("")
	m.Functions = append([]w.Function{{Params: wide, Results: wide, Code: "\x00"}, {Name: "f"}},
		slices.Repeat([]w.Function{{Params: w.I32, Code: before + strings.Repeat(piece, times) + after}}, functions)...)
	return m
}

// bulkyShapes returns the modules with the most compiled code for each byte of input.
func bulkyShapes(functions int) map[string]w.Module {
	fill, drop := strings.Repeat("\x20\x00", 16), strings.Repeat("\x1a", 16)
	return map[string]w.Module{
		"locals":         {Functions: append(slices.Repeat([]w.Function{{Locals: 9000}}, functions), w.Function{Name: "f"})},
		"wide calls":     buildRepetitiveModule(functions, fill, "\x10\x00", 1000, drop),
		"calls":          buildRepetitiveModule(functions, "", "\x10\x01", 1000, ""),
		"indirect calls": buildRepetitiveModule(functions, "", "\x20\x00\x11\x01\x00", 1000, ""),
		"conversions":    buildRepetitiveModule(functions, "\x20\x00\xad", "\xba\xb1", 1000, "\xa7\x24\x00"),
		"divisions":      buildRepetitiveModule(functions, "\x20\x00", "\x20\x00\x6d", 1000, "\x24\x00"),
		"loads":          buildRepetitiveModule(functions, "\x20\x00", "\x28\x02\x00", 1000, "\x24\x00"),
		"bits":           buildRepetitiveModule(functions, "\x20\x00", "\x67", 2000, "\x24\x00"),
		"tables":         buildRepetitiveModule(functions, "", fill[:6]+"\xfc\x0e\x00\x00", 200, ""),
		"wide returns":   {Functions: append(slices.Repeat([]w.Function{{Params: w.I32, Results: strings.Repeat(w.I32, 16), Code: fill + strings.Repeat("\x20\x00\x0d\x00", 300)}}, functions), w.Function{Name: "f"})},
		"segments":       {Functions: []w.Function{{Name: "f"}}, Data: slices.Repeat([]string{"\x01\x00"}, 2000*functions)},
	}
}

// Large frames grow a native stack to megabytes before a call counts as deep. An idle instance must not keep such a stack.
func TestIdleModulesKeepNoStacks(t *testing.T) {
	testtier.Long(t) // alone, because it measures the heap
	const calls, wide = 30, 16
	recurse := strings.Repeat("\x10\x00", calls) + // these results wait on the stack
		"\x20\x00\x04\x40\x20\x00\x41\x01\x6b\x10\x01\x1a\x0b" + strings.Repeat("\x7c", calls*wide-1)
	m := w.Module{Functions: []w.Function{
		{Results: strings.Repeat(w.I64, wide), Code: strings.Repeat("\x42\x01", wide)},
		{Params: w.I32, Results: w.I64, Code: recurse},
	}}
	descend := func(name string, depth int) w.Function {
		return w.Function{Name: name, Code: "\x41" + w.U(depth) + "\x10\x01\x1a"}
	}
	names := []string{"a", "b", "c"}
	for _, name := range names {
		m.Functions = append(m.Functions, descend(name, shallowDepth-10))
	}
	m.Functions = append(m.Functions, descend("deep", shallowDepth+10))
	p := loadProgram(t, string(m.Bytes()))
	before := int64(measureLiveHeap())
	mustCall(t, p, "deep", "[]", newHost())
	for _, name := range names {
		mustCall(t, p, name, "[]", newHost())
	}
	kept, in := int64(measureLiveHeap())-before, p.engine.pool.takeInstance(p)
	if in == nil {
		t.Fatal("no instance is idle")
	}
	defer in.close(t.Context())
	if in.hasDeepStacks || kept > in.size() {
		t.Errorf("the instance keeps %d bytes, and counts as %d", kept, in.size())
	}
}

// A compiled module takes at most 1.5 times its estimated size. The files in wazero's cache give the size of the machine code.
func TestSizeOfModulesIsNotTooLow(t *testing.T) {
	testtier.Long(t) // alone, because it measures the heap
	for name, shape := range bulkyShapes(10) {
		m, dir := must(meter.RewriteForeign(shape.Bytes())), t.TempDir()
		cache := must(wazero.NewCompilationCacheWithDir(dir))
		check := func(rc wazero.RuntimeConfig, estimate int) {
			before := int(measureLiveHeap())
			r := wazero.NewRuntimeWithConfig(t.Context(), rc.WithDebugInfoEnabled(false))
			defer r.Close(t.Context())
			compiled := must(r.CompileModule(t.Context(), m.Wasm))
			size := int(measureLiveHeap()) - before
			runtime.KeepAlive(compiled)
			for _, file := range must(filepath.Glob(filepath.Join(dir, "*", "*"))) {
				size += int(must(os.Stat(file)).Size())
			}
			if size > (moduleOverhead+estimate)*3/2 {
				t.Errorf("%s: %d bytes, and %d by estimate", name, size, estimate)
			}
		}
		check(wazero.NewRuntimeConfigInterpreter(), m.Size.Interpreted)
		if runtime.GOARCH == "amd64" {
			check(wazero.NewRuntimeConfigCompiler().WithCompilationCache(cache), m.Size.Compiled)
		}
		_ = cache.Close(t.Context())
	}
}

func TestBulkyModulesAreRefused(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	m := buildRepetitiveModule(100, "\x20\x00\xad", "\xba\xb1", 25_000, "\xa7\x24\x00")
	if _, err := engineFor(t).Load(t.Context(), Bundle{Code: gzipBytes(m.Bytes())}); !errors.Is(err, ErrTooLarge) {
		t.Errorf("load a bulky module: %v, want ErrTooLarge", err)
	}
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// nanosecondHost has a clock that advances by 7 ns at each reading.
type nanosecondHost struct {
	*testHost
	looks *int64
}

func (h nanosecondHost) Now() time.Time {
	*h.looks++
	return time.Unix(1_800_000_000, 7**h.looks)
}

// A module reads the clock before and after a cheap host call. It must not see the nanoseconds that have passed on the host's clock.
func TestModulesHaveNoFineGrainedClock(t *testing.T) {
	now := func(at string) string { return "\x41\x01\x42\x00\x41" + at + "\x10\x00\x1a" } // clock_time_get(monotonic, 0, at)
	const cancel = "\x42\x00\x10\x01\x1a"                                                 // fetch_cancel(0)
	const difference = "\x41\x08\x29\x03\x00\x41\x00\x29\x03\x00\x7d\xa7"                 // the function fails with it, unless it is 0
	for _, between := range []string{"", cancel} {                                        // the first is the control
		m := exportsF(now("\x00")+between+now("\x08")+difference,
			w.Function{Module: wasi.Module, Name: "clock_time_get", Params: w.I32 + w.I64 + w.I32, Results: w.I32},
			w.Function{Module: "extism:host/user", Name: "fetch_cancel", Params: w.I64, Results: w.I64})
		m.Functions[0].Results = w.I32
		if res, err := loadProgram(t, string(m.Bytes())).Call(t.Context(), "f", []byte("[]"), nanosecondHost{newHost(), new(int64)}); err != nil {
			t.Errorf("the module has measured nanoseconds, with %d counted host calls: %v", res.Usage.HostCalls, err)
		}
	}
}
