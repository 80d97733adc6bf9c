package engine

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	w "github.com/claviger/claviger/enclave/functions/internal/wasmtest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// forever is the WebAssembly code of an endless loop.
const forever = "\x03\x40\x0c\x00\x0b"

// exportsF returns a module with one table and one mutable i32 global, whose exported function f has the given code. The imports take the
// first function indices, so "\x10\x00" calls the first import, or f itself if there is none.
func exportsF(code string, imports ...w.Function) w.Module {
	return w.Module{Imports: imports, Functions: []w.Function{{Name: "f", Code: code}}, Tables: []string{"\x70\x00\x01"}, Globals: []string{"\x7f\x01\x41\x00\x0b"}}
}

func extismImport(name, params, results string) w.Function {
	return w.Function{Module: "extism:host/env", Name: name, Params: params, Results: results}
}

// untilRefused repeats an instruction until it answers -1, and then traps.
func untilRefused(grow string) string { return "\x03\x40" + grow + "\x41\x7f\x47\x0d\x00\x0b\x00" }

type hostileModule struct {
	code []byte
	want string // a part of the expected error message
}

func hostileModules() map[string]hostileModule {
	start, huge := exportsF(forever), exportsF("")
	start.Start, huge.Memories = "\x00", []string{"\x00" + w.U(65536)}
	slow := w.Module{Functions: []w.Function{{Name: "f", Locals: 100, Code: strings.Repeat("\x03\x40", 5000) + strings.Repeat("\x20\x00\x0d\x00\x0b", 5000)}}}
	kvGet := w.Function{Module: "extism:host/user", Name: "kv_get", Params: w.I64, Results: w.I64}
	early := exportsF("\x42\x00\x10\x00\x1a", kvGet)
	early.Start = "\x01"
	alloc := extismImport("alloc", w.I64, w.I64)
	return map[string]hostileModule{
		"writes its fuel":     {exportsF("\x42\x3f\x24\x01").Bytes(), "global 1 does not exist"},
		"endless start":       {start.Bytes(), "time limit"},
		"endless loop":        {exportsF(forever).Bytes(), "time limit"},
		"endless long loop":   {exportsF("\x03\x40" + strings.Repeat("\x41\x00\x28\x02\x00\x24\x00", 2000) + "\x0c\x00\x0b").Bytes(), "time limit"},
		"endless recursion":   {exportsF("\x10\x00").Bytes(), "stack limit"},
		"stack underflow":     {exportsF("\x41\x70\x24\x00\x23\x00\x28\x02\x00\x1a").Bytes(), "stack limit"},
		"grows memory":        {exportsF(untilRefused("\x41\x01\x40\x00")).Bytes(), "memory limit"},
		"starts with 4 GiB":   {huge.Bytes(), "the module starts with 4096 MiB"},
		"grows a table":       {exportsF(untilRefused("\xd0\x70\x41\xe8\x07\xfc\x0f\x00")).Bytes(), "the module trapped: unreachable"},
		"allocates blocks":    {exportsF("\x03\x40\x42\x80\x20\x10\x00\x1a\x0c\x00\x0b", alloc).Bytes(), "memory limit"},
		"allocates 2⁶⁴ bytes": {exportsF("\x42\x7f\x10\x00\x1a", alloc).Bytes(), "memory limit"},
		"reads no block":      {exportsF("\x42\x7f\x10\x00\x1a", extismImport("load_u64", w.I64, w.I64)).Bytes(), "out of bounds"},
		"unknown import":      {exportsF("", w.Function{Module: "env", Name: "system"}).Bytes(), `imports "system" from "env"`},
		"wrong import":        {exportsF("", extismImport("alloc", w.I32, w.I32)).Bytes(), "(param i64) (result i64)"},
		"kv while it starts":  {early.Bytes(), "host calls are off"},
		"compiles for long":   {slow.Bytes(), "to compile"},
		"exports nothing":     {w.Module{}.Bytes(), "exports no function"},
		"unpacks without end": {gzipBytes(make([]byte, 17<<20)), "at most 16 MiB"},
	}
}

func (m hostileModule) loadAndCall(ctx context.Context, e *Engine) error {
	limits := Limits{Memory: 8 << 20}
	if m.want == "time limit" {
		limits.Deadline, limits.LoadDeadline = 30*time.Millisecond, 30*time.Millisecond
	}
	p, err := e.Load(ctx, Bundle{Code: m.code, Limits: limits})
	if err != nil {
		return err
	}
	defer p.Close(ctx)
	_, err = p.Call(ctx, "f", []byte("[]"), newHost())
	return err
}

