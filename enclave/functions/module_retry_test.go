package functions

import (
	"context"
	"sync/atomic"
	"testing"

	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/enclave/functions/internal/project"
	"github.com/claviger/claviger/enclave/functions/internal/wasmtest"
)

// watchedCompiler counts real compilations, and lets the caller leave if its request has needed one.
type watchedCompiler struct {
	engineRunner
	compilations atomic.Int32
	compiled     atomic.Bool
	leave        context.CancelFunc // may be nil
	inLoad       bool               // the caller leaves during the load, and not during the compilation
}

func newWatchedCompiler(t *testing.T) *watchedCompiler {
	e := must(engine.New(t.Context(), engine.Config{Mode: engine.Interpreter}))
	t.Cleanup(func() { e.Close(context.Background()) })
	return &watchedCompiler{engineRunner: NewRunner(e).(engineRunner)}
}

func (r *watchedCompiler) Compile(ctx context.Context, b engine.Bundle) (func(), error) {
	reserve := b.Reserve
	r.compiled.Store(false)
	b.Reserve = func(kept, compiling int64) error {
		err := reserve(kept, compiling)
		if kept > 0 && compiling > 0 {
			r.compilations.Add(1)
			if r.compiled.Store(true); r.leave != nil && !r.inLoad {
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
	t.Parallel()
	r, code := newWatchedCompiler(t), smallModule
	w := newLocalWorld(t, func(c *Config) { c.Runner = r })
	w.deploy("p", code, 1)
	for _, v := range []string{"a", "b", "c"} {
		w.setSecret(v)
		call(t, w.client("p", code), "f")
	}
	if n := r.compilations.Load(); n != 1 {
		t.Errorf("%d compilations", n)
	}
}

func TestModuleOutlastsACallerWhoLeaves(t *testing.T) {
	t.Parallel()
	code := smallModule
	w := newLocalWorld(t, func(c *Config) { c.Runner = newWatchedCompiler(t) })
	w.deploy("p", code, 1)
	if err := w.host.Close(); err != nil {
		t.Fatal(err)
	}
	r := newWatchedCompiler(t)
	w.cfg.Runner, r.inLoad = r, true
	w.start()
	var err error
	for range 5 {
		var ctx context.Context
		ctx, r.leave = context.WithCancel(t.Context())
		if _, err = w.client("p", code).Call(ctx, "f", args()); err == nil {
			return
		}
	}
	t.Errorf("never served, %d compilations: %v", r.compilations.Load(), err)
}

func TestModuleOutlastsAnOwnerWhoLeaves(t *testing.T) {
	t.Parallel()
	for _, place := range []string{"files", "registers", "table"} {
		t.Run(place, func(t *testing.T) {
			r, code := newWatchedCompiler(t), smallModule
			var w *world
			switch place {
			case "files":
				w = newLocalWorld(t, func(c *Config) { c.Runner = r })
			case "registers":
				w = newSite(t, 1, func(c *Config) { c.Runner, c.Table, c.Address = r, nil, "" }).world
			default:
				w = newSite(t, 1, func(c *Config) { c.Runner = r }).world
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
			t.Errorf("never deployed, %d compilations: %v; a call: %v", r.compilations.Load(), err, called)
		})
	}
}

// These are the requests of deployNext, which "claviger fn deploy" uses without --sequence.
func TestUpdateCompilesOnce(t *testing.T) {
	t.Parallel()
	r, old := newWatchedCompiler(t), smallModule
	w := newLocalWorld(t, func(c *Config) { c.Runner = r })
	w.deploy("p", old, 1)
	r.compilations.Store(0)
	code := wasmtest.Module{Functions: []wasmtest.Function{{Name: "g"}}}.Bytes()
	c := w.client("p", string(code))
	if last, err := c.Deploy(t.Context(), w.owner, "p", code, 1); last != 1 || err == nil {
		t.Fatal(last, err)
	}
	if _, err := c.Deploy(t.Context(), w.owner, "p", code, 2); err != nil {
		t.Fatal(err)
	}
	if n := r.compilations.Load(); n != 1 {
		t.Errorf("%d compilations", n)
	}
}
