package engine

import (
	"context"
	"errors"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	w "github.com/claviger/claviger/enclave/functions/internal/wasmtest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// heapHost measures the live heap whenever a module asks for its project key, and records the maximum.
type heapHost struct {
	*webHost
	mu   *sync.Mutex
	most *int64
}

func (h heapHost) ProjectKey(ctx context.Context) ([]byte, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	var m runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&m)
	*h.most = max(*h.most, int64(m.HeapAlloc))
	return h.webHost.ProjectKey(ctx)
}

var sleeperImports = []w.Function{
	{Module: "extism:host/user", Name: "project_key", Results: w.I64},
	{Module: "extism:host/user", Name: "fetch_wait", Params: w.I64, Results: w.I64},
	extismImport("alloc", w.I64, w.I64),
}

const measureHeap = "\x10\x00\x1a" // project_key()

func waitFor(ms int) string { return "\x42" + w.U(ms) + "\x10\x01\x1a" } // fetch_wait(ms); the last byte of ms is below 64

// deepModule recurses with frames that hold the given numbers of locals and call results. The deepest frame runs the code bottom.
func deepModule(depth, locals, calls int, bottom string) []byte {
	const wide, self = 16, "\x10\x04"
	recurse := strings.Repeat("\x10\x03", calls) +
		"\x20\x00\x04\x40\x20\x00\x41\x01\x6b" + self + "\x1a\x05" + bottom + "\x0b" + strings.Repeat("\x7c", calls*wide-1)
	return w.Module{Imports: sleeperImports, Functions: []w.Function{
		{Results: strings.Repeat(w.I64, wide), Code: strings.Repeat("\x42\x01", wide)},
		{Params: w.I32, Results: w.I64, Locals: locals, Code: recurse},
		{Name: "f", Code: "\x41" + w.U(depth) + self + "\x1a"},
	}}.Bytes()
}

// heapOfCalls makes n calls at once, and returns by how much the heap grew. Calls may fail: a refusal is right too.
func heapOfCalls(t *testing.T, e *Engine, b Bundle, n int) int64 {
	t.Helper()
	p, err := e.Load(t.Context(), b)
	if err != nil {
		t.Fatal(err)
	}
	defer p.Close(t.Context())
	before, most := int64(measureLiveHeap()), int64(0)
	var mu sync.Mutex
	var calls sync.WaitGroup
	for range n {
		calls.Go(func() {
			if _, err := p.Call(t.Context(), "f", []byte("[]"), heapHost{newWeb(nil), &mu, &most}); err != nil {
				t.Log(err)
			}
		})
	}
	calls.Wait()
	return max(0, most-before)
}

// Twelve calls each allocate large blocks or a deep stack, and then sleep. Together they must keep no more heap than the budget and the
// slots for large calls allow.
func TestSleepingModulesStayWithinTheBudget(t *testing.T) {
	testtier.Release(t) // alone, because it measures the heap
	const budget, memory, large, calls = 64 << 20, 64 << 20, 2, 12
	const allowed = budget + large*memory*3/2 // with the blocks
	e, err := New(t.Context(), Config{Mode: Compiler, Large: large, Concurrency: 16, Budget: NewBudget(budget), Code: KeptCode(),
		Limits: Limits{Memory: memory, Deadline: time.Minute, LoadDeadline: time.Minute}})
	if err != nil {
		t.Fatal(err)
	}
	defer e.Close(t.Context())
	blocks := func(then string) []byte {
		return exportsF("\x42"+w.U(30<<20)+"\x10\x02\x1a"+measureHeap+then, sleeperImports...).Bytes()
	}
	if got := heapOfCalls(t, e, Bundle{Code: blocks("")}, calls); got < 15<<20 || got > allowed {
		t.Fatalf("the control, which does not wait: %d MiB; want 15 to %d", got>>20, allowed>>20)
	}
	for name, code := range map[string][]byte{"30 MiB of blocks": blocks(waitFor(1000)), "a deep stack": deepModule(2000, 0, 55, measureHeap+waitFor(1000)),
		"too deep a stack": deepModule(5000, 0, 55, measureHeap+waitFor(2000))} {
		if got := heapOfCalls(t, e, Bundle{Code: code}, calls); got > allowed {
			t.Errorf("%d calls with %s keep %d MiB, and the engine's settings allow %d", calls, name, got>>20, allowed>>20)
		}
	}
}

// A module recurses with huge frames in the interpreter, whose stack is on Go's heap. That stack must stay below the engine's memory limit,
// even with the higher frame limit of the translated build.
func TestStackOfAModuleStaysWithinItsLimit(t *testing.T) {
	testtier.Long(t) // alone, because it measures the heap
	const memory = 64 << 20
	// The build for EGo: it translates JavaScript and interprets modules.
	e, err := New(t.Context(), Config{Mode: Interpreter, Limits: Limits{Memory: memory, Deadline: time.Minute, LoadDeadline: time.Minute}})
	if err != nil {
		t.Fatal(err)
	}
	defer e.Close(t.Context())
	b := Bundle{Code: deepModule(1950, 9990, 100, measureHeap), Limits: Limits{Memory: 4 << 20}}
	if got := heapOfCalls(t, e, b, 1); !e.Translated() && got > memory {
		t.Fatalf("the control, without the translation: %d MiB; want at most 64", got>>20)
	}
	e.maxDepth = maxFrames // as New sets it with the tag aot
	if got := heapOfCalls(t, e, Bundle{Code: deepModule(1900, 400, 10, measureHeap)}, 1); got < 6<<20 {
		t.Errorf("a stack within the limit: %d MiB; want at least 6", got>>20)
	}
	if got := heapOfCalls(t, e, b, 1); got > memory {
		t.Errorf("one call with a limit of 4 MiB keeps %d MiB of stack, and the host's largest limit is %d", got>>20, memory>>20)
	}
}