func testHostileModules(t *testing.T, e *Engine) {
	neighbour, err := e.Load(t.Context(), Bundle{Code: exportsF("").Bytes()})
	if err != nil {
		t.Fatal(err)
	}
	defer neighbour.Close(t.Context())
	for name, m := range hostileModules() {
		if err := m.loadAndCall(t.Context(), e); err == nil || !strings.Contains(err.Error(), m.want) {
			t.Errorf("%s: %v, want %q", name, err, m.want)
		}
		mustCall(t, neighbour, "f", "[]", newHost())
	}
}

func TestHostileModules(t *testing.T) {
	t.Parallel()
	testHostileModules(t, engineFor(t))
}

func TestModulesInTheInterpreter(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	e, err := New(t.Context(), Config{Mode: Interpreter, Limits: Limits{Deadline: time.Minute, LoadDeadline: 10 * time.Minute}})
	if err != nil {
		t.Fatal(err)
	}
	defer e.Close(t.Context())
	testHostileModules(t, e)
	p, err := e.Load(t.Context(), Bundle{Code: buildGo(t, "probe")})
	if err != nil {
		t.Fatal(err)
	}
	if got := mustCall(t, p, "state", "[]", newHost()); got != `[1,"","set"]` {
		t.Errorf("state() = %s, want the state of a first call", got)
	}
}

// Each module reads one kind of state and then changes it. A later call fails if the change has survived the reset.
func TestModulesAreReset(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		code string // returns 0, which means success, only on fresh state
		idle int    // the most idle instances afterwards; 0 if the instance must not be reused
	}{
		"memory":       {"\x41\x00\x28\x02\x00\x41\x00\x41\x01\x36\x02\x00", 1},
		"grown memory": {"\x41\x01\x40\x00\x41\x01\x6b\x41\x80\x80\x04\x28\x02\x00\x72\x41\x80\x80\x04\x41\x01\x36\x02\x00", 1},
		"global":       {"\x23\x01\xa7\x42\x01\x24\x01", 1},
		"table":        {"\x41\x00\x25\x00\xd1\x45\x41\x00\xd2\x00\x26\x00", 0},
		"table size":   {"\xd0\x70\x41\x01\xfc\x0f\x00\x41\x01\x6b", 0},
		"segment":      {"\x41\x08\x41\x00\x41\x01\xfc\x08\x00\x00\xfc\x09\x00\x41\x00", 0},
	} {
		m := exportsF(tc.code)
		m.Functions[0].Results, m.Globals, m.Data = w.I32, append(m.Globals, "\x7e\x01\x42\x00\x0b"), []string{"\x01\x01\x07"}
		p := loadProgram(t, string(m.Bytes()))
		for i := range 3 {
			if _, err := p.Call(t.Context(), "f", []byte("[]"), newHost()); err != nil {
				t.Errorf("%s, call %d: %v", name, i, err)
			}
		}
		if idle := p.engine.pool.countIdle(p); idle > tc.idle {
			t.Errorf("%s: %d idle instances; want at most %d", name, idle, tc.idle)
		}
	}
}

// BenchmarkBesideHostileModules reports the 99th percentile of a neighbour that calls once a millisecond.
func BenchmarkBesideHostileModules(b *testing.B) {
	e, modules := engineFor(b), hostileModules()
	neighbour := loadProgram(b, `export const f = () => 1`)
	turns := 0
	for _, name := range []string{"alone", "hostile", "compiling"} {
		b.Run(name, func(b *testing.B) {
			ctx, stop := context.WithCancel(b.Context())
			done := make(chan struct{})
			go func() {
				defer close(done)
				for name == "hostile" && ctx.Err() == nil {
					for _, m := range modules {
						_ = m.loadAndCall(ctx, e)
					}
				}
				for ; name == "compiling" && ctx.Err() == nil; turns++ { // each module is another one
					_ = hostileModule{code: exportsF(strings.Repeat("\x23\x00\x04\x40\x0b", 4000+turns)).Bytes()}.loadAndCall(ctx, e)
				}
			}()
			var took []time.Duration
			for h := newHost(); b.Loop(); {
				due := time.Now().Add(time.Millisecond)
				time.Sleep(time.Until(due))
				mustCall(b, neighbour, "f", "[]", h)
				took = append(took, time.Since(due))
			}
			stop()
			<-done
			slices.Sort(took)
			b.ReportMetric(took[len(took)*99/100].Seconds()*1000, "p99-ms")
		})
	}
}
