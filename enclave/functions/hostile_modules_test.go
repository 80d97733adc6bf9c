//go:build linux

package functions

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"os"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/enclave/functions/internal/wasmtest"
	"github.com/claviger/claviger/internal/heappace"
	"github.com/claviger/claviger/internal/testing/testtier"
)

var attackTime = flag.Duration("modules.time", 15*time.Second, "how long TestHostileModulesStayWithinTheBudget lets each kind run")

// hungryModules returns modules that each consume as much memory as possible, in different ways. Each exports the function f.
func hungryModules() map[string]wasmtest.Module {
	type function = wasmtest.Function
	const i32, i64 = wasmtest.I32, wasmtest.I64
	const sleep, self = "\x42\xe8\x07\x10\x00\x1a", "\x10\x03" // fetch_wait(1000); a call of the function that follows f
	u, times := wasmtest.U, strings.Repeat
	module := func(f string, others ...function) wasmtest.Module {
		return wasmtest.Module{Functions: append([]function{{Name: "f", Code: f}}, others...), Imports: []function{
			{Module: "extism:host/user", Name: "fetch_wait", Params: i64, Results: i64},
			{Module: "extism:host/env", Name: "alloc", Params: i64, Results: i64},
		}}
	}
	// Numbers are chosen so that their signed and unsigned forms are the same.
	memory := func(pages int) string {
		return "\x41" + u(pages) + "\x40\x00\x1a\x41\x00\x41\x01\x3f\x00\x41\x10\x74\xfc\x0b\x00" // grow, and fill all
	}
	blocks := func(n int) string { return times("\x42"+u(1<<19)+"\x10\x01\x1a", n) }
	recurse := "\x20\x00\x04\x40\x20\x00\x41\x01\x6b" + self + "\x05" + sleep + "\x0b" // n != 0 ? self(n-1) : sleep
	frames := func(depth, locals, merges int) wasmtest.Module {
		return module("\x41"+u(depth)+self, wasmtest.Merging(locals, merges, recurse))
	}
	bulk := slices.Repeat([]function{{Params: i32, Code: "\x20\x00" + times("\x28\x02\x00", 10_000) + "\x1a"}}, 60)
	starts, deep, tables, data := module("\x03\x40\x0c\x00\x0b", bulk...), frames(1500, 30, 30), module(sleep), module(sleep)
	starts.Start = "\x02"
	deep.Functions[0].Code = memory(1000) + blocks(30) + deep.Functions[0].Code
	tables.Tables = slices.Repeat([]string{"\x70\x00" + u(1<<16)}, 4)
	tables.Elements, tables.Data = []string{"\x00\x41\x00\x0b" + u(1<<16) + times("\x02", 1<<16)}, slices.Repeat([]string{"\x01\x00"}, 99_000)
	data.Data = []string{"\x01" + wasmtest.Sized(times("\x01", 15<<20))}
	return map[string]wasmtest.Module{
		"small sleepers":      module(memory(31) + blocks(3) + sleep),
		"memory and blocks":   module(memory(1000) + blocks(60) + sleep),
		"deep stacks":         deep,
		"huge frames":         frames(300, 200, 200),
		"bulky code":          module(sleep, bulk...),
		"quick calls":         module("", bulk...), // these projects are mostly idle, so they evict each other
		"endless starts":      starts,
		"copies of locals":    module(sleep, slices.Repeat([]function{wasmtest.Merging(500, 500, "")}, 4)...),
		"tables":              tables,
		"large when unpacked": data,
	}
}

// residentMiB reads a line of the kernel's status of this process.
func residentMiB(t *testing.T, key string) (size int64) {
	_, rest, _ := strings.Cut(string(must(os.ReadFile("/proc/self/status"))), key+":")
	if _, err := fmt.Sscan(rest, &size); err != nil {
		t.Fatal(err)
	}
	return size >> 10
}

// TestHostileModulesStayWithinTheBudget lets 32 owners deploy and call modules of one kind at once, and then modules of all kinds. It prints the
// peak of the process's real memory, and the longest waits of an honest owner's deployments.
func TestHostileModulesStayWithinTheBudget(t *testing.T) {
	testtier.Release(t)                                          // alone, because it measures the process
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(hostProcessors)) // each processor adds two large calls
	defer heappace.Start(hostBudget / 4)()                       // as the daemon does
	kinds := hungryModules()
	for mode, name := range []string{engine.Compiler: "compiler", engine.Interpreter: "interpreter"} {
		if name == "" {
			continue
		}
		for _, kind := range slices.Sorted(maps.Keys(kinds)) {
			t.Run(name+"/"+kind, func(t *testing.T) { attackWithModules(t, engine.Mode(mode), mostOfOneKind, kinds[kind]) })
		}
		var all []wasmtest.Module
		for _, kind := range slices.Sorted(maps.Keys(kinds)) {
			all = append(all, kinds[kind])
		}
		t.Run(name+"/all kinds", func(t *testing.T) { attackWithModules(t, engine.Mode(mode), mostOfAllKinds, all...) })
	}
}

