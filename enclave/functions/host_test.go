package functions

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/enclave/functions/internal/records"
	"github.com/claviger/claviger/enclave/functions/internal/site"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// A project keeps its data across a new deployment, and keeps its data, key and code when its files move to another machine.
func TestProjectLifecycle(t *testing.T) {
	t.Parallel()
	w := newTestHost(t)
	expectRefusal(t, w.client("p", "v1"), client.CodeProjectNotFound, "echo")
	w.deploy("p", "v1", 1)
	c := w.client("p", "v1")
	if got := mustCall(t, c, "echo", "a", "b"); got != `["a","b"]` {
		t.Fatalf(`echo: %s, want ["a","b"]`, got)
	}
	mustCall(t, c, "put", "k", "value")
	w.deploy("p", "v2", 7) // another version keeps the data
	expectRefusal(t, c, client.CodeHashMismatch, "get", "k")
	c = w.client("p", "v2")
	if got := mustCall(t, c, "get", "k"); got != `"value"` {
		t.Fatalf(`after an upgrade: %s, want "value"`, got)
	}
	key := mustCall(t, c, "key")
	// Another machine: a copy of the files, the same keys, nothing else.
	w.cfg.Files = w.cfg.Files.(*persisttest.Files).Clone()
	w.restart()
	c = w.client("p", "v2")
	if got := mustCall(t, c, "get", "k"); got != `"value"` {
		t.Fatalf(`on the other machine: %s, want "value"`, got)
	}
	if got := mustCall(t, c, "key"); got != key {
		t.Fatal("the project's key did not move with it")
	}
	if got := mustCall(t, c, "version"); got != `"v2"` {
		t.Fatalf(`version: %s, want "v2"`, got)
	}
	w.restart()
	if n := w.runner.open.Load(); n != 0 {
		t.Errorf("%d programs were left open", n)
	}
}

// Projects are isolated: they share neither data nor keys, and cannot read the function host's own records.
func TestProjectsAreIsolated(t *testing.T) {
	t.Parallel()
	w := newTestHost(t)
	w.deploy("p", "same code", 1)
	w.deploy("q", "same code", 1)
	p, q := w.client("p", "same code"), w.client("q", "same code")
	mustCall(t, p, "put", "k", "p's")
	if got := mustCall(t, q, "get", "k"); got != "null" {
		t.Fatalf("q reads p's data: %s", got)
	}
	if mustCall(t, p, "key") == mustCall(t, q, "key") {
		t.Fatal("two projects share a key")
	}
	for _, k := range []string{"a/1", "a/2", "a/3", "b"} {
		mustCall(t, p, "put", k, "")
	}
	if got := mustCall(t, p, "list", "a/"); got != `["a/1","a/2"]` {
		t.Fatalf(`list: %s, want ["a/1","a/2"]`, got)
	}
	// The host's own records are out of the functions' reach.
	for _, k := range []string{records.KeyDeployment, records.KeyCode, "../" + records.KeyCode} {
		if got := mustCall(t, p, "get", k); got != "null" {
			t.Fatalf("kv reads the record %s", k)
		}
	}
}

func TestFailedCallsLeaveNothing(t *testing.T) {
	t.Parallel()
	w := newTestHost(t, func(c *Config) { c.ProjectBytes = 20_000 })
	w.deploy("p", "v1", 1)
	c := w.client("p", "v1")
	e := expectRefusal(t, c, client.CodeScript, "putThenThrow", "k", "v")
	if e.Name != "Error" || e.Message != "secret text" || e.Stack != "at f" || len(e.Logs) != 1 {
		t.Errorf("the caller does not get the error: %+v", e)
	}
	if n := w.runner.ran.Load(); n != 1 {
		t.Errorf("a call that failed ran %d times, want 1", n)
	}
	expectRefusal(t, c, client.CodeStorageFull, "putAndSwallow", "k", "v")
	expectRefusal(t, c, client.CodeStorageFull, "put", "k", strings.Repeat("v", 30_000))
	expectRefusal(t, c, client.CodeFunctionNotFound, "missing")
	if _, err := c.Call(t.Context(), "echo", []byte("{}")); !errors.Is(err, engine.ErrArguments) {
		t.Errorf("bad arguments: %v, want ErrArguments", err)
	}
	if got := mustCall(t, c, "get", "k"); got != "null" {
		t.Fatalf("a failed call left %s, want null", got)
	}
}

