package functions

import (
	"bytes"
	"compress/gzip"
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/enclave/functions/internal/wasmtest"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// counterModule has 5 MiB, and 2.5 MiB in gzip. Its function count adds 1 to a digit in kv, and fail does so and then traps. Its function
// release gives all data to the heir.
func counterModule(heir client.CodeHash) string {
	const i64 = wasmtest.I64
	const key = "\x42\x00\x42\x01\x10\x00"               // block_from(0, 1)
	const count = key + "\x10\x02\x42\x01\x10\x01\x1a" + // block_to(kv_get(key), 1)
		"\x41\x01\x41\x01\x2d\x00\x00\x41\x01\x6a\x3a\x00\x00" + // memory[1]++
		key + "\x42\x01\x42\x01\x10\x00\x10\x03\x1a" + // kv_put(key, block_from(1, 1))
		"\x42\x01\x42\x01\x10\x00\x42\x01\x10\x04" // output_set(block_from(1, 1), 1)
	const release = "\x42\x02\x42\xc0\x00\x10\x00\x42\x00\x10\x05\x1a" // kv_release(block_from(2, 64), 0)
	filler := make([]byte, 5<<20)
	_, _ = rand.Read(filler[:len(filler)/2])
	m := wasmtest.Module{
		Imports: []wasmtest.Function{
			{Module: "extism:host/user", Name: "block_from", Params: i64 + i64, Results: i64},
			{Module: "extism:host/user", Name: "block_to", Params: i64 + i64, Results: i64},
			{Module: "extism:host/user", Name: "kv_get", Params: i64, Results: i64},
			{Module: "extism:host/user", Name: "kv_put", Params: i64 + i64, Results: i64},
			{Module: "extism:host/env", Name: "output_set", Params: i64 + i64},
			{Module: "extism:host/user", Name: "kv_release", Params: i64 + i64, Results: i64},
		},
		Functions: []wasmtest.Function{{Name: "count", Code: count}, {Name: "fail", Code: count + "\x00"}, {Name: "release", Code: release}},
		Data:      []string{"\x00\x41\x00\x0b" + wasmtest.Sized("n0"+heir.String()), "\x01" + wasmtest.Sized(string(filler))},
	}
	return string(gzipCode(m.Bytes(), gzip.DefaultCompression))
}

func TestLargeModuleOutlastsRestartMoveAndBackup(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	s, registers := newCountedSite(t, 1, func(c *Config) { c.Runner, c.Table, c.Address = must(runnerWith(time.Minute)), nil, "" })
	w, code := s.testHost, counterModule(client.CodeHash{})
	w.deploy("p", code, 1)
	count := func(want string) {
		t.Helper()
		if got := mustCall(t, w.client("p", code), "count"); got != want {
			t.Fatalf("count is %s, want %s", got, want)
		}
	}
	count("1")
	if _, err := w.client("p", code).Call(t.Context(), "fail", []byte("[]")); err == nil || !strings.Contains(err.Error(), "the module trapped") {
		t.Errorf("a trap: %v, want an error that says that the module trapped", err)
	}
	invalid := wasmtest.Module{Functions: []wasmtest.Function{{Name: "f", Code: "\xfd\x0c"}}}.Bytes()
	if _, err := w.client("p", code).Deploy(t.Context(), w.owner, "p", invalid, 2); err == nil || !strings.Contains(err.Error(), "SIMD") {
		t.Errorf("a module with SIMD: %v, want an error that names SIMD", err)
	}
	if err := w.host.Close(); err != nil {
		t.Fatal(err)
	}
	w.startHost()
	count("2")
	w.moveTo(new(persisttest.Table), "http://moved")
	w.moveAll()
	count("3")
	b, restored := takeBackup(t, w.host), new(persisttest.Table)
	if err := w.host.Close(); err != nil {
		t.Fatal(err)
	}
	hosts := registers.registerFor(hostsID)
	n, _, err := hosts.Read(t.Context())
	if err := errors.Join(err, b.Fill(t.Context(), restored, "b"), hosts.Swap(t.Context(), n+1, b.Stores[0].State)); err != nil {
		t.Fatal(err)
	}
	w.cfg.Table, w.cfg.Files = restored, persisttest.NewFiles()
	w.startHost()
	count("4")
}

// A module's deployment has the setting "webassembly". Older hosts refuse unknown settings, so they neither deploy nor open such a
// project.
func TestModulesAreSignedWithASetting(t *testing.T) {
	t.Parallel()
	w := newLocalTestHost(t)
	for code, want := range map[string]string{"\x00asm": `{"webassembly":true}`, "export {}": ""} {
		if d := must(client.SignDeployment(w.owner, "p", testRuntime, []byte(code), 1)); string(d.Settings) != want {
			t.Errorf("settings for the code %q = %q, want %q", code, d.Settings, want)
		}
	}
}

func gzipCode(code []byte, level int) []byte {
	var out bytes.Buffer
	w := must(gzip.NewWriterLevel(&out, level))
	_, _ = w.Write(code)
	_ = w.Close()
	return out.Bytes()
}

// A module has the same code hash with and without gzip. No other gzip input shares the hash of its contents.
func TestCodeHashIsThatOfTheModule(t *testing.T) {
	t.Parallel()
	module, script := wasmtest.Module{Functions: []wasmtest.Function{{Name: "f"}}}.Bytes(), []byte("export const f = () => 1")
	fast, best := gzipCode(module, gzip.NoCompression), gzipCode(module, gzip.BestCompression)
	w := newLocalTestHost(t, func(c *Config) { c.Runner = must(runnerWith(time.Minute)) })
	w.deploy("p", string(fast), 1)
	for _, code := range [][]byte{module, best} {
		mustCall(t, w.client("p", string(code)), "f")
	}
	long := append(bytes.Clone(module), make([]byte, 16<<20)...)
	// In each pair, the second input unpacks, at least in part, to the first, but must have a different hash.
	for name, pair := range map[string][2][]byte{
		"a script":       {script, gzipCode(script, 1)},
		"gzip in gzip":   {best, gzipCode(best, 1)},
		"no checksum":    {module, best[:len(best)-8]},
		"a second part":  {module, append(bytes.Clone(best), gzipCode([]byte{0}, 1)...)},
		"beyond the end": {long[:16<<20], gzipCode(long, 1)},
	} {
		if client.HashCode(pair[0]) == client.HashCode(pair[1]) {
			t.Errorf("%s has the hash of other code", name)
		}
	}
}

// The test deploys through both hosts, so one of them must relay a request larger than MaxCode to the owning host.
func TestLargeModuleIsRelayed(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	var largest atomic.Int64
	s := newSite(t, 2, func(c *Config) {
		network := c.Peers
		c.Runner, c.Peers = must(runnerWith(time.Minute)), transport(func(r *http.Request) (*http.Response, error) {
			if r.ContentLength > client.MaxCode {
				largest.Store(r.ContentLength)
			}
			return network.RoundTrip(r)
		})
	})
	code := counterModule(client.CodeHash{})
	for i, h := range []*testHost{s.hosts[0], s.hosts[1], s.hosts[0]} {
		h.deploy("p", code, uint64(i+1))
		if got, want := mustCall(t, s.hosts[1].client("p", code), "count"), strconv.Itoa(i+1); got != want {
			t.Fatalf("count is %s, want %s", got, want)
		}
	}
	if largest.Load() == 0 {
		t.Error("no deployment was relayed")
	}
}

// largeRunner has programs as large as compiled modules can be.
type largeRunner struct {
	Runner
	size int64
}

type largeProgram struct {
	Program
	size int64
}

func (p largeProgram) Size() int64 { return p.size }

func (r largeRunner) Load(ctx context.Context, code []byte) (Program, error) {
	p, err := r.Runner.Load(ctx, code)
	return largeProgram{p, r.size}, err
}

func TestCompiledCodeCountsInTheBudget(t *testing.T) {
	t.Parallel()
	for size, fits := range map[int64]bool{100 << 20: true, 200 << 20: false} {
		budget := engine.NewBudget(160 << 20)
		w := newLocalTestHost(t, func(c *Config) { c.Runner, c.Budget = largeRunner{c.Runner, size}, budget })
		_, err := w.client("p", "v1").Deploy(t.Context(), w.owner, "p", []byte("v1"), 1)
		if fits {
			if err != nil {
				t.Errorf("deploy a program of %d bytes: %v", size, err)
			}
			if used := budget.Used(); used < size {
				t.Errorf("the budget counts %d bytes, want at least the program's %d", used, size)
			}
			continue
		}
		if err == nil || !strings.Contains(err.Error(), "memory_mib") {
			t.Errorf("deploy a program of %d bytes: %v, want an error that names memory_mib", size, err)
		}
		if used := budget.Used(); used > 1<<20 {
			t.Errorf("the budget counts %d bytes after the refusal, want at most 1 MiB", used)
		}
	}
}

// ownersRunner notes the owner of each bundle that it compiles.
type ownersRunner struct {
	Runner
	owners chan string
}

func (r ownersRunner) Compile(_ context.Context, b engine.Bundle) (func(), error) {
	r.owners <- b.Owner
	return func() {}, nil
}

// The compiler is shared fairly among owners, so it must get each bundle's owner, even after a restart.
func TestCompilerLearnsTheOwner(t *testing.T) {
	t.Parallel()
	owners := make(chan string, 2)
	w := newTestHost(t, func(c *Config) { c.Runner = ownersRunner{c.Runner, owners} })
	w.deploy("p", "v1", 1)
	w.restart()
	mustCall(t, w.client("p", "v1"), "version")
	if len(owners) != 2 {
		t.Fatalf("%d bundles were compiled, want 2", len(owners))
	}
	for range 2 {
		if got := <-owners; got != string(w.owner.Public().(ed25519.PublicKey)) {
			t.Errorf("the compiler got the owner %x, want the project owner's public key", got)
		}
	}
}

// lateCompiler ends a context when a compilation is done.
type lateCompiler struct {
	engineRunner
	compilations *atomic.Int32
	leave        context.CancelFunc
}

func (r lateCompiler) Compile(ctx context.Context, b engine.Bundle) (func(), error) {
	r.compilations.Add(1)
	release, err := r.engineRunner.Compile(ctx, b)
	r.leave()
	return release, err
}

// A compilation is kept when its caller cancels. Otherwise a caller whose timeout is shorter than the compilation would never
// succeed.
func TestCompilationOutlastsItsCaller(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	w := newLocalTestHost(t, func(c *Config) { c.Runner = must(runnerWith(time.Minute)) })
	code := string(wasmtest.Module{Functions: []wasmtest.Function{{Name: "f"}}}.Bytes())
	w.deploy("p", code, 1)
	if err := w.host.Close(); err != nil {
		t.Fatal(err)
	}
	ctx, leave := context.WithCancel(t.Context())
	runner := lateCompiler{must(runnerWith(time.Minute)).(engineRunner), new(atomic.Int32), leave}
	w.cfg.Runner = runner
	w.startHost()
	if _, err := w.client("p", code).Call(ctx, "f", args()); err == nil {
		t.Error("the cancelled call succeeded, want an error")
	}
	mustCall(t, w.client("p", code), "f")
	if runner.compilations.Load() != 1 {
		t.Errorf("the module was compiled %d times, want 1", runner.compilations.Load())
	}
}

// A Go module close to the largest that the meter accepts compiles and runs within the default memory budget.
func TestLargeGoModuleFitsTheDefaultHost(t *testing.T) {
	testtier.Release(t)
	file := filepath.Join(t.TempDir(), "plugin.wasm")
	build := exec.Command("go", "build", "-buildmode=c-shared", "-trimpath", "-ldflags=-s -w", "-o", file, "./engine/testdata/wasm/large")
	build.Env = append(os.Environ(), "GOOS=wasip1", "GOARCH=wasm")
	if buildOutput, err := build.CombinedOutput(); err != nil {
		t.Fatalf("build the Go module: %v\n%s", err, buildOutput)
	}
	module := must(os.ReadFile(file))
	if len(module) < 7<<20 {
		t.Fatalf("the module has only %d bytes, want at least 7 MiB", len(module))
	}
	code := string(gzipCode(module, gzip.BestCompression))
	for _, mode := range []engine.Mode{engine.Compiler, engine.Interpreter} {
		budget, largest := engine.NewBudget(512<<20), client.Limits{Snapshot: 24 << 20, Time: 5 * time.Minute}
		e := must(engine.New(t.Context(), engine.Config{Mode: mode, Budget: budget, Limits: largest.Engine(), Code: engine.KeptCode()}))
		w := newLocalTestHost(t, func(c *Config) { c.Runner, c.Budget = NewRunner(e), budget })
		var most int64 // it compiles ahead, because a busy machine can take longer than a deployment waits
		release, err := e.Compile(t.Context(), engine.Bundle{Code: []byte(code), Reserve: func(kept, compiling int64) error {
			most = max(most, kept+compiling)
			return nil
		}})
		if err != nil || most > budget.Limit()/4*3 {
			t.Fatalf("the compilation takes %d MiB: %v, want at most 3/4 of the budget", most>>20, err)
		}
		w.deploy("p", code, 1)
		release()
		mustCall(t, w.client("p", code), "f")
		t.Logf("mode %d: %d KiB count as %d MiB, and as %d while they compile", mode, len(module)>>10, budget.Used()>>20, most>>20)
		if err := errors.Join(w.host.Close(), e.Close(t.Context())); err != nil {
			t.Error(err)
		}
	}
}

// The deployed module cannot be evicted for its successor, so an update needs memory for both. That must be enough.
func TestModuleThatFitsTwiceCanBeReplaced(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	budget := engine.NewBudget(32 << 20)
	e := must(engine.New(t.Context(), engine.Config{Mode: engine.Interpreter, Budget: budget, Limits: engine.Limits{Snapshot: 1 << 20, Deadline: time.Minute}}))
	defer e.Close(context.Background())
	w := newLocalTestHost(t, func(c *Config) { c.Runner, c.Budget, c.ProjectBytes = NewRunner(e), budget, 4<<20 })
	bulk := wasmtest.Function{Params: wasmtest.I32, Code: "\x20\x00" + strings.Repeat("\x67", 75_000) + "\x1a"} // 4.6 MiB of the interpreter's code
	for i, name := range []string{"f", "g"} {
		code := string(wasmtest.Module{Functions: []wasmtest.Function{{Name: name}, bulk, bulk}}.Bytes())
		w.deploy("p", code, uint64(i+1))
		mustCall(t, w.client("p", code), name)
	}
}

// Twelve large modules are deployed at once, and none finishes loading. The live heap must stay within the memory budget.
func TestModulesThatLoadCountInTheBudget(t *testing.T) {
	testtier.Release(t) // alone, because it measures the heap
	const limit, modules = 128 << 20, 12
	const allowed = limit
	budget := engine.NewBudget(limit)
	// As in SGX, where a load has 30 s.
	e, err := engine.New(t.Context(), engine.Config{Mode: engine.Interpreter, Budget: budget, Limits: engine.Limits{LoadDeadline: 30 * time.Second}})
	if err != nil {
		t.Fatal(err)
	}
	defer e.Close(context.Background())
	w := newLocalTestHost(t, func(c *Config) { c.Runner, c.Budget = NewRunner(e), budget })
	live := func() int64 {
		var m runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&m)
		return int64(m.HeapAlloc)
	}
	before := live()

	ctx, cancel := context.WithCancel(t.Context())
	var deployments sync.WaitGroup
	for i := range modules {
		// About 40 MiB of the interpreter's code. The start function never ends.
		bulk := wasmtest.Function{Params: wasmtest.I32, Code: "\x20\x00" + strings.Repeat("\x67", 20_000) + "\x1a"}
		m := wasmtest.Module{Start: "\x00", Functions: append([]wasmtest.Function{{Name: fmt.Sprint("f", i), Code: "\x03\x40\x0c\x00\x0b"}}, slices.Repeat([]wasmtest.Function{bulk}, 32)...)}
		code, name := gzipCode(m.Bytes(), 9), fmt.Sprint("p", i)
		c := w.client(name, string(code))
		deployments.Go(func() {
			if _, err := c.Deploy(ctx, w.owner, name, code, 1); ctx.Err() == nil {
				t.Logf("%d bytes: %v", len(code), err)
			}
		})
	}
	most, counted := int64(0), int64(0)
	for end := time.Now().Add(40 * time.Second); time.Now().Before(end) && most <= allowed*7/4; time.Sleep(time.Second) {
		most, counted = max(most, live()-before), budget.Used()
	}
	cancel()
	deployments.Wait()
	if most > allowed {
		t.Errorf("%d deployments keep %d MiB. The budget has %d MiB, and counts %d", modules, most>>20, limit>>20, counted>>20)
	}
}
