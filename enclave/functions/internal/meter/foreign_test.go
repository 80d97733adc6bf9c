package meter

import (
	"bytes"
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/tetratelabs/wazero"
	"github.com/tetratelabs/wazero/api"

	w "github.com/claviger/claviger/enclave/functions/internal/wasmtest"
)

const mutableI32 = "\x7f\x01\x41\x00\x0b"

func withCode(code string) w.Module {
	return w.Module{Functions: []w.Function{{Name: "f", Code: code}}, Globals: []string{mutableI32}}
}

// allFeatures uses the WebAssembly features that current compilers emit. Its function f returns 42.
var allFeatures = w.Module{
	Functions: []w.Function{
		{Name: "f", Results: w.I32, Code: "\x41\x00\x41\x00\x41\x01\xfc\x08\x00\x00\xfc\x09\x00" + // memory.init, data.drop
			"\x41\x01\xd2\x01\x26\x00" + // table[1] = ref.func 1
			"\x41\x01\x11\x81\x80\x80\x80\x00\x80\x80\x80\x80\x00\x6a" + // call_indirect with padded indices; add both results
			"\x41\x00\x2d\x00\x00\x6a\x23\x01\xa7\x6a"}, // add memory[0] and global 1
		{Results: w.I32 + w.I32, Code: "\x10\x02\x41\x0a\x41\x14\x0c\x00"},
		{Code: "\x42\x05\x24\x01"},
	},
	Tables: []string{"\x70\x00\x02"}, Globals: []string{mutableI32, "\x7e\x01\x42\x00\x0b"}, Start: "\x02",
	Elements: []string{"\x00\x41\x00\x0b\x01\x02", "\x07\x70\x01\xd2\x01\x0b"}, Data: []string{"\x01\x01\x07"},
}

// runMetered calls every export without parameters. It fails the test if the fuel ever rises, and returns the last result and the
// number of refuels.
func runMetered(t *testing.T, m *Module, rc wazero.RuntimeConfig, budget int) (result []uint64, refuels int, err error) {
	const slice = 1000
	ctx := t.Context()
	r := wazero.NewRuntimeWithConfig(ctx, rc.WithMemoryLimitPages(16))
	defer r.Close(ctx)
	var mod api.Module
	global := func(name string) api.MutableGlobal { return mod.ExportedGlobal(name).(api.MutableGlobal) }
	_, err = r.NewHostModuleBuilder(ModuleName).
		NewFunctionBuilder().WithFunc(func(context.Context) {
		if fuel := int64(global(GlobalFuel).Get()); fuel >= 0 {
			t.Errorf("refuel was called with %d left", fuel)
		}
		if refuels++; refuels > budget {
			panic(errStopped)
		}
		global(GlobalFuel).Set(slice)
	}).Export(ImportRefuel).
		NewFunctionBuilder().WithFunc(func(uint32) { panic(errStopped) }).Export(ImportTrap).Instantiate(ctx)
	if err != nil {
		t.Fatal(err)
	}
	if mod, err = r.InstantiateWithConfig(ctx, m.Wasm, wazero.NewModuleConfig().WithStartFunctions()); err != nil {
		return nil, 0, err
	}
	global(GlobalMaxDepth).Set(50)
	global(GlobalMaxPages).Set(4)
	for _, f := range append([]Function{{Name: ExportStart}}, m.Exports...) {
		if len(f.Params) > 0 || mod.ExportedFunction(f.Name) == nil {
			continue
		}
		result, err = mod.ExportedFunction(f.Name).Call(ctx)
		if int64(global(GlobalFuel).Get()) > slice || global(GlobalMaxDepth).Get() != 50 || global(GlobalMaxPages).Get() != 4 {
			t.Errorf("%s has written the meter's globals", f.Name)
		}
		if depth := global(GlobalDepth).Get(); err == nil && depth != 0 {
			t.Errorf("%s has left the depth at %d", f.Name, int32(depth))
		}
		global(GlobalDepth).Set(0)
	}
	return result, refuels, err
}

func TestForeignFeatures(t *testing.T) {
	t.Parallel()
	m, err := RewriteForeign(allFeatures.Bytes())
	if err != nil {
		t.Fatal(err)
	}
	if !m.Start || !m.SingleUse || len(m.Globals) != 2 {
		t.Errorf("start %v, single use %v, globals %v; want true, true and 2 globals", m.Start, m.SingleUse, m.Globals)
	}
	for _, rc := range []wazero.RuntimeConfig{wazero.NewRuntimeConfig(), wazero.NewRuntimeConfigInterpreter()} {
		if got, _, err := runMetered(t, m, rc, 10); err != nil || !slices.Equal(got, []uint64{42}) {
			t.Errorf("f() = %v, %v; want 42", got, err)
		}
	}
}