func TestConcurrentCallsSerialise(t *testing.T) {
	t.Parallel()
	w := newTestHost(t)
	w.deploy("p", "v1", 1)
	const callers, rounds = 8, 12
	var wg sync.WaitGroup
	for i := range callers {
		c := w.client("p", "v1")
		wg.Go(func() {
			for range rounds {
				if _, err := c.Call(t.Context(), "add", args("n")); err != nil {
					t.Errorf("concurrent add by caller %d: %v", i, err)
				}
			}
		})
	}
	wg.Wait()
	if got := mustCall(t, w.client("p", "v1"), "get", "n"); got != `"`+strings.Repeat("x", callers*rounds)+`"` {
		t.Fatalf("lost updates: %d of %d", len(got)-2, callers*rounds)
	}
}

// A call of the old code that first touches kv after a new deployment is refused, and stores nothing.
func TestOldCodeDoesNotWriteIntoNewData(t *testing.T) {
	t.Parallel()
	w := newTestHost(t)
	w.deploy("p", "v1", 1)
	done := make(chan error)
	go func() {
		_, err := w.client("p", "v1").Call(t.Context(), "wait", args())
		done <- err
	}()
	w.awaitPausedCall()
	w.deploy("p", "v2", 2)
	if n := w.runner.open.Load(); n != 2 {
		t.Errorf("%d programs are open while an old call runs, want 2", n)
	}
	w.resumeCall()
	if err := <-done; !errors.Is(err, client.ErrCodeHashMismatch) {
		t.Fatalf("the old call: %v, want ErrCodeHashMismatch", err)
	}
	if got := mustCall(t, w.client("p", "v2"), "get", "late"); got != "null" {
		t.Fatalf("old code wrote %s, want null", got)
	}
	if n := w.runner.open.Load(); n != 1 {
		t.Errorf("%d programs are open, want 1", n)
	}
}

// A call or a deployment whose commit fails gets a storage error. Once the disk works again, the host serves the project without a restart,
// in either the old or the new state.
func TestStoreFailureIsReportedAndTemporary(t *testing.T) {
	t.Parallel()
	files := persisttest.NewFiles()
	w := newTestHost(t, func(c *Config) { c.Files = files })
	w.deploy("p", "v1", 1)
	c := w.client("p", "v1")
	mustCall(t, c, "put", "k", "1")
	files.FailAt(2, false) // the fsync of the commit: its outcome is unknown
	expectRefusal(t, c, client.CodeStorage, "put", "k", "2")
	files.FailAt(0, false) // removes the fault
	if got := mustCall(t, c, "get", "k"); got != `"1"` && got != `"2"` {
		t.Fatalf(`after reopening: %s, want "1" or "2"`, got)
	}
	mustCall(t, c, "put", "k", "3")
	files.FailAt(2, false)
	if _, err := c.Deploy(t.Context(), w.owner, "p", []byte("v2"), 2); !errors.Is(err, client.ErrStorage) {
		t.Fatalf("a deployment on a failing store: %v, want ErrStorage", err)
	}
	files.FailAt(0, false)
	// The failed deployment may or may not have been stored.
	v, err := c.Call(t.Context(), "get", args("k"))
	if err == nil && string(v.Value) != `"3"` {
		t.Fatalf(`value after reopening = %s, want "3"`, v.Value)
	}
	if err != nil && !errors.Is(err, client.ErrCodeHashMismatch) {
		t.Fatalf("call after reopening: %v, want success or ErrCodeHashMismatch", err)
	}
}