const (
	hostBudget     = 512 << 20
	hostProcessors = 2
	mostOfOneKind  = hostBudget * 13 / 10
	// Some kinds fill the budget, while others run large calls, which are outside the budget. docs/reference/limits.md tells
	// operators to plan for that: a quarter for garbage, and three times call_memory_mib for each processor. That would be twice
	// the budget, but the peaks are near 1.5 times.
	mostOfAllKinds = hostBudget * 17 / 10
)

// attackWithModules deploys and calls the modules for 32 owners. The parameter most limits the growth of resident memory, in bytes.
func attackWithModules(t *testing.T, mode engine.Mode, most int64, kinds ...wasmtest.Module) {
	var codes [32][]byte
	for i := range codes {
		m := kinds[i%len(kinds)]
		m.Globals = []string{"\x7f\x00\x41" + wasmtest.U(i) + "\x0b"} // so that no two share their code
		codes[i] = gzipCode(m.Bytes(), 1)
	}
	debug.FreeOSMemory()
	if err := os.WriteFile("/proc/self/clear_refs", []byte("5"), 0); err != nil { // resets the peak
		t.Fatal(err)
	}
	before, budget, largest := residentMiB(t, "VmRSS"), engine.NewBudget(hostBudget), client.Limits{Snapshot: 24 << 20}
	e := must(engine.New(t.Context(), engine.Config{Mode: mode, Budget: budget, Limits: largest.Engine(), Code: engine.KeptCode()}))
	defer e.Close(context.Background())
	w := newLocalTestHost(t, func(c *Config) { c.Runner, c.Budget, c.Largest = NewRunner(e), budget, largest })

	attack, stop := context.WithCancel(t.Context())
	var attackers, honest sync.WaitGroup
	var mu sync.Mutex
	outcomes := map[string]int{}
	note := func(what string, err error) {
		mu.Lock()
		defer mu.Unlock()
		if refusal, ok := errors.AsType[*client.CallError](err); ok && attack.Err() == nil {
			outcomes[what+" "+string(refusal.Code)]++
		} else if err == nil {
			outcomes[what]++
		}
	}
	for _, code := range codes {
		owner := *w
		owner.owner = newOwnerKey(t)
		c := owner.client("p", string(code))
		attackers.Go(func() {
			_, err := c.Deploy(attack, owner.owner, "p", code, 1)
			for note("deployment", err); err == nil && attack.Err() == nil; time.Sleep(10 * time.Millisecond) {
				_, err := c.Call(attack, "f", args())
				note("call", err)
			}
		})
	}
	end := time.Now().Add(*attackTime)
	var script, module time.Duration
	honest.Go(func() {
		script = longestDeployment(t, w, "script", end, func(n int) string { return fmt.Sprint("export const f = () => ", n) })
	})
	honest.Go(func() {
		module = longestDeployment(t, w, "module", end, func(n int) string {
			return string(wasmtest.Module{Functions: []wasmtest.Function{{Name: "f", Locals: n}}}.Bytes())
		})
	})
	honest.Wait()
	stop()
	attackers.Wait()

	peak := residentMiB(t, "VmHWM") - before
	t.Logf("%d MiB, %.2f of the budget; honest deployments took up to %.1f s (script) and %.1f s (module); %v",
		peak, float64(peak<<20)/hostBudget, script.Seconds(), module.Seconds(), outcomes)
	if peak<<20 > most {
		t.Errorf("resident memory grew by %d MiB, want at most %d MiB", peak, most>>20)
	}
	if outcomes["deployment"]+outcomes["deployment "+string(client.CodeDeadline)] == 0 {
		t.Error("no module has run")
	}
}

// longestDeployment deploys new code every second until end, retrying after "busy" and timeouts. It returns the longest time that
// one deployment took.
func longestDeployment(t *testing.T, w *testHost, project string, end time.Time, codeOf func(int) string) (longest time.Duration) {
	for n := 1; time.Now().Before(end); n++ {
		time.Sleep(time.Second)
		for began, code := time.Now(), codeOf(n); ; time.Sleep(100 * time.Millisecond) {
			_, err := w.client(project, code).Deploy(t.Context(), w.owner, project, []byte(code), uint64(n))
			longest = max(longest, time.Since(began))
			if err == nil {
				break
			}
			refusal, _ := errors.AsType[*client.CallError](err)
			reason := cmp.Or(refusal, &client.CallError{}).Code
			retryable := reason == client.CodeBusy || reason == client.CodeDeadline
			if !retryable || longest > 10*time.Minute {
				t.Errorf("deploying the honest %s failed after %v: %v", project, time.Since(began), err)
				return longest
			}
		}
	}
	return longest
}