// The meter has a fast path for short copies. It must give the same result as memory.copy, and trap in the same cases.
func TestShortCopies(t *testing.T) {
	t.Parallel()
	const size = 1 << 16
	copier := w.Function{Name: "copy", Params: w.I32 + w.I32 + w.I32, Code: "\x20\x00\x20\x01\x20\x02\xfc\x0a\x00\x00"}
	m, err := RewriteForeign(w.Module{Functions: []w.Function{copier}}.Bytes())
	if err != nil {
		t.Fatal(err)
	}
	places := []uint32{0, 1, 3, 8, 15, 17, size - 18, size - 16, size - 9, size - 3, size - 1, size, size + 1, 1<<32 - 8, 1<<32 - 1}
	before := make([]byte, size)
	for i := range before {
		before[i] = byte(i)
	}
	for _, rc := range []wazero.RuntimeConfig{wazero.NewRuntimeConfig(), wazero.NewRuntimeConfigInterpreter()} {
		ctx := t.Context()
		r := wazero.NewRuntimeWithConfig(ctx, rc)
		defer r.Close(ctx)
		if _, err := r.NewHostModuleBuilder(ModuleName).NewFunctionBuilder().WithFunc(func() {}).Export(ImportRefuel).
			NewFunctionBuilder().WithFunc(func(uint32) {}).Export(ImportTrap).Instantiate(ctx); err != nil {
			t.Fatal(err)
		}
		mod, err := r.Instantiate(ctx, m.Wasm)
		if err != nil {
			t.Fatal(err)
		}
		memory, _ := mod.Memory().Read(0, size)
		f, want := mod.ExportedFunction("copy"), make([]byte, size)
		for _, to := range places {
			for _, from := range places {
				for n := range uint64(19) {
					copy(memory, before)
					_, err := f.Call(ctx, uint64(to), uint64(from), n)
					if fits := uint64(max(to, from))+n <= size; fits != (err == nil) {
						t.Fatalf("copy(%d, %d, %d): %v; want success: %t", to, from, n, err, fits)
					} else if fits {
						copy(want, before)
						copy(want[to:], before[from:][:n])
						if !bytes.Equal(memory, want) {
							t.Fatalf("copy(%d, %d, %d) is wrong", to, from, n)
						}
					}
				}
			}
		}
	}
}

// With many live values, wazero's compiler must compute the same remainders as its interpreter, also when they are rewritten as
// calls.
func TestRemainders(t *testing.T) {
	t.Parallel()
	random := rand.New(rand.NewPCG(1, 2))
	for locals := 20; locals < 40; locals++ {
		get := func() string { return "\x20" + w.U(random.IntN(locals)) }
		var code, sum string
		for i := range locals { // memory[0] is 0, but the compiler does not know that
			code += "\x41\x00\x28\x02\x00\x41" + w.U(1<<21+random.IntN(1<<26)) + "\x6a\x21" + w.U(i)
			sum += "\x20" + w.U(i) + "\x73"
		}
		for range 60 {
			a, b, op := get(), get()+"\x41\x10\x76\x41\x01\x72", remainderOps[random.IntN(4)] // b>>16 | 1
			rest := a + b + string([]byte{op})
			if op > 0x80 {
				rest = a + "\xac" + b + "\xac" + string([]byte{op}) + "\xa7"
			}
			code += rest + get() + "\x6b\x21" + w.U(random.IntN(locals))
		}
		m, err := parseAndValidate(w.Module{Functions: []w.Function{{Name: "f", Results: w.I32, Locals: locals, Code: code + "\x41\x00" + sum}}}.Bytes())
		if err != nil {
			t.Fatal(err)
		}
		m.addGlobals()
		run := func(callRemainders bool, rc wazero.RuntimeConfig) uint64 {
			m.Wasm = m.rewrite(callRemainders)
			result, _, err := runMetered(t, &m.Module, rc, 10)
			if err != nil {
				t.Fatal(err)
			}
			return result[0]
		}
		want := run(false, wazero.NewRuntimeConfigInterpreter())
		if here, called := run(wrongRemainders, wazero.NewRuntimeConfig()), run(true, wazero.NewRuntimeConfig()); here != want || called != want {
			t.Errorf("%d locals: %#x, and %#x with calls, want %#x", locals, here, called, want)
		}
	}
}

