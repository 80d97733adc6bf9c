package engine

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/claviger/claviger/internal/testing/testtier"
)

// loadSafetyCases loads a file of testdata/safety. A corrupt heap can cause an endless loop, so calls have a minute.
func loadSafetyCases(t *testing.T, engine func() (*Engine, error), file string) *Program {
	t.Helper()
	e, err := engine()
	if err != nil {
		t.Fatalf("start the engine: %v", err)
	}
	code := readFile(t, "testdata/safety", file)
	p, err := e.Load(t.Context(), Bundle{Code: []byte(code), Limits: Limits{Deadline: time.Minute}})
	if err != nil {
		t.Fatalf("load %s: %v", file, err)
	}
	t.Cleanup(func() { p.Close(context.Background()) })
	return p
}

// callEachExport runs each export as a subtest. A bundle without exports does not load.
func callEachExport(t *testing.T, p *Program) {
	for _, name := range p.Exports() {
		t.Run(name, func(t *testing.T) { mustCall(t, p, name, "[]", newHost()) })
	}
}

func TestMemorySafety(t *testing.T) {
	t.Parallel()
	callEachExport(t, loadSafetyCases(t, sharedEngine, "cases.js"))
}

func TestMemorySafetyWithFrequentCollections(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	callEachExport(t, loadSafetyCases(t, collectingEngine, "cases.js"))
}

// TestCollectingEngineCollects shows that the flag -collect-often has an effect.
func TestCollectingEngineCollects(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	e, err := collectingEngine()
	if err != nil {
		t.Fatalf("start the engine: %v", err)
	}
	const code = `
		const cycle = () => { const o = {}; o.self = o; return new WeakRef(o); };
		export async function isCollected() {
			const ref = cycle();
			await new Promise((resolve) => setTimeout(resolve)); // a WeakRef keeps its target until the job ends
			void [{}, {}];
			return ref.deref() === undefined;
		}`
	p, err := e.Load(t.Context(), Bundle{Code: []byte(code)})
	if err != nil {
		t.Fatalf("load: %v", err)
	}
	defer p.Close(t.Context())
	if got := mustCall(t, p, "isCollected", "[]", newHost()); got != "true" {
		t.Error("a cycle has survived the creation of another object")
	}
}

// failingHost makes allocations of failingEngine fail, between the script's reads of the keys "start" and "end".
type failingHost struct {
	*testHost
	in         *instance // set by exposeInstance
	successes  uint32    // allocations that succeed first
	failures   uint32    // allocations that then fail in a row
	endedFirst bool      // the script reached "end" before any allocation failed
}

func (h *failingHost) KVGet(ctx context.Context, key string) ([]byte, bool, error) {
	switch key {
	case "start":
		h.in.mem.WriteUint32Le(uint32(allocationCount), -h.successes)
		h.in.mem.WriteUint32Le(uint32(failureCount), h.failures)
	case "end":
		count, _ := h.in.mem.ReadUint32Le(uint32(allocationCount))
		h.endedFirst = int32(count) <= 0
		h.in.mem.WriteUint32Le(uint32(failureCount), 0)
		h.in.mem.WriteUint32Le(h.in.engine.base.env.runtime+runtimeCollectAt, 0)
	}
	return h.testHost.KVGet(ctx, key)
}

// exposeInstance runs JavaScript, and tells a failingHost in which instance.
type exposeInstance struct{ javaScript }

func (e exposeInstance) run(ctx context.Context, p *Program, st *callState, function string, args []byte) (out []byte, err error) {
	st.host.(*failingHost).in = st.in
	return e.javaScript.run(ctx, p, st, function, args)
}

// TestFailedAllocations makes each allocation of ordinary operations fail in turn. The call may fail, or be ended in a
// critical section (see package jsmodule), but it must not corrupt the heap.
func TestFailedAllocations(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	p := loadSafetyCases(t, failingEngine, "allocations.js")
	var names []string
	if err := json.Unmarshal([]byte(mustCall(t, p, "names", "[]", newHost())), &names); err != nil {
		t.Fatalf("read the names of the operations: %v", err)
	}
	p.code = exposeInstance{}
	calls := 0
	for _, name := range names {
		t.Run(name, func(t *testing.T) {
			// After one failure, QuickJS can create an exception. After several, it cannot.
			for _, failures := range []uint32{1, 3} {
				calls += failEachAllocation(t, p, name, failures)
			}
		})
	}
	t.Logf("%d calls of %d operations", calls, len(names))
	if calls == 0 {
		t.Error("no allocation was made to fail")
	}
}

// failEachAllocation calls an operation once for each of its allocations, and returns their number.
func failEachAllocation(t *testing.T, p *Program, operation string, failures uint32) int {
	t.Helper()
	const maxAllocations = 5000
	args := fmt.Appendf(nil, "[%q]", operation)
	for successes := range maxAllocations {
		host := &failingHost{testHost: newHost(), successes: uint32(successes), failures: failures}
		result, err := p.Call(t.Context(), "run", args, host)
		if host.endedFirst {
			if err != nil || string(result.Value) != `"done"` {
				t.Fatalf("without a failed allocation, the result is %s and the error is %v", result.Value, err)
			}
			return successes
		}
		_, threw := errors.AsType[*ScriptError](err)
		isOrderly := err == nil || threw || errors.Is(err, ErrMemory) || errors.Is(err, ErrUnsettled)
		if !isOrderly {
			t.Fatalf("%d failed allocations after %d successful ones: %v", failures, successes, err)
		}
	}
	t.Fatalf("the operation does not end within %d allocations", maxAllocations)
	return 0
}

// The compilers write past their buffers after a failed allocation, often by too little for the heap checks to see.
func TestLackOfMemoryInACompilerEndsTheCall(t *testing.T) {
	t.Parallel()
	p := loadProgram(t, `
		const withLittleMemory = (compile) => () => {
			const ballast = [];
			try { for (;;) ballast.push(new ArrayBuffer(1 << 18)); } catch { ballast.pop(); }
			try { compile(); } catch (e) { return 'caught ' + e; }
			return 'compiled';
		};
		export const pattern = withLittleMemory(() => new RegExp('\\p{L}|'.repeat(500), 'u'));
		export const script = withLittleMemory(() => new Function('()=>1;'.repeat(5000)));`)
	for _, name := range p.Exports() {
		result, err := p.Call(t.Context(), name, []byte("[]"), newHost())
		if !errors.Is(err, ErrMemory) {
			t.Errorf("%s: the result is %s and the error is %v, want ErrMemory", name, result.Value, err)
		}
	}
}
