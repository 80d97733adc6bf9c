package functions

import (
	"context"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/enclave/functions/internal/project"
	"github.com/claviger/claviger/enclave/functions/internal/wasmtest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// watchedCompiler counts real compilations. If leave is set, it cancels each request that needs a compilation.
type watchedCompiler struct {
	engineRunner
	budget       *engine.Budget
	compilations atomic.Int32
	compiled     atomic.Bool
	leave        context.CancelFunc // may be nil
	inLoad       bool               // cancel during the load, instead of during the compilation
}

func newWatchedCompiler(t *testing.T) *watchedCompiler {
	budget := engine.NewBudget(128 << 20)
	e := must(engine.New(t.Context(), engine.Config{Mode: engine.Interpreter, Budget: budget}))
	t.Cleanup(func() { e.Close(context.Background()) })
	return &watchedCompiler{engineRunner: NewRunner(e).(engineRunner), budget: budget}
}

// configureHost lets host and engine share one budget, as the daemon does.
func (r *watchedCompiler) configureHost(c *Config) { c.Runner, c.Budget = r, r.budget }

func (r *watchedCompiler) Compile(ctx context.Context, b engine.Bundle) (func(), error) {
	reserve := b.Reserve
	r.compiled.Store(false)
	b.Reserve = func(kept, compiling int64) error {
		err := reserve(kept, compiling)
		if kept > 0 && compiling > 0 {
			r.compilations.Add(1)
			r.compiled.Store(true)
			if r.leave != nil && !r.inLoad {
				r.leave()
			}
		}
		return err
	}
	return r.engineRunner.Compile(ctx, b)
}

func (r *watchedCompiler) LoadWithin(ctx context.Context, b engine.Bundle) (project.Program, error) {
	if r.leave != nil && r.inLoad && r.compiled.Load() {
		r.leave()
	}
	return r.engineRunner.LoadWithin(ctx, b)
}

// smallModule exports f.
var smallModule = string(wasmtest.Module{Functions: []wasmtest.Function{{Name: "f"}}}.Bytes())

func TestNewSecretNeedsNoCompilation(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	r, code := newWatchedCompiler(t), smallModule
	w := newLocalTestHost(t, r.configureHost)
	w.deploy("p", code, 1)
	for _, v := range []string{"a", "b", "c"} {
		w.setSecret(v)
		mustCall(t, w.client("p", code), "f")
	}
	if n := r.compilations.Load(); n != 1 {
		t.Errorf("the module was compiled %d times, want 1", n)
	}
}

// A caller cancels every call that needs a compilation. A retry still succeeds, because the host keeps the compiled module.
func TestCompiledModuleSurvivesACancelledCall(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	code := smallModule
	w := newLocalTestHost(t, newWatchedCompiler(t).configureHost)
	w.deploy("p", code, 1)
	if err := w.host.Close(); err != nil {
		t.Fatal(err)
	}
	r := newWatchedCompiler(t)
	r.configureHost(&w.cfg)
	r.inLoad = true
	w.startHost()
	var err error
	for range 5 {
		var ctx context.Context
		ctx, r.leave = context.WithCancel(t.Context())
		if _, err = w.client("p", code).Call(ctx, "f", args()); err == nil {
			return
		}
	}
	t.Errorf("all 5 calls failed, with %d compilations: %v", r.compilations.Load(), err)
}

// An owner cancels every deployment that needs a compilation. A retry still succeeds.
func TestCompiledModuleSurvivesACancelledDeployment(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	for _, place := range []string{"files", "registers", "table"} {
		t.Run(place, func(t *testing.T) {
			r, code := newWatchedCompiler(t), smallModule
			var w *testHost
			switch place {
			case "files":
				w = newLocalTestHost(t, r.configureHost)
			case "registers":
				w = newSite(t, 1, func(c *Config) {
					r.configureHost(c)
					c.Table, c.Address = nil, ""
				}).testHost
			default:
				w = newSite(t, 1, r.configureHost).testHost
			}
			var err error
			for i := range 5 {
				var ctx context.Context
				ctx, r.leave = context.WithCancel(t.Context())
				if _, err = w.client("p", code).Deploy(ctx, w.owner, "p", []byte(code), uint64(i+1)); err == nil {
					return
				}
			}
			r.leave = nil
			_, called := w.client("p", code).Call(t.Context(), "f", args())
			t.Errorf("all 5 deployments failed, with %d compilations: %v; a call returns: %v", r.compilations.Load(), err, called)
		})
	}
}

// Without --sequence, "claviger fn deploy" first tries a stale sequence number and then the next one (see deployNext). The two
// requests compile the module only once.
func TestUpdateCompilesOnce(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	r, old := newWatchedCompiler(t), smallModule
	w := newLocalTestHost(t, r.configureHost)
	w.deploy("p", old, 1)
	r.compilations.Store(0)
	code := wasmtest.Module{Functions: []wasmtest.Function{{Name: "g"}}}.Bytes()
	c := w.client("p", string(code))
	if last, err := c.Deploy(t.Context(), w.owner, "p", code, 1); last != 1 || err == nil {
		t.Fatalf("deploy with a stale sequence: got %d, %v, want a refusal that reports sequence 1", last, err)
	}
	if _, err := c.Deploy(t.Context(), w.owner, "p", code, 2); err != nil {
		t.Fatal(err)
	}
	if n := r.compilations.Load(); n != 1 {
		t.Errorf("the module was compiled %d times, want 1", n)
	}
}

// A call to another project between the two requests of an update does not evict the compiled module, although the old and the new
// module together take more than half of the budget.
func TestCallOfANeighbourUndoesNoCompilation(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	large := func(name string) string { // 39 MiB in the interpreter
		bulk := slices.Repeat([]wasmtest.Function{{Params: wasmtest.I32, Code: "\x20\x00" + strings.Repeat("\x67", 20_000) + "\x1a"}}, 30)
		return string(gzipCode(wasmtest.Module{Functions: append(bulk, wasmtest.Function{Name: name})}.Bytes(), 1))
	}
	r, update := newWatchedCompiler(t), large("g")
	w := newLocalTestHost(t, r.configureHost)
	w.deploy("neighbour", smallModule, 1)
	w.deploy("p", large("f"), 1)
	r.compilations.Store(0)
	if last, err := w.client("p", update).Deploy(t.Context(), w.owner, "p", []byte(update), 1); last != 1 || err == nil {
		t.Fatalf("deploy with a stale sequence: got %d, %v, want a refusal that reports sequence 1", last, err)
	}
	mustCall(t, w.client("neighbour", smallModule), "f")
	w.deploy("p", update, 2)
	if r.compilations.Load() != 1 {
		t.Errorf("the module was compiled %d times, want 1", r.compilations.Load())
	}
}