// Code costs fuel in proportion to the instructions that it runs, whether it is straight, has jumps or empty loops, or is one long loop.
func TestLongCodeIsCharged(t *testing.T) {
	t.Parallel()
	work := strings.Repeat("\x41\x00\x1a", 100) // 200 instructions
	for name, code := range map[string]string{
		"straight":            strings.Repeat(work, 500),
		"jumps over charges":  strings.Repeat("\x02\x40"+work+"\x0c\x00"+work[:30]+"\x0b", 500),
		"empty loops between": strings.Repeat(work+"\x03\x40\x0b", 500),
		"one long turn":       "\x03\x40" + work + "\x23\x00\x41\x01\x6a\x24\x00\x23\x00\x41\xf4\x03\x49\x0d\x00\x0b", // 500 times
	} {
		m, err := RewriteForeign(withCode(code).Bytes())
		if err != nil {
			t.Fatal(err)
		}
		// 100,000 instructions cost 3125 units.
		if _, refuels, err := runMetered(t, m, wazero.NewRuntimeConfigInterpreter(), 100); err != nil || refuels < 4 || refuels > 6 {
			t.Errorf("%s: %d refuels, %v; want 4 to 6", name, refuels, err)
		}
	}
}

// refused maps a part of the expected error message to a module that RewriteForeign must refuse.
var refused = map[string]w.Module{
	"global 1 does not exist":   withCode("\x42\x3f\x24\x01"), // after rewriting, global 1 would be the fuel
	"function 1 does not exist": withCode("\x10\x01"),
	"type 1 does not exist":     withCode("\x02\x01\x0b"),
	"a branch leaves":           withCode("\x0c\x01"),
	"trailing bytes":            withCode("\x0b\x01"),
	"invalid":                   withCode("\x42\x00\x24\x00"),
	"-mno-simd128":              withCode("\xfd\x0c"),
	"-mno-atomics":              {Memories: []string{"\x03\x01\x01"}},
	"-fno-exceptions":           withCode("\x06\x40\x0b"),
	"-mno-tail-call":            withCode("\x12\x00"),
	"64-bit memory":             {Memories: []string{"\x04\x01"}},
	"multiple memories":         {Memories: []string{"\x00\x01", "\x00\x01"}},
	"-mno-extended-const":       {Globals: []string{"\x7f\x00\x41\x01\x41\x01\x6a\x0b"}},
	"which is reserved":         {Imports: []w.Function{{Module: ModuleName, Name: ImportRefuel}}},
	"a reserved name":           {Functions: []w.Function{{Name: GlobalFuel}}},
	"function 9 does not exist": {Tables: []string{"\x70\x00\x01"}, Elements: []string{"\x00\x41\x00\x0b\x01\x09"}},
	"entries in a table":        {Tables: []string{"\x70\x00" + w.U(1<<27)}},
	"locals in one function":    {Functions: []w.Function{{Locals: 1 << 31}}},
	"locals, and the limit":     {Functions: slices.Repeat([]w.Function{{Locals: 9000}}, 300)},
	"nested blocks":             withCode(strings.Repeat("\x02\x40", 70_000)),
	"outside the initial":       {Data: []string{"\x00\x41\x7f\x0b\x01x"}},
	"a data segment outside":    {Data: []string{"\x00\x41\xff\xff\x03\x0b\x02xy"}},
	"truncated":                 {Data: []string{"\x01" + w.U(1<<31)}},
}

func TestForeignRefusals(t *testing.T) {
	t.Parallel()
	for want, m := range refused {
		if _, err := RewriteForeign(m.Bytes()); !errors.Is(err, ErrModule) || !strings.Contains(err.Error(), want) {
			t.Errorf("%v, want %q", err, want)
		}
	}
	if _, err := RewriteForeign([]byte("\x00asm\x0d\x00\x01\x00")); err == nil || !strings.Contains(err.Error(), "wasip2") {
		t.Errorf("a component: %v; want a refusal that names wasip2", err)
	}
	// This module writes to a global that does not exist until the meter adds its own.
	writesFuel := bytes.Replace(sampleModule(), append([]byte{opGlobalSet}, paddedZero...), []byte{0xac, opGlobalSet, 0x82, 0x80, 0x80, 0}, 1)
	if _, err := Rewrite(writesFuel); err == nil || !strings.Contains(err.Error(), "global 2 does not exist") {
		t.Errorf("Rewrite of an invalid module: %v; want a refusal of global 2", err)
	}
}

