package meter

import (
	"bytes"
	"context"
	"errors"
	"testing"

	quickjs "github.com/aperturerobotics/go-quickjs-wasi-reactor"
	"github.com/tetratelabs/wazero"
	"github.com/tetratelabs/wazero/api"
)

// paddedZero is index 0 as linkers write it when they leave relocations uncompressed.
var paddedZero = []byte{0x80, 0x80, 0x80, 0x80, 0x00}

// sampleModule is a small module: one global stack pointer at 1000, one page of memory, a table of one function, and
//
//	0 spin()                endless loop
//	1 deep(n i32) i32       n == 0 ? 0 : deep(n-1)+1, with an explicit return and a branch to the function's label
//	2 push(n i32)           sp -= n, with a padded index
//	3 size() i32            memory.size
//	4 grow(n i32) i32       memory.grow
//	5 slot(i i32) i64       call_indirect through table slot i, with the type of a C function
//	6 copy(to, from, n i32) memory.copy
//	7 fill(to, v, n i32)    memory.fill
func sampleModule() []byte {
	cat := func(parts ...[]byte) []byte { return bytes.Join(parts, nil) }
	vec := func(items ...[]byte) []byte { return append([]byte{byte(len(items))}, cat(items...)...) }
	body := func(code ...byte) []byte { return append([]byte{byte(len(code) + 2), 0}, append(code, opEnd)...) }
	name := func(s string, index byte) []byte { return append(append([]byte{byte(len(s))}, s...), kindFunc, index) }
	out := append([]byte(nil), magic...)
	add := func(id byte, body []byte) { out = appendSection(out, id, body) }
	add(secType, vec([]byte{0x60, 0, 0}, []byte{0x60, 1, typeI32, 1, typeI32}, []byte{0x60, 1, typeI32, 0},
		[]byte{0x60, 0, 1, typeI32}, []byte{0x60, 1, typeI32, 1, typeI64},
		[]byte{0x60, 4, typeI32, typeI64, typeI32, typeI32, 1, typeI64}, []byte{0x60, 3, typeI32, typeI32, typeI32, 0}))
	add(secFunction, vec([]byte{0}, []byte{1}, []byte{2}, []byte{3}, []byte{1}, []byte{4}, []byte{6}, []byte{6}))
	add(secTable, vec([]byte{0x70, 1, 1, 1}))
	add(secMemory, vec([]byte{0, 1}))
	add(secGlobal, vec([]byte{typeI32, 1, opI32Const, 0xe8, 0x07, opEnd}))
	add(secExport, vec(name("spin", 0), name("deep", 1), name("push", 2), name("size", 3), name("grow", 4), name("slot", 5), name("copy", 6), name("fill", 7)))
	add(secElement, vec([]byte{0, opI32Const, 0, opEnd, 1, 0}))
	add(secCode, vec(
		body(opLoop, blockEmpty, opBr, 0, opEnd),
		body(opLocalGet, 0, 0x45, opIf, blockEmpty, opI32Const, 0, opReturn, opEnd, // n == 0: return
			opLocalGet, 0, opI32Const, 1, opI32Sub, opCall, 1, opI32Const, 1, opI32Add, opBr, 0),
		body(cat([]byte{opGlobalGet, 0, opLocalGet, 0, opI32Sub, opGlobalSet}, paddedZero)...),
		body(opMemorySize, 0), body(opLocalGet, 0, opMemoryGrow, 0),
		body(opI32Const, 1, opI64Const, 2, opI32Const, 3, opI32Const, 4, opLocalGet, 0, opCallInd, 5, 0),
		body(opLocalGet, 0, opLocalGet, 1, opLocalGet, 2, opPrefixFC, bulkCopy, 0, 0),
		body(opLocalGet, 0, opLocalGet, 1, opLocalGet, 2, opPrefixFC, bulkFill, 0)))
	return out
}

type rig struct {
	mod     api.Module
	refuels int
	budget  int // refuels granted before the host panics
	trapped Trap
	pages   uint64 // that the host allows when a module wants more
}

var errStopped = errors.New("stopped")

