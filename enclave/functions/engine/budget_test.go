package engine

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/claviger/claviger/internal/testing/testtier"
)

func TestBudget(t *testing.T) {
	t.Parallel()
	var none *Budget
	for name, b := range map[string]*Budget{"nil": none, "zero": NewBudget(0), "negative": NewBudget(-5)} {
		if b.Reserve(1) {
			t.Errorf("the %s budget gives a byte", name)
		}
	}
	b := NewBudget(10)
	if b.Reserve(11) {
		t.Error("a budget of 10 bytes granted 11")
	}
	if b.Reserve(-1) {
		t.Error("the budget granted a negative size")
	}
	if !b.Reserve(10) {
		t.Error("a budget of 10 bytes refused 10")
	}
	if b.Reserve(1) {
		t.Error("a full budget granted another byte")
	}
	if !b.Reserve(0) {
		t.Error("a full budget refused 0 bytes")
	}
	b.Release(4)
	b.Release(0)
	if b.Used() != 6 || b.Limit() != 10 || b.Reserve(1<<62) {
		t.Errorf("%d of %d in use; want 6 of 10, and a huge reservation refused", b.Used(), b.Limit())
	}
	for _, n := range []int64{-1, 7} {
		func() {
			defer func() {
				if recover() == nil {
					t.Errorf("releasing %d is accepted", n)
				}
			}()
			b.Release(n)
		}()
	}
	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() {
			for range 1000 {
				if b.Reserve(1) {
					b.Release(1)
				}
			}
		})
	}
	wg.Wait()
	if b.Used() != 6 {
		t.Errorf("%d in use after concurrent use, want 6", b.Used())
	}
}

// A call can use exactly its quota of host calls and bytes, and no more.
func TestChargesAreExact(t *testing.T) {
	t.Parallel()
	st := &callState{limits: &Limits{HostCalls: 3, HostBytes: 10}}
	for i, c := range []struct {
		n  int
		ok bool
	}{{11, false}, {4, true}, {7, false}, {6, true}, {1, false}, {0, true}, {0, false}} {
		if st.chargeHostCall(c.n) != c.ok {
			t.Errorf("step %d: %d bytes, %d calls and %d bytes before; want the charge accepted: %t", i, c.n, st.hostCalls, st.hostBytes, c.ok)
		}
	}
}

func TestNonZeroFindsRuns(t *testing.T) {
	t.Parallel()
	view := make([]byte, 6*runSize)
	count := func() (n int, last [2]int) {
		for at, end := range nonZero(view) {
			n, last = n+1, [2]int{at, end}
		}
		return n, last
	}
	if n, _ := count(); n != 0 {
		t.Errorf("empty memory has %d pieces", n)
	}
	view[0], view[4*runSize], view[6*runSize-1] = 1, 1, 1
	if n, last := count(); n != 2 || last != [2]int{4 * runSize, 6 * runSize} {
		t.Errorf("%d pieces, the last is %v; want 2, of which the last covers the last two runs", n, last)
	}
}

// TestSnapshotIsBounded deploys tiny bundles that fill memory while they are evaluated.
func TestSnapshotIsBounded(t *testing.T) {
	t.Parallel()
	e := engineFor(t)
	fill := func(mib int) Bundle {
		return Bundle{Code: fmt.Appendf(nil, `globalThis.x = new Uint8Array(%d << 20).fill(1); export function f() { return x.length }`, mib)}
	}
	if _, err := e.Load(t.Context(), fill(20)); !errors.Is(err, ErrSnapshot) {
		t.Errorf("20 MiB of data: %v, want ErrSnapshot", err)
	}
	p, err := e.Load(t.Context(), fill(6))
	if err != nil {
		t.Fatal(err)
	}
	defer p.Close(t.Context())
	if p.Size() < 6<<20 || p.Size() > e.Limits().Snapshot {
		t.Errorf("the snapshot has %d bytes; want between 6 MiB and the limit", p.Size())
	}
	tight := fill(6)
	tight.Limits.Snapshot = 4 << 20
	if _, err := e.Load(t.Context(), tight); !errors.Is(err, ErrSnapshot) {
		t.Errorf("over a program's own limit: %v, want ErrSnapshot", err)
	}
	tight.Limits.Snapshot = 9 << 20
	if _, err := e.Load(t.Context(), tight); !errors.Is(err, ErrConfig) {
		t.Errorf("above the engine's limit: %v, want ErrConfig", err)
	}
}

