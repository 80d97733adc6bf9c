package engine

import (
	"crypto/sha256"
	"errors"
	"runtime"
	"runtime/debug"
	"testing"
)

func isCached(e *Engine, code []byte) bool {
	m, release := e.modules.hold(sha256.Sum256(code))
	if m != nil {
		release()
	}
	return m != nil
}

func TestCompiledModulesAreShared(t *testing.T) {
	t.Parallel()
	code := string(exportsF("\x01\x01").Bytes())
	a, b := load(t, code), load(t, code)
	if a.code.(*moduleProgram).module != b.code.(*moduleProgram).module {
		t.Error("the module was compiled twice")
	}
	if _, err := a.Image(); !errors.Is(err, ErrImage) {
		t.Errorf("the image of a module: %v", err)
	}
}

// Callers must not keep a module alive by asking for it again, while nobody pays for it.
func TestModuleIsForgottenWithItsLastHolder(t *testing.T) {
	defer debug.SetGCPercent(debug.SetGCPercent(-1)) // a collection would hide the fault
	e, ctx, full := engineFor(t), t.Context(), errors.New("full")
	code := exportsF("\x01\x01\x01\x01\x01").Bytes()
	expect := func(when string, want bool) {
		t.Helper()
		if got := isCached(e, code); got != want {
			t.Errorf("%s: cached is %t", when, got)
		}
	}

	release := must(e.Compile(ctx, Bundle{Code: code}))
	if _, err := e.Compile(ctx, Bundle{Code: code, Reserve: func(int64, int64) error { return full }}); err != full {
		t.Fatal(err)
	}
	expect("another caller has found no room", true)
	release()
	expect("no load has followed the compilation", false)

	first, second := must(e.Load(ctx, Bundle{Code: code})), must(e.Load(ctx, Bundle{Code: code}))
	first.Close(ctx)
	first.Close(ctx)
	expect("one of two programs is closed", true)
	second.Close(ctx)
	expect("both programs are closed", false)
	call(t, second, "f", "[]", newHost())

	traps := exportsF("\x01\x01\x01\x00")
	traps.Functions[0].Name = initializers[0]
	code = traps.Bytes()
	if _, err := e.Load(ctx, Bundle{Code: code}); !isScriptError(err) {
		t.Fatal(err)
	}
	expect("the start has failed", false)
}

func TestModuleOfAnUnclosedProgramIsCollected(t *testing.T) {
	e, code := engineFor(t), exportsF("\x01\x01\x01\x01\x01\x01").Bytes()
	must(e.Load(t.Context(), Bundle{Code: code}))
	if runtime.GC(); isCached(e, code) {
		t.Error("the cache keeps the module")
	}
}