// FuzzRewriteForeign checks that only valid modules are accepted, that the output is valid, and that it cannot reach its fuel.
func FuzzRewriteForeign(f *testing.F) {
	f.Add(allFeatures.Bytes())
	f.Add(sampleModule())
	f.Add(withCode("\x03\x40\x10\x00\x41\x00\x0e\x01\x00\x01\x0b").Bytes())
	for _, m := range refused {
		f.Add(m.Bytes())
	}
	f.Fuzz(func(t *testing.T, wasm []byte) {
		m, err := RewriteForeign(wasm)
		if err != nil {
			return
		}
		input, _ := parseAndValidate(wasm)
		r := wazero.NewRuntimeWithConfig(t.Context(), wazero.NewRuntimeConfigInterpreter())
		defer r.Close(t.Context())
		for name, module := range map[string][]byte{"input": assembleModule(&input.raw), "output": m.Wasm} { // without custom sections
			if _, err := r.CompileModule(t.Context(), module); err != nil {
				t.Fatalf("the %s is invalid: %v", name, err)
			}
		}
		_, _, _ = runMetered(t, m, wazero.NewRuntimeConfigInterpreter(), 10) // traps are fine
	})
}

// slowShapes returns the modules that are slowest to compile with wazero, as far as is known. Their size grows with n.
func slowShapes(n int) map[string]w.Module {
	const locals = 100
	var set, use string
	for i := range locals {
		set, use = set+"\x20\x00\x28\x02\x00\x21"+w.U(i+1), use+"\x20\x00\x20"+w.U(i+1)+"\x36\x02\x00"
	}
	times := strings.Repeat
	one := func(locals, globals int, code string) w.Module {
		return w.Module{Functions: []w.Function{{Params: w.I32, Locals: locals, Code: code}}, Globals: slices.Repeat([]string{mutableI32}, globals)}
	}
	return map[string]w.Module{
		"ifs":           one(0, 0, times("\x20\x00\x04\x40\x0b", n)),
		"ifs, locals":   one(locals, 0, set+times("\x20\x00\x04\x40\x0b", n)+use),
		"loops, locals": one(locals, 0, set+times("\x03\x40", n/8)+use+set+times("\x20\x00\x0d\x00\x0b", n/8)),
		"branches":      one(locals, 0, "\x02\x40"+times("\x20\x00\x0d\x00", n)+set+"\x0b"+use),
		"br_table":      one(locals, 0, "\x02\x40\x02\x40\x20\x00\x0d\x00"+set+"\x20\x00\x0e"+w.U(n)+times("\x00", n+1)+"\x0b\x0b"+use),
		"calls":         one(0, 100, times("\x20\x00\x10\x00", n)),
		"tables":        {Functions: []w.Function{{Params: w.I32, Code: times("\x20\x00\x20\x00\x11\x00\x00", n)}}, Tables: []string{"\x70\x00\x01"}},
		"wide calls":    {Functions: []w.Function{{Params: times(w.I32, 16), Results: times(w.I32, 16), Code: times("\x20\x00", 16) + times("\x10\x00", n)}}},
		"charges":       one(locals, 0, set+"\x20\x00"+times("\x40\x00", 4*n)+"\x1a"+use),
		"live values":   one(0, 1, times("\x20\x00\x28\x02\x00", 4*n)+times("\x6a", 4*n-1)+"\x24\x00"),
		"conversions":   one(0, 1, "\x20\x00"+times("\xb8\xab", 4*n)+"\x24\x00"),
	}
}

func TestSlowShapesAreRefused(t *testing.T) {
	t.Parallel()
	for name, m := range slowShapes(60_000) {
		if _, err := RewriteForeign(m.Bytes()); err == nil || !strings.Contains(err.Error(), "to compile") {
			t.Errorf("%s: %v; want a refusal because of the cost to compile", name, err)
		}
	}
}

// BenchmarkCompileCost compiles each shape at nearly the largest size that is accepted. It reports the time as a part of the estimate.
func BenchmarkCompileCost(b *testing.B) {
	for name := range slowShapes(1) {
		b.Run(name, func(b *testing.B) {
			var largest []byte
			for n := 1000; ; n += n / 4 {
				wasm := slowShapes(n)[name].Bytes()
				if _, err := RewriteForeign(wasm); err != nil {
					break
				}
				largest = wasm
			}
			m, _ := parseAndValidate(largest)
			estimate, _ := m.compileCost(m.bodies[0])
			for b.Loop() {
				out, _ := RewriteForeign(largest)
				r := wazero.NewRuntime(b.Context())
				if _, err := r.CompileModule(b.Context(), out.Wasm); err != nil {
					b.Fatal(err)
				}
				_ = r.Close(b.Context())
			}
			b.ReportMetric(float64(b.Elapsed()/time.Duration(b.N))/estimate, "of-estimate")
		})
	}
}