// With rollback registers, the host refuses an outdated or empty disk, and says how operators can accept the old state.
func TestRegistersRevealAnOldStore(t *testing.T) {
	t.Parallel()
	files := persisttest.NewFiles()
	registers := map[client.ProjectID]*advisingRegister{}
	var mu sync.Mutex
	var log bytes.Buffer
	w := newTestHost(t, func(c *Config) {
		c.Files, c.NoFreshnessUnsafe, c.Logger = files, false, slog.New(slog.NewTextHandler(&log, nil))
		c.Registers = func(id client.ProjectID) persist.Register {
			mu.Lock()
			defer mu.Unlock()
			if registers[id] == nil {
				registers[id] = new(advisingRegister)
			}
			return registers[id]
		}
	})
	w.deploy("p", "v1", 1)
	old := files.Clone()
	w.deploy("p", "v2", 2)
	w.cfg.Files = old
	w.restart()
	const advice = "ask for state "
	if got := expectRefusal(t, w.client("p", "v1"), client.CodeStorageRolledBack, "echo"); !strings.Contains(got.Message, advice) {
		t.Errorf("the caller is not told who can accept the state: %v", got)
	}
	// An empty disk and the old deployment again do not start over either.
	w.cfg.Files = persisttest.NewFiles()
	w.restart()
	if !strings.Contains(log.String(), advice) {
		t.Errorf("the log does not say who can accept the state: %s", log.String())
	}
	if _, err := w.client("p", "v1").Deploy(t.Context(), w.owner, "p", []byte("v1"), 1); !errors.Is(err, client.ErrStorage) {
		t.Fatalf("a new store beside a used register: %v, want ErrStorage", err)
	}
	w.cfg.Files = files
	w.restart()
	strict := w.client("p", "v2")
	strict.Target.Registered = true
	mustCall(t, strict, "echo")
	// The untrusted host can turn registers off, but a store that has a register does not open without it.
	w.cfg.Registers, w.cfg.NoFreshnessUnsafe = nil, true
	for _, f := range []*persisttest.Files{files, old} {
		w.cfg.Files = f
		w.restart()
		expectRefusal(t, w.client("p", "v2"), client.CodeStorageRolledBack, "echo")
	}
	// Callers refuse a store that never had a register, unless they accept that explicitly.
	w.cfg.Files = persisttest.NewFiles()
	w.restart()
	w.deploy("p", "v2", 1)
	mustCall(t, w.client("p", "v2"), "echo")
	strict = w.client("p", "v2")
	strict.Target.Registered = true
	expectRefusal(t, strict, client.CodePromise, "echo")
}

// Daemons once stored projects without registers. Those projects open, and are protected from then on.
func TestProjectsStoredWithoutRegistersOpen(t *testing.T) {
	t.Parallel()
	for name, table := range map[string]persist.Table{"files": nil, "database": new(persisttest.Table)} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			files := persisttest.NewFiles()
			w := newTestHost(t, func(c *Config) {
				c.Files = files
				if table != nil {
					c.Table, c.Address = table, "http://host-0"
				}
			})
			w.deploy("p", "v1", 1)
			mustCall(t, w.client("p", "v1"), "put", "a", "1")
			unprotected := files.Clone()

			withRegisters(&w.cfg)
			w.restart()
			checkResult(t, mustCall(t, w.client("p", "v1"), "get", "a"), `"1"`)
			mustCall(t, w.client("p", "v1"), "put", "a", "2")
			w.restart()
			checkResult(t, mustCall(t, w.client("p", "v1"), "get", "a"), `"2"`)
			if table == nil {
				w.cfg.Files = unprotected
				w.restart()
				expectRefusal(t, w.client("p", "v1"), client.CodeStorageRolledBack, "get", "a")
			}
		})
	}
}

// A second process with an empty disk and no registers must not serve a project from its beginning, whatever revision its host states.
func TestCallersDemandARegister(t *testing.T) {
	t.Parallel()
	o := newProjectOwner(t)
	o.deployNext("v1", client.Settings{})
	for _, says := range []string{"", strconv.Itoa(wire.OldestRuntime), strconv.Itoa(wire.Speaks + 1)} {
		c := o.client("p", "v1")
		c.Target.NoFreshnessUnsafe = false
		c.HTTP.Transport = revisionOverride{o, says}
		expectRefusal(t, c, client.CodePromise, "put", "a", "1")
		if _, err := c.Start(t.Context(), "put", args("a", "1")); !errors.Is(err, client.ErrPromise) {
			t.Errorf("revision %q: Start = %v, want ErrPromise", says, err)
		}
	}
	if ran := o.runner.ran.Load(); ran != 0 {
		t.Errorf("%d functions ran, want 0", ran)
	}

	// A project without data needs no register, but only a caller who requires that can know it.
	c := o.deployNext("v2", client.Settings{Data: client.DataNone})
	c.Target.NoFreshnessUnsafe = false
	expectRefusal(t, c, client.CodePromise, "echo")
	c.Target.Promise = client.DataNone
	mustCall(t, c, "echo")
}

