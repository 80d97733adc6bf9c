//go:build aot

package engine

import (
	"bytes"
	"errors"
	"os/exec"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/claviger/claviger/enclave/functions/internal/engineapi"
	"github.com/claviger/claviger/internal/testing/ratiotest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// compiledEngine is like the shared engine, but uses wazero's compiler.
func compiledEngine(t testing.TB) *Engine {
	t.Helper()
	e, err := New(t.Context(), Config{Mode: Compiler, Limits: engineFor(t).Limits(), Code: KeptCode(), untranslated: true})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = e.Close(t.Context()) })
	if e.Translated() || !engineFor(t).Translated() {
		t.Fatal("the test does not compare the translation with the compiler")
	}
	return e
}

func loadWith(t testing.TB, e *Engine, source string) *Program {
	t.Helper()
	p, err := e.Load(t.Context(), Bundle{Code: []byte(source)})
	if err != nil {
		t.Fatal(err)
	}
	return p
}

// The translated engine gives the same result, fuel and memory use as wazero's compiler. It also has the same identity, which covers all
// memory after the prelude. Images are bound to that identity, so hosts of both kinds can share them.
func TestTranslationEqualsCompiler(t *testing.T) {
	t.Parallel()
	compiled := compiledEngine(t)
	interpreted, err := New(t.Context(), Config{Mode: Interpreter, Limits: compiled.Limits()})
	if err != nil {
		t.Fatal(err)
	}
	defer interpreted.Close(t.Context())
	const source = `export function f() {
		const depth = (n) => { try { return depth(n + 1) } catch { return n } }
		const texts = Array.from({ length: 50000 }, (_, i) => (Math.sin(i) * 2 ** (i % 70)).toString())
		return [depth(0), texts.sort().join().length, new TextEncoder().encode(texts.join()).length, -1n < 0.5]
	}`
	want, err := loadWith(t, compiled, source).Call(t.Context(), "f", []byte("[]"), newHost())
	if err != nil || want.Usage.Fuel < 100*fuelSlice {
		t.Fatalf("the compiled call used %+v, error %v; want at least 100 slices of fuel", want.Usage, err)
	}
	for _, e := range []*Engine{engineFor(t), interpreted} {
		if e.identity != compiled.identity {
			t.Errorf("mode %d: the identity differs", e.mode)
		}
		got, err := loadWith(t, e, source).Call(t.Context(), "f", []byte("[]"), newHost())
		if err != nil || !bytes.Equal(got.Value, want.Value) || got.Usage.Fuel != want.Usage.Fuel || got.Usage.Memory != want.Usage.Memory {
			t.Errorf("mode %d: %s, %+v, %v; want %s, %+v", e.mode, got.Value, got.Usage, err, want.Value, want.Usage)
		}
	}
}

// After a call has hit the stack limit, its caller's goroutine must not keep the grown stack. Each caller stays alive, like an open
// connection. The test measures the whole process, so it is not parallel.
func TestCallersKeepNoDeepStacks(t *testing.T) {
	p := loadProgram(t, `export const f = () => JSON.parse("[".repeat(1e6))`)
	stacks := func() int64 {
		runtime.GC() // frees the stacks of goroutines that have ended, and halves others at most
		var m runtime.MemStats
		runtime.ReadMemStats(&m)
		return int64(m.StackInuse)
	}
	before := stacks()
	const callers = 32
	var called sync.WaitGroup
	var shared engineapi.Stacks
	for i := range callers {
		called.Add(1)
		go func() {
			ctx, leave := t.Context(), func() {}
			if i%2 == 0 { // as serveFrames does
				ctx, leave = shared.Use(ctx)
			}
			defer leave()
			if _, err := p.Call(ctx, "f", []byte("[]"), newHost()); !errors.Is(err, ErrStack) {
				t.Errorf("parse deeply nested JSON: %v, want ErrStack", err)
			}
			called.Done()
			<-t.Context().Done()
		}()
	}
	called.Wait()
	if kept := (stacks() - before) / callers; kept > 64<<10 {
		t.Errorf("each caller keeps %d bytes of stack; want at most 64 KiB", kept)
	}
}

// An overflow of Go's stack ends the process. The deepest stack of the largest frames must fit into what a deep call is charged.
func TestFramesOfTheTranslation(t *testing.T) {
	t.Parallel()
	testtier.Release(t)
	list := exec.Command("go", "list", "-tags", "aot", "-export", "-f", "{{.Export}}", "./internal/aot/code")
	list.Env = append(list.Environ(), "GOARCH=amd64")
	archive, err := list.Output()
	if err != nil {
		t.Fatal(err)
	}
	assembly, err := exec.Command("go", "tool", "objdump", "-s", `code\.(\(\*Module\)\.|fn)`, strings.TrimSpace(string(archive))).Output()
	if err != nil {
		t.Fatal(err)
	}
	frameSize := regexp.MustCompile(`(?:SUBQ \$|ADDQ \$-)(0x[0-9a-f]+), SP`)
	var frames, wrappers []int64 // an indirect call goes through the wrapper of a method value
	for function := range strings.SplitSeq(string(assembly), "\nTEXT ") {
		name, _, _ := strings.Cut(function, "\n")
		for _, frame := range frameSize.FindAllStringSubmatch(function, -1) {
			const links = 16 // the return address and the frame pointer
			size, _ := strconv.ParseInt(frame[1], 0, 64)
			frames = append(frames, size+links)
			if strings.Contains(name, "-fm(SB)") {
				wrappers = append(wrappers, size+links)
			}
		}
	}
	if len(frames) < 1000 || len(wrappers) < 100 {
		t.Fatalf("found only %d frames, and %d of wrappers", len(frames), len(wrappers))
	}
	const hostFunctions = 1 << 20
	largest, wrapper := slices.Max(frames), slices.Max(wrappers)
	t.Logf("%d frames, the largest has %d bytes, and the largest of a wrapper %d", len(frames), largest, wrapper)
	if (largest+wrapper)*maxFrames+hostFunctions > deepStackBytes {
		t.Errorf("%d frames can take more than %d bytes", maxFrames, deepStackBytes)
	}
}

// BenchmarkTranslatedCall compares the fixed cost of a call. integration/ego compares computation.
func BenchmarkTranslatedCall(b *testing.B) {
	caller := func(e *Engine) func() error {
		p, host := loadWith(b, e, `export const greet = async (name) => "Hello, " + name + await kv.get("k")`), newHost()
		return func() error {
			_, err := p.Call(b.Context(), "greet", []byte(`["Ada"]`), host)
			return err
		}
	}
	ratiotest.Compare(b, "translated", caller(compiledEngine(b)), caller(engineFor(b)))
}
