package engine

import (
	"archive/tar"
	"bytes"
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	w "github.com/claviger/claviger/enclave/functions/internal/wasmtest"
	"github.com/claviger/claviger/internal/python"
	"github.com/claviger/claviger/internal/python/pythontest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

var pythonEngine = sync.OnceValues(func() (*Engine, error) {
	limits := Limits{Memory: 512 << 20, Snapshot: 256 << 20, Code: 16 << 20, Deadline: time.Hour, LoadDeadline: time.Hour}
	return New(context.Background(), Config{Mode: Compiler, Limits: limits, Concurrency: 8, Budget: NewBudget(1 << 30), Code: KeptCode()})
})

// tryPython loads files whose entry is main.py.
func tryPython(t testing.TB, limits Limits, files map[string][]byte) (*Program, error) {
	t.Helper()
	archive := pythontest.Archive(t)
	e, err := pythonEngine()
	if err != nil {
		t.Fatal(err)
	}
	b := python.Bundle{Interpreter: python.HashOf(archive), Entry: "main.py", Files: files}
	p, err := e.Load(t.Context(), Bundle{Code: b.Encode(), Limits: limits, Interpreter: func() ([]byte, error) { return archive, nil }})
	if err == nil {
		t.Cleanup(func() { p.Close(context.Background()) })
	}
	return p, err
}

// usualLimits are a project's default limits, except for the time limit.
var usualLimits = Limits{Memory: 64 << 20, Snapshot: 24 << 20}

// loadPythonCode loads main.py. The further arguments alternate between the names and contents of other files.
func loadPythonCode(t testing.TB, main string, more ...string) *Program {
	t.Helper()
	files := map[string][]byte{"main.py": []byte(main)}
	for pair := range slices.Chunk(more, 2) {
		files[pair[0]] = []byte(pair[1])
	}
	p, err := tryPython(t, usualLimits, files)
	if script, ok := errors.AsType[*ScriptError](err); ok {
		t.Fatalf("load: %v\n%s%v", err, script.Stack, script.Logs())
	} else if err != nil {
		t.Fatalf("load: %v", err)
	}
	return p
}

// wantPythonResults runs each case as a function in a module that begins with the code top. A case is the function's body, and either its
// result as JSON or the beginning of its exception.
func wantPythonResults(t *testing.T, top string, host func() Host, cases [][2]string) {
	t.Helper()
	for i, c := range cases {
		def := "def"
		if strings.Contains(c[0], "await ") {
			def = "async def"
		}
		top += fmt.Sprintf("\n%s f%d():\n %s\n", def, i, strings.ReplaceAll(c[0], "\n", "\n "))
	}
	p := loadPythonCode(t, top)
	for i, c := range cases {
		res, err := p.Call(t.Context(), fmt.Sprint("f", i), []byte("[]"), host())
		got := string(res.Value)
		if script, ok := errors.AsType[*ScriptError](err); ok {
			got = script.Name + ": " + script.Message
		}
		if got != c[1] && (err == nil || !strings.HasPrefix(got, c[1])) {
			t.Errorf("%s\n got %s (%v) %v\nwant %s", c[0], got, err, res.Logs, c[1])
		}
	}
}

func TestPythonFunctions(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	p := loadPythonCode(t, `
from os import getcwd
from helper import double
import greeting
class Thing: pass
calls = 0
def _hidden(): pass
def echo(*args): return args
def count():
    global calls
    calls += 1
    return calls
def files(): return [double(2), greeting.TEXT, open("assets/a.bin", "rb").read().hex()]
`, "helper.py", "def double(n): return 2 * n", "packages/greeting/__init__.py", "TEXT = 'hi'", "assets/a.bin", "\x00\xff")
	if got := p.Exports(); !slices.Equal(got, []string{"count", "echo", "files"}) {
		t.Errorf("callable: %v; want count, echo and files", got)
	}
	const values = `[1,2.5,12345678901234567890123,"é😀","\ud800",null,true,{"a":[]}]`
	for _, c := range [][3]string{{"echo", values, values}, {"count", "[]", "1"}, {"count", "[]", "1"}, {"files", "[]", `[4,"hi","00ff"]`}} {
		if got := mustCall(t, p, c[0], c[1], newHost()); got != c[2] {
			t.Errorf("%s = %s, want %s", c[0], got, c[2])
		}
	}
	if got := loadPythonCode(t, "from os import getcwd\n__all__ = ['getcwd']\ndef other(): pass").Exports(); !slices.Equal(got, []string{"getcwd"}) {
		t.Errorf("callable with __all__: %v; want getcwd", got)
	}
}

func TestPythonAPI(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	host := func() Host {
		h := newWeb(func(ctx context.Context, r *FetchRequest) (*FetchResponse, error) {
			switch r.URL {
			case "https://never.example/":
				<-ctx.Done()
				return nil, ctx.Err()
			case "https://refused.example/":
				return nil, &FetchError{"not listed"}
			}
			return echoRequest(ctx, r)
		})
		h.who = Caller{Name: "acme"}
		return h
	}
	wantPythonResults(t, `
import asyncio, dataclasses, datetime, decimal, gzip, hashlib, time
from claviger import *
@dataclasses.dataclass
class Point:
    x: int`, host, [][2]string{
		{`pass`, `null`},
		{`return [{1}, Point(2), datetime.date(2030, 1, 2), decimal.Decimal("1.10"), KeyError("k")]`, `[[1],{"x":2},"2030-01-02","1.10",{"name":"KeyError","message":"'k'"}]`},
		{`return datetime.time(1, 2)`, `"01:02:00"`},
		{`import pydoc; return pydoc.locate("math.tau")`, `6.283185307179586`},
		{`raise ExceptionGroup("all", [KeyError("first")])`, `KeyError: 'first'`},
		{`return b"x"`, `TypeError: a value of type bytes has no form in JSON`},
		{`return float("nan")`, `ValueError: Out of range float`},
		{`raise SystemExit(3)`, `SystemExit: 3`},
		{`return [gzip.decompress(gzip.compress(b"z")).decode(), hashlib.sha256(b"").hexdigest()[:8]]`, `["z","e3b0c442"]`},
		{`open("x", "w")`, `OSError: [Errno 69] Read-only file system`},
		{`kv.put("a", "é"); kv.put("e", b""); return [kv.get("a"), kv.get("e"), kv.get("b"), kv.get_json("b", 7)]`, `["é","",null,7]`},
		{`return [kv.put("a", "1", if_absent=True), kv.put("a", "2", if_absent=True), kv.increment("a", 2), kv.update("a", lambda n: None), kv.get("a")]`, `[true,false,3,null,null]`},
		{"for i in range(1500): kv.put(f'k/{i:04}', '')\nall = list(kv.keys('k/')); return [len(all), all[-1], next(kv.keys(after='k/0007'))]", `[1500,"k/1499","k/0008"]`},
		{`return kv.put("a", "b", ttl=60)`, `true`},
		{`return kv.put("a", "b", ttl=datetime.timedelta(hours=1))`, `true`},
		{`kv.put("a", 1)`, `TypeError: kv.put takes str or bytes`},
		{`kv.put("", "")`, `HostError: `},
		{"try: kv.put('a', 'x' * (2 << 20))\nexcept HostError: return kv.get('a')", `null`},
		{`return [keys.project().hex()[:4], caller.name(), caller.schedule(), env.get("NOTHING"), "NOTHING" in env]`, `["0707","acme",null,null,false]`},
		{`r = fetch("https://a.example/x", json=[1]); return [r.status, r.ok, r.headers, r.text()]`,
			`[201,true,{"x-a":"1, ü"},"POST https://a.example/x follow [[content-type application/json]] [1]"]`},
		{`fetch("https://refused.example/")`, `HostError: `},
		{`return [r.text() for r in await asyncio.gather(fetch_async("https://a/"), fetch_async("https://b/"))]`, `["GET https://a/ follow [] ","GET https://b/ follow [] "]`},
		// The first request never ends, so the second one shows that they run at once.
		{`slow = asyncio.create_task(fetch_async("https://never.example/")); await asyncio.sleep(0); return [(await fetch_async("https://a/")).status, slow.done()]`, `[201,false]`},
		{`await asyncio.wait_for(fetch_async("https://never.example/"), 0.01)`, `TimeoutError: `},
		{`start = time.time(); await asyncio.gather(asyncio.sleep(3600), asyncio.sleep(3600)); return round((time.time() - start) / 3600)`, `1`},
		{`return asyncio.run(asyncio.sleep(1, "nested"))`, `"nested"`},
	})
}

func TestPythonSecrets(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	host := func() Host { return secretHost{newHost(), map[string]string{"A": "é", "BIN": "\xff", "EMPTY": ""}} }
	wantPythonResults(t, "from claviger import env", host, [][2]string{
		{`return [env["A"], env.get_bytes("BIN").hex(), env["EMPTY"], env.names()]`, `["é","ff","",["A","BIN","EMPTY"]]`},
		{`env["B"]`, `KeyError: 'B'`},
		{`return env`, `TypeError: a value of type Env has no form in JSON`},
	})
}

// In SGX, modules are interpreted.
func TestPythonWithoutCompiler(t *testing.T) {
	testtier.Release(t)
	t.Parallel()
	archive := pythontest.Archive(t)
	e, err := New(t.Context(), Config{Mode: Interpreter, Limits: Limits{Deadline: time.Hour, LoadDeadline: time.Hour}})
	if err != nil {
		t.Fatal(err)
	}
	defer e.Close(t.Context())
	b := python.Bundle{Interpreter: python.HashOf(archive), Entry: "main.py", Files: map[string][]byte{"main.py": []byte(
		"import json\ndef add(a, b): return a + b\ndef deep(): json.loads('[' * 100_000)")}}
	p, err := e.Load(t.Context(), Bundle{Code: b.Encode(), Interpreter: func() ([]byte, error) { return archive, nil }})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := p.Call(t.Context(), "deep", []byte("[]"), newHost()); !errors.Is(err, ErrStack) {
		t.Errorf("recursion: %v; want ErrStack", err)
	}
	if got := mustCall(t, p, "add", "[1,2]", newHost()); got != "3" {
		t.Errorf("add(1, 2) = %s, want 3", got)
	}
}

func TestPythonLogs(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	p := loadPythonCode(t, "import logging\ndef f():\n print('a', 1)\n logging.debug('no')\n logging.info('b %d', 2)\n logging.getLogger('x').error('c')\n print('end', end='')")
	res, err := p.Call(t.Context(), "f", []byte("[]"), newHost())
	if want := []LogLine{{Level: "log", Text: "a 1"}, {Level: "info", Text: "b 2"}, {Level: "error", Text: "c"}, {Level: "log", Text: "end"}}; err != nil || !slices.Equal(res.Logs, want) {
		t.Errorf("logs: %v, %v; want %v", res.Logs, err, want)
	}
	p = loadPythonCode(t, "import logging\nlogging.basicConfig(level=logging.DEBUG, format='> %(message)s')\ndef f(): logging.debug('a')")
	res, err = p.Call(t.Context(), "f", []byte("[]"), newHost())
	if want := []LogLine{{Level: "debug", Text: "> a"}}; err != nil || !slices.Equal(res.Logs, want) {
		t.Errorf("after basicConfig: %v, %v; want %v", res.Logs, err, want)
	}
}

func TestPythonTracebacks(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	p := loadPythonCode(t, "import helper\n\ndef f():\n    try:\n        helper.g()\n    except KeyError as e:\n        raise ValueError('no') from e\n", "helper.py", "def g():\n    {}[1]\n")
	_, err := p.Call(t.Context(), "f", []byte("[]"), newHost())
	const want = `Traceback (most recent call last):
  File "main.py", line 5, in f
  File "helper.py", line 2, in g
KeyError
This led to:
Traceback (most recent call last):
  File "main.py", line 7, in f
`
	if e, ok := errors.AsType[*ScriptError](err); !ok || e.Name != "ValueError" || e.Message != "no" || e.Stack != want {
		t.Errorf("got %#v; want a ValueError with the traceback\n%s", err, want)
	}
	for main, want := range map[string]string{
		"x = 1\ndef f(:":                        `File "main.py", line 2`,
		"import numpy":                          "No module named 'numpy'",
		"from claviger import kv\nkv.get('a')":  "HostError",
		"from claviger import env\nenv['NAME']": `File "main.py", line 2`,
		"x = 1":                                 "defines no function",
	} {
		_, err := tryPython(t, usualLimits, map[string][]byte{"main.py": []byte(main)})
		if e, ok := errors.AsType[*ScriptError](err); !ok || !strings.Contains(e.Error()+e.Stack, want) {
			t.Errorf("loading %q: %#v, want %q", main, err, want)
		}
	}
}

func TestPythonErrorsShowNoSourceAndNoCaughtMessage(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	p := loadPythonCode(t, `
import hmac
def source(token=1): return hmac.compare_digest(token, "hunter2")
def caught():
    try: int("hunter" + str(2))
    except ValueError: raise PermissionError("denied")
`)
	for _, function := range p.Exports() {
		_, err := p.Call(t.Context(), function, []byte("[]"), newHost())
		if e, ok := errors.AsType[*ScriptError](err); !ok || strings.Contains(e.Message+e.Stack, "hunter2") {
			t.Errorf("%s: %#v; want a ScriptError without the secret", function, err)
		}
	}
}

func TestPythonRandomDiffersInEveryCall(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	for name, main := range map[string]string{
		"imported before the snapshot": "import random\ndef f(): return random.random()",
		"imported in the call":         "def f():\n import random\n return random.random()",
		"drawn at the top":             "import random\nx = random.random()\ndef f(): return x",
		"a generator at the top":       "import random\nr = random.Random()\ndef f(): return r.random()",
		"a key at the top":             "import secrets\nx = secrets.token_hex()\ndef f(): return x",
		"uuid":                         "import uuid\ndef f(): return uuid.uuid4()",
	} {
		p := loadPythonCode(t, main)
		if a, b := mustCall(t, p, "f", "[]", newHost()), mustCall(t, p, "f", "[]", newHost()); a == b {
			t.Errorf("%s: %s twice", name, a)
		}
	}
	p := loadPythonCode(t, "import random\nrandom.seed(42)\ndef f(): return random.random()")
	if got := mustCall(t, p, "f", "[]", newHost()); got != "0.6394267984578837" {
		t.Errorf("after a seed: %s; want 0.6394267984578837", got)
	}
	// An import of random alone must not cost a new import in every call.
	p = loadPythonCode(t, "import random\nprint('loading')\ndef f(): pass")
	if res, err := p.Call(t.Context(), "f", []byte("[]"), newHost()); err != nil || len(res.Logs) > 0 {
		t.Errorf("the call logs %v, %v; want nothing", res.Logs, err)
	}
}

func TestPythonMeetsItsLimits(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	main := []byte(`
import asyncio, json, re, sys
kept = []
def _deep(n):
    x = []
    for _ in range(n): x = [x]
    return x
def fine(): return len(kept)
def one_block(): bytes(1 << 30)
def small_objects():
    while True: kept.append(str(len(kept)) * 9)
def python(): python()
def python_unbounded(): sys.setrecursionlimit(1 << 30); python()
def through_c(): sys.setrecursionlimit(1 << 30); sorted([1], key=lambda _: through_c())
def json_loads(): json.loads("[" * 200_000)
def json_dumps(): json.dumps(_deep(200_000))
def result(): return _deep(200_000)
def regexp(): re.compile("(" * 50_000 + ")" * 50_000)
def representation(): repr(_deep(200_000))
def comparison(): _deep(200_000) == _deep(200_000)
def iterators():
    x = iter([1])
    for _ in range(200_000): x = map(abs, x)
    next(x)
async def forever(): await asyncio.Event().wait()
def loop():
    while True:
        try:
            while True: pass
        except BaseException: pass
def backtracking(): re.match("(a+)+b", "a" * 100)
def arithmetic(): pow(7, 1 << 100_000, (1 << 100_000) + 1)
`)
	for _, group := range []struct {
		limits Limits
		errors map[string]error
	}{
		{usualLimits, map[string]error{
			"one_block": ErrMemory, "small_objects": ErrMemory, "python": ErrStack, "python_unbounded": ErrMemory, "through_c": ErrStack, "json_loads": ErrStack, "json_dumps": ErrStack,
			"result": ErrStack, "regexp": ErrStack, "representation": ErrStack, "comparison": ErrStack, "iterators": ErrStack, "forever": ErrUnsettled,
		}},
		{Limits{Deadline: 300 * time.Millisecond}, map[string]error{"loop": ErrDeadline, "backtracking": ErrDeadline, "arithmetic": ErrDeadline}},
	} {
		p, err := tryPython(t, group.limits, map[string][]byte{"main.py": main})
		if err != nil {
			t.Fatal(err)
		}
		for function, want := range group.errors {
			if _, err := p.Call(t.Context(), function, []byte("[]"), newHost()); !errors.Is(err, want) {
				t.Errorf("%s: %v, want %v", function, err, want)
			}
			if want != ErrDeadline && mustCall(t, p, "fine", "[]", newHost()) != "0" {
				t.Errorf("the state of %s survived into the next call", function)
			}
		}
	}
}

func TestPythonRunsOnlyThePinnedInterpreter(t *testing.T) {
	t.Parallel()
	b := python.Bundle{Interpreter: python.HashOf([]byte("pinned")), Entry: "main.py", Files: map[string][]byte{"main.py": []byte("def f(): pass")}}
	for _, read := range []func() ([]byte, error){nil, func() ([]byte, error) { return []byte("the host's"), nil }} {
		if _, err := engineFor(t).Load(t.Context(), Bundle{Code: b.Encode(), Interpreter: read}); !errors.Is(err, python.ErrMissing) {
			t.Errorf("load without the pinned interpreter: %v, want ErrMissing", err)
		}
		if _, err := engineFor(t).Compile(t.Context(), Bundle{Code: b.Encode(), Interpreter: read}); !errors.Is(err, python.ErrMissing) {
			t.Errorf("compiling ahead: %v; want ErrMissing", err)
		}
	}
	// A host without Python reads the bundle as JavaScript.
	if _, err := engineFor(t).Load(t.Context(), Bundle{Code: bytes.Join([][]byte{nil, b.Encode()}, []byte(" "))}); err == nil || !strings.Contains(err.Error(), "too old for Python") {
		t.Errorf("as JavaScript: %v; want an error that the host is too old for Python", err)
	}
}

// While a slow store delays the first load of an interpreter, other callers still return when their own context ends.
func TestWaitForAnInterpreterEndsWithTheContext(t *testing.T) {
	e, code := engineFor(t), (&python.Bundle{Entry: "main.py", Files: map[string][]byte{"main.py": nil}}).Encode()
	var second error
	slowStore := func() ([]byte, error) {
		gone, cancel := context.WithCancel(t.Context())
		cancel()
		_, second = e.Compile(gone, Bundle{Code: code})
		return nil, python.ErrMissing
	}
	if _, err := e.Compile(t.Context(), Bundle{Code: code, Interpreter: slowStore}); !errors.Is(err, python.ErrMissing) || !errors.Is(second, ErrDeadline) {
		t.Errorf("the first caller: %v; the second: %v; want ErrMissing and ErrDeadline", err, second)
	}
}

func TestPythonIsCompiledOnce(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	first := loadPythonCode(t, "def f(): pass")
	b := python.Bundle{Interpreter: python.HashOf(pythontest.Archive(t)), Entry: "main.py", Files: map[string][]byte{"main.py": []byte("def g(): pass")}}
	p, err := first.engine.Load(t.Context(), Bundle{Code: b.Encode(), Interpreter: func() ([]byte, error) { return nil, errors.New("asked again") }})
	if err != nil {
		t.Fatal(err)
	}
	p.Close(t.Context())
}

// A small bundle with deeply nested paths creates many directories in memory. A program's size must account for them, and extreme nesting is
// refused.
func TestFoldersOfPythonAreCounted(t *testing.T) {
	testtier.Long(t) // alone, because it measures the heap
	// A stand-in for the interpreter: the files do not depend on it.
	module := w.Module{Functions: []w.Function{{Name: "f"}}}.Bytes()
	var plain bytes.Buffer
	files := tar.NewWriter(&plain)
	_ = files.WriteHeader(&tar.Header{Name: "python.wasm", Size: int64(len(module))})
	_, _ = files.Write(module)
	_ = files.Close()
	archive := gzipBytes(plain.Bytes())

	for _, between := range []string{strings.Repeat("aa", 245), strings.Repeat("a/", 14), strings.Repeat("a/", 245)} {
		b := python.Bundle{Interpreter: python.HashOf(archive), Entry: "main.py", Files: map[string][]byte{"main.py": []byte("def f(): pass")}}
		for i := range 1900 {
			b.Files[fmt.Sprintf("assets/%04d/%sx", i, between)] = nil
		}
		code, e := b.Encode(), engineFor(t)
		before := int(measureLiveHeap())
		p, err := e.Load(t.Context(), Bundle{Code: code, Interpreter: func() ([]byte, error) { return archive, nil }})
		if refused := strings.Count(between, "/") > 100; refused != errors.Is(err, ErrTooLarge) || (!refused && err != nil) {
			t.Fatalf("load paths with %.10s: %v, want ErrTooLarge: %t", between, err, refused)
		} else if refused {
			continue
		}
		if kept := int(measureLiveHeap()) - before; kept > 2*p.Size()+1<<20 {
			t.Errorf("a bundle of %d KiB keeps %d MiB, and counts as %.1f", len(code)>>10, kept>>20, float64(p.Size())/(1<<20))
		}
		runtime.KeepAlive(p)
		p.Close(t.Context())
	}
}