// Even a call without kv detects a process that another has overtaken, because its code, callers or secrets may be outdated.
func TestCallDetectsAnOutdatedProcess(t *testing.T) {
	t.Parallel()
	p := newRollbackHost(t, withRegisters)
	outdated := p.host
	p.cfg.Files = p.snapshotDisk()
	p.startHost()
	mustCall(t, p.newCaller(), "put", "a", "1")
	p.switchTo(outdated)
	c := p.newCaller()
	expectRefusal(t, c, client.CodeStorageRolledBack, "echo")
}

// advisingRegister is a rollback register that gives advice on how to accept an old state.
type advisingRegister struct{ persisttest.Register }

func (*advisingRegister) HowToAccept(state [32]byte) string {
	return fmt.Sprintf("ask for state %x", state)
}

func TestIdleProjectsAreClosed(t *testing.T) {
	t.Parallel()
	w := newTestHost(t, func(c *Config) { c.MaxOpen = 2 })
	for i := range 4 {
		w.deploy(fmt.Sprint("p", i), "v1", 1)
		mustCall(t, w.client(fmt.Sprint("p", i), "v1"), "put", "k", fmt.Sprint(i))
	}
	if n := w.runner.open.Load(); n != 2 {
		t.Errorf("%d programs are open, want 2", n)
	}
	for i := range 4 {
		if got := mustCall(t, w.client(fmt.Sprint("p", i), "v1"), "get", "k"); got != fmt.Sprintf(`"%d"`, i) {
			t.Errorf("project %d: %s, want its own number", i, got)
		}
	}
}

// A call to a project that does not exist makes the host neither request a key nor keep the project open.
func TestUnknownProjectsCostNoKey(t *testing.T) {
	t.Parallel()
	w := newTestHost(t)
	asked := w.cfg.Keys.(testKeys).asked
	before := asked.Load()
	expectRefusal(t, w.client("unknown", "v1"), client.CodeProjectNotFound, "echo")
	if asked.Load() != before {
		t.Error("the key service was asked for a project that is not there")
	}
	if n := len(w.host.pool.Open()); n != 0 {
		t.Errorf("%d projects are kept that are not there", n)
	}
}

// After a failed first deployment, the project does not exist: calls request no key for it, and it can be deployed again.
func TestAFailedCreationIsNoProject(t *testing.T) {
	t.Parallel()
	files := persisttest.NewFiles()
	w := newTestHost(t, func(c *Config) { c.Files = files })
	files.FailAt(1, true)
	if err := w.tryDeploy(w.owner, "p", "v1", 1); !errors.Is(err, client.ErrStorage) {
		t.Fatalf("a deployment on a broken disk: %v, want ErrStorage", err)
	}
	files.FailAt(0, false)
	asked := w.cfg.Keys.(testKeys).asked
	before := asked.Load()
	expectRefusal(t, w.client("p", "v1"), client.CodeProjectNotFound, "echo")
	if asked.Load() != before {
		t.Error("the key service was asked for a project that is not there")
	}
	w.deploy("p", "v1", 1)
}

// A cancelled call and a call that times out both fail with ErrDeadline.
func TestCallsEndWithTheirContext(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newLocalTestHost(t)
		w.deploy("p", "v1", 1)
		for name, end := range map[string]func(context.Context) (context.Context, context.CancelFunc){
			"left": context.WithCancel,
			"over": func(ctx context.Context) (context.Context, context.CancelFunc) {
				return context.WithTimeout(ctx, time.Second)
			},
		} {
			ctx, cancel := end(t.Context())
			done := make(chan error, 1)
			go func() {
				_, err := w.client("p", "v1").Call(ctx, "wait", args())
				done <- err
			}()
			w.awaitPausedCall()
			if name == "left" {
				cancel()
			}
			if err := <-done; !errors.Is(err, engine.ErrDeadline) {
				t.Errorf("%s: %v, want ErrDeadline", name, err)
			}
			cancel()
		}
	})
}