// Where branches meet, each local needs a slot in the frame, and code that fills it. The size of the module does not show that.
// The engine must still count that machine code, and must stop a shallow recursion of such frames with ErrStack.
func TestCopiesOfLocalsAreCounted(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	const locals, blocks = 100, 100
	const recurse = "\x20\x00\x04\x40\x20\x00\x41\x01\x6b\x10\x03\x05" + measureHeap + "\x0b" // n != 0 ? self(n-1) : project_key()
	m := w.Module{Imports: sleeperImports, Functions: []w.Function{
		w.Merging(locals, blocks, recurse), {Name: "few", Code: "\x41\x05\x10\x03"}, {Name: "many", Code: "\x41" + w.U(shallowDepth-10) + "\x10\x03"},
	}}
	var most, last int64
	p := must(engineFor(t).Load(t.Context(), Bundle{Code: m.Bytes(), Reserve: func(kept, compiling int64) error {
		most, last = max(most, kept+compiling), kept+compiling
		return nil
	}}))
	defer p.Close(t.Context())
	code := int64(machineCodeBytes(p.code.(*moduleProgram).compiled))
	if code < 8*locals*blocks || last < code || int64(p.Size()) < last || most < 2*code {
		t.Errorf("%d bytes of machine code count as %d, and as %d while they compile", code, last, most)
	}
	mustCall(t, p, "few", "[]", newHost())
	if _, err := p.Call(t.Context(), "many", []byte("[]"), newHost()); !errors.Is(err, ErrStack) {
		t.Errorf("few frames that take many megabytes: %v; want ErrStack", err)
	}
}

// A reused instance must not leak how far an earlier call grew its memory. One call grows it by the length of a secret, and later calls
// probe how many pages they can read. That number must not change.
func TestCallsDoNotSeeHowFarEarlierOnesGrew(t *testing.T) {
	// grow adds a page for each byte of its input. peek reads from the page with the number of its input's bytes.
	const pages = "\x10\x00\xa7" // input_length
	m := w.Module{Imports: []w.Function{extismImport("input_length", "", w.I64)}, Functions: []w.Function{
		{Name: "grow", Code: pages + "\x40\x00\x1a"},
		{Name: "peek", Code: pages + "\x41\x10\x74\x2d\x00\x00\x1a"},
	}}
	p := loadProgram(t, string(m.Bytes()))
	reachable := func() (n int) {
		for ; n < 100; n++ {
			if _, err := p.Call(t.Context(), "peek", []byte(`["`+strings.Repeat("x", n)+`"]`), newHost()); err != nil {
				break
			}
		}
		return n
	}
	before := reachable()
	if before == 0 || reachable() != before {
		t.Fatalf("the control: %d pages; want a stable number above 0", before)
	}
	mustCall(t, p, "grow", `["secret7"]`, newHost())
	if after := reachable(); after != before {
		t.Errorf("later calls found out that an earlier one had %d bytes of input", after-before)
	}
}

// sleepHost calls a function when a call goes to sleep.
type sleepHost struct {
	*webHost
	onSleep func()
}

func (h sleepHost) Sleep() func(context.Context) error {
	h.onSleep()
	return h.webHost.Sleep()
}

// A module frees its blocks in ways that could leave their memory allocated, and then sleeps. The budget must count at least as much as the
// call still keeps on the heap.
func TestSuspendedCallIsChargedForFreedBlocks(t *testing.T) {
	testtier.Long(t) // alone, because it measures the heap
	budget := NewBudget(512 << 20)
	e := must(New(t.Context(), Config{Mode: Compiler, Budget: budget, Code: KeptCode(), Limits: Limits{Deadline: time.Minute}}))
	defer e.Close(t.Context())
	imports := slices.Concat(sleeperImports, []w.Function{extismImport("free", w.I64, ""), extismImport("input_set", w.I64+w.I64, "")})
	const alloc, free, inputSet = "\x10\x02", "\x10\x03", "\x10\x04"
	const secondBlock, thirdBlock = "\x42\x80\x80\x80\x80\x20", "\x42\x80\x80\x80\x80\x30" // the input is the first
	repeat := func(code string) string {                                                   // global 0 counts to 500,000
		return "\x41\x00\x24\x00\x03\x40" + code + "\x23\x00\x41\x01\x6a\x24\x00\x23\x00\x41" + w.U(500_000) + "\x49\x0d\x00\x0b"
	}
	for name, code := range map[string]string{
		"an input inside a block": "\x42" + w.U(30<<20) + alloc + "\x42\x01\x7c\x42\x01" + inputSet + secondBlock + free,
		"many small blocks":       repeat("\x42\x01"+alloc+"\x1a") + repeat("\x23\x00\xad\x42\x20\x86"+thirdBlock+"\x7c"+free),
	} {
		p := must(e.Load(t.Context(), Bundle{Code: exportsF(code+waitFor(1), imports...).Bytes()}))
		before, kept, counted := int64(measureLiveHeap()), int64(0), int64(0)
		mustCall(t, p, "f", "[]", sleepHost{newWeb(nil), func() { kept, counted = int64(measureLiveHeap())-before, budget.Used() }})
		if counted == 0 || kept > counted {
			t.Errorf("%s: the sleeping call keeps %d MiB, and the budget counts %d", name, kept>>20, counted>>20)
		}
		p.Close(t.Context())
	}
}