func newRig(t *testing.T, corrections ...Correction) *rig {
	t.Helper()
	res, err := RewriteCorrected(sampleModule(), corrections)
	if err != nil {
		t.Fatal(err)
	}
	if res.CallSlot != 1 || res.RejectSlot != 2 || res.MemoryMin != 1 {
		t.Fatalf("the rewritten module is %+v, want CallSlot 1, RejectSlot 2 and MemoryMin 1", res)
	}
	ctx, g := t.Context(), &rig{}
	r := wazero.NewRuntimeWithConfig(ctx, wazero.NewRuntimeConfigInterpreter())
	b := r.NewHostModuleBuilder(ModuleName)
	b.NewFunctionBuilder().WithFunc(func(_ context.Context, m api.Module) {
		if g.refuels++; g.refuels > g.budget {
			panic(errStopped)
		}
		m.ExportedGlobal(GlobalFuel).(api.MutableGlobal).Set(100)
	}).Export(ImportRefuel)
	b.NewFunctionBuilder().WithFunc(func(code uint32) {
		if g.trapped = Trap(code); g.trapped != TrapPages {
			panic(errStopped)
		}
		g.setGlobal(GlobalMaxPages, max(g.pages, g.readGlobal(GlobalMaxPages)))
	}).Export(ImportTrap)
	b.NewFunctionBuilder().WithFunc(func(a uint32, b uint64, c, d uint32) uint64 {
		return uint64(a) + 10*b + 100*uint64(c) + 1000*uint64(d)
	}).Export(ImportCall)
	b.NewFunctionBuilder().WithFunc(func(uint32, uint64, uint64, uint32, uint32) {}).Export(ImportReject)
	if _, err := b.Instantiate(ctx); err != nil {
		t.Fatal(err)
	}
	if g.mod, err = r.InstantiateWithConfig(ctx, res.Wasm, wazero.NewModuleConfig()); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = r.Close(context.Background()) })
	g.setGlobal(GlobalMaxDepth, 50)
	g.setGlobal(GlobalMaxPages, 4)
	g.setGlobal(GlobalFuel, 100)
	return g
}

func (g *rig) setGlobal(name string, v uint64) { g.mod.ExportedGlobal(name).(api.MutableGlobal).Set(v) }
func (g *rig) readGlobal(name string) uint64   { return g.mod.ExportedGlobal(name).Get() }

func (g *rig) callExport(t *testing.T, fn string, args ...uint64) (uint64, error) {
	t.Helper()
	res, err := g.mod.ExportedFunction(fn).Call(t.Context(), args...)
	if err != nil || len(res) == 0 {
		return 0, err
	}
	return res[0], nil
}

func TestFuelStopsLoops(t *testing.T) {
	t.Parallel()
	g := newRig(t)
	g.budget = 7
	if _, err := g.callExport(t, "spin"); !errors.Is(err, errStopped) || g.refuels != 8 {
		t.Errorf("spin returned %v after %d refuels, want errStopped after 8", err, g.refuels)
	}
}

// The meter allows the rig's 50 nested frames, traps at the next one, and charges fuel for recursion.
func TestDepth(t *testing.T) {
	t.Parallel()
	g := newRig(t)
	g.budget = 10
	for _, n := range []uint64{0, 1, 49} {
		if got, err := g.callExport(t, "deep", n); err != nil || got != n {
			t.Errorf("deep(%d) = %d, %v; want %d", n, got, err, n)
		}
		if d := g.readGlobal(GlobalDepth); d != 0 {
			t.Errorf("depth %d at rest: a way out of the function misses its decrement", d)
		}
	}
	if _, err := g.callExport(t, "deep", 50); !errors.Is(err, errStopped) || g.trapped != TrapDepth {
		t.Errorf("deep(50): %v, trap %d; want TrapDepth", err, g.trapped)
	}
	g = newRig(t)
	g.setGlobal(GlobalMaxDepth, 1<<20)
	if _, err := g.callExport(t, "deep", 150); !errors.Is(err, errStopped) || g.refuels != 1 {
		t.Errorf("recursion is not charged: %v, %d refuels", err, g.refuels)
	}
}

