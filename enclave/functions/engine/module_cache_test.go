package engine

import (
	"context"
	"crypto/sha256"
	"errors"
	"runtime"
	"runtime/debug"
	"strings"
	"testing"
	"weak"

	"github.com/claviger/claviger/internal/testing/testtier"
)

func isCached(e *Engine, code []byte) bool {
	e.modules.mu.Lock()
	defer e.modules.mu.Unlock()
	return e.modules.compiled[sha256.Sum256(code)].Value() != nil
}

func TestCompiledModulesAreShared(t *testing.T) {
	t.Parallel()
	code := string(exportsF("\x01\x01").Bytes())
	a, b := loadProgram(t, code), loadProgram(t, code)
	if a.code.(*moduleProgram).module != b.code.(*moduleProgram).module {
		t.Error("the module was compiled twice")
	}
	if _, err := a.Image(); !errors.Is(err, ErrImage) {
		t.Errorf("the image of a module: %v; want ErrImage", err)
	}
}

// engineWithBudget returns an engine that no other test uses.
func engineWithBudget(t *testing.T) (*Engine, *Budget) {
	budget := NewBudget(64 << 20)
	e := must(New(t.Context(), Config{Mode: Interpreter, Budget: budget}))
	t.Cleanup(func() { e.Close(context.Background()) })
	return e, budget
}

// A compiled module that no open program uses may stay cached only while the budget counts it. In each case it is counted, Trim evicts it,
// and it is not cached at all if the budget is full.
func TestModuleWithoutAHolderIsCountedOrForgotten(t *testing.T) {
	testtier.Long(t)
	defer debug.SetGCPercent(debug.SetGCPercent(-1)) // a collection would hide the fault
	e, budget := engineWithBudget(t)
	ctx, full, traps := t.Context(), errors.New("full"), exportsF("\x00")
	traps.Functions[0].Name = initializers[0]
	good := exportsF("\x01").Bytes()
	for name, tc := range map[string]struct {
		code []byte
		use  func(Bundle)
	}{
		"no load follows": {good, func(b Bundle) { must(e.Compile(ctx, b))() }},
		"the program is closed twice": {good, func(b Bundle) {
			p := must(e.Load(ctx, b))
			p.Close(ctx)
			p.Close(ctx)
		}},
		"the start fails": {traps.Bytes(), func(b Bundle) {
			if _, err := e.Load(ctx, b); !isScriptError(err) {
				t.Errorf("load a module whose initializer traps: %v, want a ScriptError", err)
			}
		}},
		"the caller has no memory": {good, func(b Bundle) {
			b.Reserve = func(_, compiling int64) error {
				if compiling == 0 {
					return full
				}
				return nil
			}
			if _, err := e.Load(ctx, b); err != full {
				t.Errorf("Load: %v, want the error of Reserve", err)
			}
		}},
	} {
		for range 2 { // the second use finds the module
			tc.use(Bundle{Code: tc.code})
			if !isCached(e, tc.code) || len(e.pool.items) != 1 || budget.Used() < moduleOverhead {
				t.Errorf("%s: %d idle items count %d bytes; want one cached module that the budget counts", name, len(e.pool.items), budget.Used())
			}
		}
		e.Trim(ctx)
		if isCached(e, tc.code) || budget.Used() != 0 {
			t.Errorf("%s: the module outlasts Trim, with %d bytes", name, budget.Used())
		}
		budget.Reserve(budget.Limit())
		tc.use(Bundle{Code: tc.code})
		if isCached(e, tc.code) {
			t.Errorf("%s: the module stays beside a full budget", name)
		}
		budget.Release(budget.Limit())
	}
}

func TestModuleStaysWhileAProgramIsOpen(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	e, budget := engineWithBudget(t)
	ctx, b := t.Context(), Bundle{Code: exportsF("\x01").Bytes()}
	first, second := must(e.Load(ctx, b)), must(e.Load(ctx, b))
	first.Close(ctx)
	if e.Trim(ctx) || budget.Used() != 0 || !isCached(e, b.Code) {
		t.Errorf("the pool had the module, or the cache has lost it; %d bytes count", budget.Used())
	}
	second.Close(ctx)
	e.Trim(ctx)
	mustCall(t, second, "f", "[]", newHost())
}

func TestUnusedModulesAreCollected(t *testing.T) {
	testtier.Long(t)
	e, _ := engineWithBudget(t)
	var modules []weak.Pointer[module]
	for i := range 4 {
		p := must(e.Load(t.Context(), Bundle{Code: exportsF(strings.Repeat("\x01", i)).Bytes()}))
		mustCall(t, p, "f", "[]", newHost())
		modules = append(modules, weak.Make(p.code.(*moduleProgram).module))
		if i > 0 { // a program need not be closed
			p.Close(t.Context())
		}
	}
	for e.Trim(t.Context()) {
	}
	runtime.GC()
	for i, m := range modules {
		if m.Value() != nil {
			t.Errorf("module %d stays in memory", i)
		}
	}
}