// The pool evicts idle instances to stay within its budget, also when other users have reserved that budget.
func TestIdleInstancesKeepToTheBudget(t *testing.T) {
	t.Parallel()
	p := loadProgram(t, echo)
	e := engineFor(t)
	in, err := e.newInstance(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	size := in.size()
	in.close(t.Context())
	small := pool{max: 8, budget: NewBudget(2*size + size/2)}
	for range 4 {
		in, err := e.newInstance(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		small.put(t.Context(), p, in)
	}
	if small.countIdle(p) != 2 || small.evicted != 2 || small.budget.Used() != 2*size {
		t.Errorf("%d instances idle, %d ended, %d bytes; want 2, 2, %d", small.countIdle(p), small.evicted, small.budget.Used(), 2*size)
	}
	if !small.budget.Reserve(size/2) || !small.evictOldest(t.Context()) || !small.evictOldest(t.Context()) || small.evictOldest(t.Context()) {
		t.Error("want the rest of the budget free, and exactly two instances to evict")
	}
	if !small.budget.Reserve(2 * size) { // as another user of the budget would
		t.Fatal("trimmed bytes are not free")
	}
	if in, err = e.newInstance(t.Context()); err != nil {
		t.Fatal(err)
	}
	small.put(t.Context(), p, in)
	if small.countIdle(p) != 0 || small.budget.Used() != 2*size+size/2 {
		t.Error("an instance was kept without bytes for it")
	}
}

// Idle instances keep no more memory than the budget counts. The calls recurse to JavaScript's limit, or stay just below the depth
// at which stacks are discarded. The test measures the heap, so it is not parallel.
func TestIdleInstancesShedTheirStacks(t *testing.T) {
	testtier.Long(t)
	const instances = 4
	e, err := New(t.Context(), Config{Mode: Compiler, Limits: Limits{Deadline: time.Minute, LoadDeadline: time.Minute}, Concurrency: instances, Large: 2 * instances, Idle: instances, Code: KeptCode()})
	if err != nil {
		t.Fatal(err)
	}
	defer e.Close(t.Context())
	for name, body := range map[string]string{
		"to the end": `let n = 0; (function r() { n++; try { r() } catch {} })();`,
		"shallow":    `(function r(n) { if (n) r(n - 1) })(60);`,
		"in C":       `JSON.stringify(JSON.parse("[".repeat(40) + "]".repeat(40)));`,
	} {
		p, err := e.Load(t.Context(), Bundle{Code: []byte(`export async function f() { ` + body + ` await kv.put("meet", ""); return 1 }`)})
		if err != nil {
			t.Fatal(err)
		}
		before := measureLiveHeap()
		meet := newBarrier(instances)
		var wg sync.WaitGroup
		for range instances {
			wg.Go(func() {
				if _, err := p.Call(t.Context(), "f", []byte("[]"), barrierHost{newHost(), meet}); err != nil {
					t.Errorf("%s: %v", name, err)
				}
			})
		}
		wg.Wait()
		if n := e.pool.countIdle(p); n != instances {
			t.Fatalf("%s: %d instances are idle, want %d", name, n, instances)
		}
		if grown, most := int64(measureLiveHeap())-int64(before), e.pool.budget.Used(); grown > most {
			t.Errorf("%s: %d idle instances keep %d bytes, accounted for are %d", name, instances, grown, most)
		}
		p.Close(t.Context())
	}
}

func measureLiveHeap() uint64 {
	var m runtime.MemStats
	runtime.GC()
	runtime.GC() // the first one runs finalizers
	runtime.ReadMemStats(&m)
	return m.HeapAlloc
}

// newBarrier returns a function that blocks until n goroutines have called it.
func newBarrier(n int) func() {
	var wg sync.WaitGroup
	wg.Add(n)
	return func() { wg.Done(); wg.Wait() }
}

// barrierHost blocks calls at a barrier, so that each needs its own instance.
type barrierHost struct {
	*testHost
	meet func()
}

func (h barrierHost) KVPut(ctx context.Context, key string, value []byte) error {
	h.meet()
	return h.testHost.KVPut(ctx, key, value)
}

// countIdle is the number of the program's idle instances.
func (p *pool) countIdle(owner *Program) (n int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, it := range p.items {
		if it.owner == owner {
			n++
		}
	}
	return n
}

// Bulk memory operations cost fuel in proportion to their length, so they yield to other calls and stop at the deadline.
func TestBulkMemoryIsPaidFor(t *testing.T) {
	t.Parallel()
	const size, times = 8 << 20, 20
	for _, work := range []string{"a.fill(1)", "a.copyWithin(1, 0)", "a.set(b)", "a.slice()"} {
		p := loadProgram(t, `const a = new Uint8Array(8 << 20), b = a.slice();
			export function some() { for (let i = 0; i < 20; i++) `+work+` }
			export function all() { for (;;) `+work+` }`)
		res, err := p.Call(t.Context(), "some", []byte("[]"), newHost())
		if least := int64(size * times >> 8); err != nil || res.Usage.Fuel < least {
			t.Errorf("%s: %d units of fuel for %d bytes, want %d; %v", work, res.Usage.Fuel, size*times, least, err)
		}
		p.limits.Deadline = 10 * time.Millisecond
		if _, err := p.Call(t.Context(), "all", []byte("[]"), newHost()); !errors.Is(err, ErrDeadline) {
			t.Errorf("%s for ever: %v; want ErrDeadline", work, err)
		}
	}
}

// TestCyclicGarbageIsCollected makes far more garbage in cycles than there is memory, in a few large pieces and in many small ones.
func TestCyclicGarbageIsCollected(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	p := loadProgram(t, `export function f(n, bytes) { for (; n > 0; n--) { const a = { b: new Uint8Array(bytes) }; a.a = a } return n }
		export function text(n, length) { for (; n > 0; n--) { const a = { b: "x".repeat(length) }; a.a = a } return n }`)
	for _, args := range []string{"[1200, 65536]", "[80, 1000000]", "[50000, 1000]"} {
		for _, fn := range []string{"f", "text"} {
			if got := mustCall(t, p, fn, args, newHost()); got != "0" {
				t.Errorf("%s%s: %s; want 0", fn, args, got)
			}
		}
	}
}