// TestStackGuard moves the stack pointer to its limit and below, also beyond zero where it wraps.
// The pointer starts at 1000, and the stack spans the addresses 100 to 1000.
func TestStackGuard(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		push uint64
		ok   bool
	}{{0, true}, {900, true}, {901, false}, {1000, false}, {1001, false}, {5000, false}, {0xfffffc18, false} /* up, to 2000 */} {
		g := newRig(t)
		g.setGlobal(GlobalStackLow, 100)
		g.setGlobal(GlobalStackSize, 900)
		_, err := g.callExport(t, "push", tc.push)
		if (err == nil) != tc.ok {
			t.Errorf("push(%d): %v, want success: %t", tc.push, err, tc.ok)
		}
		if !tc.ok && (!errors.Is(err, errStopped) || g.trapped != TrapStack) {
			t.Errorf("push(%d): %v, trap %d; want TrapStack", tc.push, err, g.trapped)
		}
	}
}

// A module sees its own page count, whatever the size of the real memory. grow returns the previous count, or 0xffffffff if the request
// exceeds the rig's limit of 4 pages.
func TestVirtualMemory(t *testing.T) {
	t.Parallel()
	g := newRig(t)
	steps := []struct {
		fn         string
		arg        uint64
		want       uint64
		real, flag uint64 // real pages and the denied flag afterwards
	}{
		{"size", 0, 1, 1, 0}, {"grow", 2, 1, 3, 0}, {"grow", 0, 3, 3, 0}, {"grow", 2, 0xffffffff, 3, 1}, {"size", 0, 3, 3, 1},
		{"grow", 0xffffffff, 0xffffffff, 3, 1}, {"grow", 1, 3, 4, 1}, {"size", 0, 4, 4, 1},
	}
	run := func() {
		for i, s := range steps {
			var args []uint64
			if s.fn == "grow" {
				args = append(args, s.arg)
			}
			got, err := g.callExport(t, s.fn, args...)
			if err != nil || got != s.want || g.readGlobal(GlobalDenied) != s.flag {
				t.Errorf("step %d, %s(%d) = %d %v, denied %d; want %d, denied %d", i, s.fn, s.arg, int32(got), err, g.readGlobal(GlobalDenied), int32(s.want), s.flag)
			}
			if real := uint64(g.mod.Memory().Size()) >> 16; real < s.real {
				t.Errorf("step %d: %d real pages; want at least %d", i, real, s.real)
			}
		}
	}
	run()
	// The same again in the same instance, as after a reset: the module cannot tell that its memory is larger already.
	g.setGlobal(GlobalPages, 1)
	g.setGlobal(GlobalDenied, 0)
	run()
	if real := g.mod.Memory().Size() >> 16; real != 4 {
		t.Errorf("%d real pages; want 4", real)
	}
	g.pages = 6 // the host allows more
	if got, err := g.callExport(t, "grow", 2); err != nil || got != 4 || g.readGlobal(GlobalPages) != 6 {
		t.Errorf("grow(2) = %d, %v and %d pages; want 4 and 6 pages", got, err, g.readGlobal(GlobalPages))
	}
	if got, err := g.callExport(t, "grow", 1); err != nil || uint32(got) != 1<<32-1 {
		t.Errorf("grow beyond the host's limit = %d, %v; want -1", got, err)
	}
}