func TestLogLeaksNoCallContents(t *testing.T) {
	t.Parallel()
	var log bytes.Buffer
	var level slog.LevelVar
	w := newTestHost(t, func(c *Config) { c.Logger = slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: &level})) })
	w.deploy("p", "v1", 1)
	c := w.client("p", "v1")
	mustCall(t, c, "echo", "no line above debug")
	level.Set(slog.LevelDebug)
	mustCall(t, c, "echo", "secret argument")
	expectRefusal(t, c, client.CodeScript, "putThenThrow", "secret key", "secret value")
	w.server.Close()
	text := log.String()
	if !strings.Contains(text, w.target.Project.String()) || strings.Count(text, "msg=call") != 2 {
		t.Errorf("the log lacks the calls:\n%s", text)
	}
	for _, word := range []string{"secret", "echo", "script_error", "Error"} {
		if strings.Contains(text, word) {
			t.Errorf("the log leaks %q:\n%s", word, text)
		}
	}
}

// A session accepts each invocation once, and uses bounded memory.
func TestSessionsAcceptEachInvocationOnce(t *testing.T) {
	t.Parallel()
	s := site.NewSessions(newLocalTestHost(t).host.keys, 8) // each session accepts 8 calls
	// use submits the invocation ids in [from, to), and expects the code want for each. An empty code means acceptance.
	use := func(session wire.Session, from, to byte, want wire.Code) {
		t.Helper()
		for i := from; i < to; i++ {
			if e := cmp.Or(s.Use(session, wire.Invocation{i}), &wire.CallError{}); e.Code != want {
				t.Fatalf("invocation %d: %q, want %q", i, e.Code, want)
			}
		}
	}
	first := s.Current()
	use(first, 0, 4, "")
	second := s.Current()
	if second == first {
		t.Fatal("the session did not change when it was half full")
	}
	use(first, 0, 4, wire.CodeDuplicate)    // replays across the change
	use(first, 4, 8, "")                    // late calls for the previous session
	use(first, 8, 9, wire.CodeStaleSession) // beyond the limit
	use(second, 0, 4, "")
	use(first, 0, 1, wire.CodeStaleSession) // a third session has begun, so the first is forgotten
	use(wire.Session{}, 0, 1, wire.CodeStaleSession)
}

// New refuses a configuration that lacks a required field, has a negative limit, or has only some of the settings for a shared table.
func TestConfigDenies(t *testing.T) {
	t.Parallel()
	good := newTestHost(t).cfg
	for name, change := range map[string]func(*Config){
		"zero":            func(c *Config) { *c = Config{} },
		"no keys":         func(c *Config) { c.Keys = nil },
		"no runner":       func(c *Config) { c.Runner = nil },
		"no files":        func(c *Config) { c.Files = nil },
		"no runtime":      func(c *Config) { c.Runtime = "" },
		"no freshness":    func(c *Config) { c.NoFreshnessUnsafe = false },
		"negative limits": func(c *Config) { c.MaxCalls = -1 },
		"a project's":     func(c *Config) { c.ProjectBytes = -1 },
		"the disk's":      func(c *Config) { c.DiskBytes = -1 },
		"of projects":     func(c *Config) { c.MaxProjects = -1 },
		"of open ones":    func(c *Config) { c.MaxOpen = -1 },
		"a table alone":   func(c *Config) { c.Table = new(persisttest.Table) },
		"an address":      func(c *Config) { c.Address = "http://host" },
	} {
		cfg := good
		change(&cfg)
		if h, err := New(t.Context(), cfg); !errors.Is(err, client.ErrConfig) || h != nil {
			t.Errorf("%s: %v, want ErrConfig", name, err)
		}
	}
}

func TestPausedHostRefusesAtOnce(t *testing.T) {
	t.Parallel()
	var isPaused atomic.Bool
	w := newTestHost(t, func(c *Config) {
		c.Paused = func() error {
			if isPaused.Load() {
				return errors.New("the policy is closed")
			}
			return nil
		}
	})
	w.deploy("p", "v1", 1)
	isPaused.Store(true)
	_, callErr := w.client("p", "v1").Call(t.Context(), "wait", args()) // it would block if it started
	_, deployErr := w.client("p", "v2").Deploy(t.Context(), w.owner, "p", []byte("v2"), 2)
	for what, err := range map[string]error{"a call": callErr, "a deployment": deployErr} {
		if !strings.Contains(fmt.Sprint(err), "the policy is closed") {
			t.Errorf("%s: got %v, want a refusal with its cause", what, err)
		}
	}
	if outcome := wire.OutcomeOf(callErr); outcome != wire.OutcomeNotHappened {
		t.Errorf("the call has the outcome %s", outcome)
	}
	isPaused.Store(false)
	w.deploy("p", "v2", 2)
}
