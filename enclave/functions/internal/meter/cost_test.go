//go:build linux

package meter

import (
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	w "github.com/claviger/claviger/enclave/functions/internal/wasmtest"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/tetratelabs/wazero"
)

// manyCharges builds a module in which each function repeats memory.grow, which counts as a call, and then adds up its locals.
func manyCharges(functions, repeats, locals int) []byte {
	var code strings.Builder
	code.WriteString("\x20\x00" + strings.Repeat("\x40\x00", repeats))
	for i := range locals {
		code.WriteString("\x20" + w.U(i+1) + "\x6a")
	}
	f := w.Function{Params: w.I32, Results: w.I32, Locals: locals, Code: code.String()}
	return w.Module{Functions: slices.Repeat([]w.Function{f}, functions)}.Bytes()
}

// compileAndMeasure returns the processor time of the compiler's thread, and the largest live heap.
func compileAndMeasure(t *testing.T, wasm []byte) (took time.Duration, most uint64) {
	out, err := RewriteForeign(wasm)
	if err != nil { // a refusal is right too
		return 0, 0
	}
	r := wazero.NewRuntime(t.Context())
	defer r.Close(t.Context())
	done := make(chan time.Duration)
	go func() {
		runtime.LockOSThread()
		const thread = 1 // RUSAGE_THREAD of Linux
		var before, after syscall.Rusage
		_ = syscall.Getrusage(thread, &before)
		if _, err := r.CompileModule(t.Context(), out.Wasm); err != nil {
			t.Error(err)
		}
		_ = syscall.Getrusage(thread, &after)
		done <- time.Duration(after.Utime.Nano() - before.Utime.Nano())
	}()
	for {
		select {
		case took = <-done:
			return took, most
		case <-time.After(20 * time.Millisecond):
			var m runtime.MemStats
			runtime.ReadMemStats(&m)
			most = max(most, m.HeapAlloc)
		}
	}
}

// The fuel checks that the meter inserts take time to compile too. The test finds the largest accepted number of functions full of such
// checks, and extrapolates their compile time. It must stay within three times maxCompileTime.
func TestChargesCountInTheCostOfCompiling(t *testing.T) {
	testtier.Long(t)
	const repeats, locals = 10_000, 1000
	accepted := 0
	for step := 512; step > 0; step /= 2 {
		if m := new(parsedModule); m.parse(manyCharges(accepted+step, repeats, locals), nil) == nil && m.checkCost() == nil {
			accepted += step
		}
	}
	// The second function shows what each further one costs.
	one, _ := compileAndMeasure(t, manyCharges(1, repeats, locals))
	two, _ := compileAndMeasure(t, manyCharges(2, repeats, locals))
	each := min(one, two/2, two-one)
	if all := each * time.Duration(accepted); all > 3*maxCompileTime {
		t.Errorf("the meter accepts %d functions that take %v each: %v in all, and the limit is %v", accepted, each.Round(time.Millisecond), all.Round(time.Second), maxCompileTime)
	}
}