// The rewritten memory.copy and memory.fill give the same results, and cost fuel in proportion to their length.
func TestBulk(t *testing.T) {
	t.Parallel()
	const size = 16 << 16
	g := newRig(t)
	g.setGlobal(GlobalMaxPages, size>>16)
	if _, err := g.callExport(t, "grow", size>>16-1); err != nil {
		t.Fatal(err)
	}
	mem, _ := g.mod.Memory().Read(0, size)
	for i := range mem {
		mem[i] = byte(i * i >> 7)
	}
	want := bytes.Clone(mem)
	for _, c := range []struct{ to, from, n uint32 }{
		{5, 9, 0}, {5, 9, 100}, {9, 5, 100}, {0, 1, bulkPiece}, {1, 0, bulkPiece + 1}, {1000, 0, size - 1000}, {0, 1000, size - 1000},
		{size / 2, 0, size / 2}, {0, size / 2, size / 2}, {3 * bulkPiece / 2, 0, 5 * bulkPiece / 2}, {7, 7, 3 * bulkPiece}, {size, size, 0},
	} {
		g.setGlobal(GlobalFuel, size)
		if _, err := g.callExport(t, "copy", uint64(c.to), uint64(c.from), uint64(c.n)); err != nil {
			t.Fatal(err)
		}
		copy(want[c.to:], want[c.from:c.from+c.n])
		if !bytes.Equal(mem, want) {
			t.Fatalf("copy(%d, %d, %d) is wrong", c.to, c.from, c.n)
		}
		if paid := size - uint32(g.readGlobal(GlobalFuel)); paid != c.n>>bulkFuelShift {
			t.Errorf("copy(%d, %d, %d) costs %d; want %d", c.to, c.from, c.n, paid, c.n>>bulkFuelShift)
		}
		g.setGlobal(GlobalFuel, size)
		if _, err := g.callExport(t, "fill", uint64(c.to), uint64(c.n%251), uint64(c.n)); err != nil {
			t.Fatal(err)
		}
		for i := range c.n {
			want[c.to+i] = byte(c.n % 251)
		}
		if paid := size - uint32(g.readGlobal(GlobalFuel)); !bytes.Equal(mem, want) || paid != c.n>>bulkFuelShift {
			t.Fatalf("fill(%d, %d) is wrong, or costs %d", c.to, c.n, paid)
		}
		for i := range mem { // something to copy
			mem[i] ^= byte(i * 7 >> 3)
			want[i] = mem[i]
		}
	}
	for _, fn := range []string{"copy", "fill"} {
		g.setGlobal(GlobalFuel, 100)
		if _, err := g.callExport(t, fn, 1, 0, size-1); !errors.Is(err, errStopped) {
			t.Errorf("%s without fuel: %v; want errStopped", fn, err)
		}
		g.setGlobal(GlobalFuel, size)
		for _, c := range [][3]uint64{{1, 0, size}, {size + 1, 0, 0}, {1 << 31, 0, 1 << 31}, {0, 0, 1<<32 - 1}} {
			if _, err := g.callExport(t, fn, c[0], c[1], c[2]); err == nil {
				t.Errorf("%s%d is out of bounds, but did not trap", fn, c)
			}
		}
	}
}

// Rewrite adds the host's function to the table, in slot 1. The rig's function returns its arguments 1 to 4 as the digits of 4321.
func TestCallSlot(t *testing.T) {
	t.Parallel()
	g := newRig(t)
	if got, err := g.callExport(t, "slot", 1); err != nil || got != 1+20+300+4000 {
		t.Errorf("slot(1) = %d, %v; want 4321", got, err)
	}
	if _, err := g.callExport(t, "slot", 0); err == nil {
		t.Error("a function of another type was called")
	}
	if _, err := g.callExport(t, "slot", 3); err == nil {
		t.Error("a slot beyond the table was called")
	}
}

// TestCorrections makes deep(n) give 2n, with more instructions than before.
func TestCorrections(t *testing.T) {
	t.Parallel()
	c := Correction{Fault: "deep", Old: []byte{opCall, 1, opI32Const, 1, opI32Add}, New: []byte{opCall, 1, opI32Const, 1, opI32Add, opI32Const, 1, opI32Add}}
	g := newRig(t, c)
	if got, err := g.callExport(t, "deep", 5); err != nil || got != 10 {
		t.Errorf("%d, %v; want 10", got, err)
	}
	for name, old := range map[string][]byte{"absent": {opCall, 99}, "there twice": {opI32Const, 1}, "across functions": {opEnd, 6, 0}} {
		if res, err := RewriteCorrected(sampleModule(), []Correction{{Fault: name, Old: old}}); res != nil || !errors.Is(err, ErrModule) {
			t.Errorf("instructions that are %s: %v, want ErrModule", name, err)
		}
	}
}

// TestNumbers encodes and decodes LEB128 numbers at the boundaries between lengths.
func TestNumbers(t *testing.T) {
	t.Parallel()
	for _, v := range []uint32{0, 1, 0x7f, 0x80, 0x3fff, 0x4000, 1<<28 - 1, 1 << 28, 1<<32 - 1} {
		r := &reader{b: appendU32(nil, v)}
		if got := r.u32(); got != v || r.expectEnd() != nil {
			t.Errorf("%d is read as %d, %v", v, got, r.err)
		}
	}
	for v, n := range map[int64]int{0: 1, 63: 1, 64: 2, -64: 1, -65: 2, 8191: 2, 8192: 3, -8192: 2, -8193: 3} {
		if b := appendS64(nil, v); len(b) != n {
			t.Errorf("%d has %d bytes, want %d", v, len(b), n)
		}
	}
	for name, b := range map[string][]byte{"33 bits": {0xff, 0xff, 0xff, 0xff, 0x1f}, "6 bytes": {0x80, 0x80, 0x80, 0x80, 0x80, 0}, "cut": {0x80}} {
		r := &reader{b: b}
		r.u32()
		if r.err == nil {
			t.Errorf("a number of %s is accepted", name)
		}
	}
}

// The reader accepts the numeric opcodes up to the last sign extension, and refuses those of unsupported features.
func TestKnownInstructions(t *testing.T) {
	t.Parallel()
	for op, ok := range map[byte]bool{0x44: true, 0x45: true, 0xc4: true, 0xc5: false, 0x06: false, 0x12: false, 0x1c: false, 0x26: false, 0x3e: true, 0xd0: false} {
		r := &reader{b: make([]byte, 16)}
		r.skipImmediates(op)
		if (r.err == nil) != ok {
			t.Errorf("instruction %#x: %v; want it accepted: %t", op, r.err, ok)
		}
	}
}

// Rewrite refuses malformed modules, and those with features that a snapshot or the stack guard would miss.
func TestRefusals(t *testing.T) {
	t.Parallel()
	replace := func(old, new []byte) []byte {
		out := bytes.Replace(sampleModule(), old, new, 1)
		if bytes.Equal(out, sampleModule()) {
			t.Fatalf("%x does not occur", old)
		}
		return out
	}
	for name, wasm := range map[string][]byte{
		"empty":             {},
		"text":              []byte("(module)"),
		"version 2":         replace(magic, []byte("\x00asm\x02\x00\x00\x00")),
		"trailing":          append(sampleModule(), 0xff),
		"truncated":         sampleModule()[:len(sampleModule())-1],
		"immutable pointer": replace([]byte{typeI32, 1, opI32Const, 0xe8}, []byte{typeI32, 0, opI32Const, 0xe8}),
		"growing table":     replace([]byte{0x70, 1, 1, 1}, []byte{0x70, 1, 1, 9}),
		"table.set":         replace([]byte{opLocalGet, 0, opMemoryGrow, 0}, []byte{opLocalGet, 0, 0x26, 0}),
		"memory.init":       replace([]byte{opI64Const, 2, opI32Const, 3}, []byte{opPrefixFC, 8, 0, 0}),
		"SIMD":              replace([]byte{opI64Const, 2, opI32Const, 3}, []byte{0xfd, 0x0c, 0, 0}),
		"atomics":           replace([]byte{opI64Const, 2, opI32Const, 3}, []byte{0xfe, 0x10, 2, 0}),
		"start function":    append(sampleModule(), secStart, 1, 0),
		"sections twice":    append(sampleModule(), secMemory, 3, 1, 0, 1),
		"the last one too":  append(sampleModule(), secCode, 1, 0),
		"a later section":   append(sampleModule(), secDataCount, 1, 0),
		"an unknown type":   replace([]byte{2, 3, 1, 4}, []byte{2, 3, 1, 7}),
	} {
		if res, err := Rewrite(wasm); res != nil || !errors.Is(err, ErrModule) {
			t.Errorf("%s: Rewrite returned %v, want ErrModule", name, err)
		}
	}
}

// TestEngine checks what the rest of the engine assumes of the pinned module.
func TestEngine(t *testing.T) {
	t.Parallel()
	res, err := Rewrite(quickjs.QuickJSWASM)
	if err != nil {
		t.Fatal(err)
	}
	if res.CallSlot != 0x244 || res.MemoryMin != 3 { // a correction calls that slot
		t.Errorf("a table of %d, memory of %d pages; want 580 and 3", res.CallSlot, res.MemoryMin)
	}
	again, err := Rewrite(quickjs.QuickJSWASM)
	if err != nil || !bytes.Equal(again.Wasm, res.Wasm) {
		t.Error("rewriting is not deterministic")
	}
}

func FuzzRewrite(f *testing.F) {
	f.Add(sampleModule())
	f.Fuzz(func(t *testing.T, wasm []byte) {
		res, err := Rewrite(wasm)
		if (res == nil) == (err == nil) {
			t.Errorf("Rewrite = %v, %v; want either a module or an error", res, err)
		}
		if err != nil && !errors.Is(err, ErrModule) {
			t.Errorf("Rewrite: %v, want ErrModule", err)
		}
	})
}
