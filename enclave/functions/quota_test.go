package functions

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/enclave/functions/internal/catalog"
	"github.com/claviger/claviger/enclave/functions/internal/project"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// tryDeploy deploys as the given owner, and returns the error instead of failing the test.
func (w *testHost) tryDeploy(owner ed25519.PrivateKey, project, code string, sequence uint64) error {
	w.t.Helper()
	id, err := client.ProjectIDOf(owner.Public().(ed25519.PublicKey), project)
	if err != nil {
		w.t.Fatal(err)
	}
	c := w.client(project, code)
	c.Target.Project = id
	_, err = c.Deploy(w.t.Context(), owner, project, []byte(code), sequence)
	return err
}

func TestOnlyListedOwnersDeploy(t *testing.T) {
	t.Parallel()
	listed := newOwnerKey(t)
	w := newTestHost(t, func(c *Config) { c.OpenToAnyOwner = false })
	if err := w.tryDeploy(listed, "p", "v1", 1); !errors.Is(err, client.ErrOwnerNotAllowed) {
		t.Fatalf("without a list: %v, want ErrOwnerNotAllowed", err)
	}
	w.cfg.Owners = []ed25519.PublicKey{newOwnerKey(t).Public().(ed25519.PublicKey), listed.Public().(ed25519.PublicKey)}
	w.restart()
	err := w.tryDeploy(w.owner, "p", "v1", 1)
	if !errors.Is(err, client.ErrOwnerNotAllowed) || !strings.Contains(err.Error(), fmt.Sprintf("%x", w.owner.Public())) {
		t.Errorf("an unlisted owner: %v, want ErrOwnerNotAllowed with the key", err)
	}
	if n := w.runner.loaded.Load(); n != 0 {
		t.Errorf("the code of refused owners was loaded %d times", n)
	}
	if names := w.cfg.Files.(*persisttest.Files).Names(); len(names) != 0 {
		t.Errorf("refused owners left files: %q", names)
	}
	w.owner = listed
	w.deploy("p", "v1", 1)
	// An owner who is removed from the list keeps the project, but cannot deploy any more.
	w.cfg.Owners = w.cfg.Owners[:1]
	w.restart()
	if got := mustCall(t, w.client("p", "v1"), "echo", "a"); got != `["a"]` {
		t.Errorf(`echo: %s, want ["a"]`, got)
	}
	if err := w.tryDeploy(listed, "p", "v2", 2); !errors.Is(err, client.ErrOwnerNotAllowed) {
		t.Errorf("after leaving the list: %v, want ErrOwnerNotAllowed", err)
	}
}

func TestNumberOfProjectsIsBounded(t *testing.T) {
	t.Parallel()
	files := persisttest.NewFiles()
	w := newTestHost(t, func(c *Config) { c.MaxProjects, c.Files = 2, files })
	w.deploy("a", "v1", 1)
	w.deploy("b", "v1", 1)
	for _, when := range []string{"before", "after"} {
		if err := w.tryDeploy(newOwnerKey(t), "c", "v1", 1); !errors.Is(err, client.ErrQuota) {
			t.Errorf("a third project %s a restart: %v, want ErrQuota", when, err)
		}
		w.restart()
	}
	w.deploy("a", "v2", 2)
	if n := w.runner.loaded.Load(); n > 5 {
		t.Errorf("%d programs were loaded, want at most 5: refused deployments must load nothing", n)
	}
	// A project whose files were copied from another machine counts too.
	other := newTestHost(t)
	other.owner = w.owner
	other.deploy("moved", "v1", 1)
	move := func(from, to *persisttest.Files, name string) {
		for _, suffix := range []string{".a", ".b"} {
			file := storeName(w.projectID(name)) + suffix
			to.Set(file, from.Bytes(file))
			from.Set(file, nil)
		}
	}
	if err := other.host.Close(); err != nil {
		t.Fatal(err)
	}
	move(other.cfg.Files.(*persisttest.Files), files, "moved")
	expectRefusal(t, w.client("moved", "v1"), client.CodeQuota, "echo")
	// A project whose files were removed stops counting at the next start.
	if err := w.host.Close(); err != nil {
		t.Fatal(err)
	}
	move(files, persisttest.NewFiles(), "b")
	w.restart()
	if got := mustCall(t, w.client("moved", "v1"), "version"); got != `"v1"` {
		t.Errorf(`the moved project: %s, want "v1"`, got)
	}
	w.restart()
	expectRefusal(t, w.client("b", "v1"), client.CodeProjectNotFound, "echo")
	if n, _ := w.host.local.Disk.Totals(); n != 2 {
		t.Errorf("%d projects are known, want 2", n)
	}
}

// The host repairs a damaged list of projects, and refuses to start with an oversized one.
func TestCatalogueIsParsedStrictly(t *testing.T) {
	t.Parallel()
	files := persisttest.NewFiles()
	w := newTestHost(t, func(c *Config) { c.Files = files })
	w.deploy("a", "v1", 1)
	good := files.Bytes(catalog.ListFile)
	if len(good) != 32 {
		t.Fatalf("the catalogue has %d bytes, want 32 for one project id", len(good))
	}
	if worst := files.Crash(func(int) int { return 0 }); !bytes.Equal(worst.Bytes(catalog.ListFile), good) {
		t.Error("the catalog's list did not survive a power loss")
	}
	for name, raw := range map[string][]byte{
		"torn": append(good[:32:32], 1, 2, 3), "twice": append(good[:32:32], good...), "gone": nil, "unknown entries": make([]byte, 64),
	} {
		files.Set(catalog.ListFile, raw)
		w.restart()
		if got := mustCall(t, w.client("a", "v1"), "echo"); got != "[]" {
			t.Errorf("%s: echo gives %s, want []", name, got)
		}
		w.restart()
		if n, bytes := w.host.local.Disk.Totals(); n != 1 || bytes != fileBytes(files) {
			t.Errorf("%s: %d projects of %d bytes, want one of %d", name, n, bytes, fileBytes(files))
		}
		if got := files.Bytes(catalog.ListFile); !bytes.HasPrefix(got, good) || len(got) >= 64 { // the next record overwrites a partial one
			t.Errorf("%s: the catalogue is left with %d bytes, want only the record of project a", name, len(got))
		}
	}
	files.Set(catalog.ListFile, make([]byte, 32*catalog.MaxListed+32))
	if _, err := New(t.Context(), w.cfg); !errors.Is(err, client.ErrFormat) {
		t.Errorf("a huge catalogue: %v, want ErrFormat", err)
	}
}

// fileBytes returns the size of the projects' files, without their catalog entries.
func fileBytes(files *persisttest.Files) (n int64) {
	for _, name := range files.Names() {
		if strings.HasPrefix(name, "project-") && !strings.HasSuffix(name, ".card") {
			n += int64(len(files.Bytes(name)))
		}
	}
	return n
}

// All projects share the quota DiskBytes. A write beyond it is refused and damages nothing, and the host's accounting matches the files,
// even after a restart.
func TestDiskIsBounded(t *testing.T) {
	t.Parallel()
	files := persisttest.NewFiles()
	w := newTestHost(t, func(c *Config) { c.Files, c.DiskBytes = files, 340_000 })
	w.deploy("greedy", "v1", 1)
	w.deploy("other", "v1", 1)
	greedy := w.client("greedy", "v1")
	fill := strings.Repeat("v", 60_000)
	written := 0
	for i := range 10 {
		if _, err := greedy.Call(t.Context(), "put", args(fmt.Sprint(i), fill)); errors.Is(err, client.ErrStorage) {
			break
		} else if err != nil {
			t.Fatal(err)
		}
		written++
	}
	if n := fileBytes(files); written != 4 || n > 340_000 {
		t.Errorf("%d values of 60 kB were written and the files have %d bytes, want 4 and at most 340000", written, n)
	}
	expectRefusal(t, greedy, client.CodeStorageFull, "put", "more", fill)
	if got := mustCall(t, greedy, "get", "3"); got != `"`+fill+`"` {
		t.Error("a stored value changed when the disk became full")
	}
	if n := w.host.local.Disk.Size(wire.ProjectID(w.projectID("greedy"))); n < 240_000 || w.host.local.Disk.Size(wire.ProjectID(w.projectID("unknown"))) != 0 {
		t.Errorf("the project's files are accounted for with %d bytes, want at least 240000, and 0 for an unknown project", n)
	}
	// After a write has failed midway, the accounting still matches the files.
	files.FailAt(1, false)
	expectRefusal(t, w.client("other", "v1"), client.CodeStorage, "put", "k", fill[:2000])
	files.FailAt(0, false)
	if _, n := w.host.local.Disk.Totals(); n != fileBytes(files) {
		t.Errorf("after a failed write %d bytes are accounted for, there are %d", n, fileBytes(files))
	}
	mustCall(t, w.client("other", "v1"), "put", "k", "small")
	w.restart()
	if _, bytes := w.host.local.Disk.Totals(); bytes != fileBytes(files) {
		t.Errorf("after a restart %d bytes are accounted for, there are %d", bytes, fileBytes(files))
	}
	expectRefusal(t, w.client("greedy", "v1"), client.CodeStorageFull, "put", "more", fill)
}

// When the memory budget is full, the host closes the least recently used projects, but none with a running call. All memory
// returns to the budget in the end.
func TestMemoryIsBounded(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	budget := engine.NewBudget(5 << 20)
	w := newTestHost(t, func(c *Config) { c.Budget, c.ProjectBytes = budget, 2<<20 })
	big := strings.Repeat("v", 900_000)
	for i := range 6 {
		name := fmt.Sprint("p", i)
		w.deploy(name, "v1", 1)
		mustCall(t, w.client(name, "v1"), "put", "k", big)
		if used := budget.Used(); used > budget.Limit() || used < 900_000 {
			t.Errorf("%d bytes of %d are in use, want at least 900000, within the limit", used, budget.Limit())
		}
	}
	if n := len(w.host.pool.Open()); n >= 6 || n < 2 {
		t.Errorf("%d projects are open, want some but not all", n)
	}
	for i := range 6 {
		if got := mustCall(t, w.client(fmt.Sprint("p", i), "v1"), "get", "k"); len(got) != 900_002 {
			t.Errorf("project %d has %d bytes, want 900002", i, len(got))
		}
	}
	// Two projects with running calls fill the budget. A third is refused as busy, and the two stay open.
	for _, name := range []string{"p0", "p1"} {
		c := w.client(name, "v1")
		mustCall(t, c, "put", "k2", big)
		go func() { _, _ = c.Call(t.Context(), "wait", args()) }()
		w.awaitPausedCall()
	}
	e := expectRefusal(t, w.client("p2", "v1"), client.CodeBusy, "get", "k")
	if !errors.Is(e, client.ErrBusy) {
		t.Errorf("the refusal %v does not match ErrBusy", e)
	}
	for _, name := range []string{"p0", "p1"} {
		if !slices.Contains(w.host.pool.Open(), wire.ProjectID(w.projectID(name))) {
			t.Errorf("%s was closed during its call", name)
		}
	}
	w.resumeCall()
	w.resumeCall()
	// Failed calls and deployments must release their memory too. The last check shows that.
	for _, function := range []string{"putThenThrow", "putAndSwallow", "put"} {
		_, _ = w.client("p3", "v1").Call(t.Context(), function, args("k", big))
	}
	if err := w.tryDeploy(w.owner, "p3", "broken", 2); err == nil {
		t.Error("broken code was deployed")
	}
	if err := w.tryDeploy(w.owner, "p3", "old", 1); !errors.Is(err, client.ErrStaleSequence) {
		t.Errorf("an old deployment: %v, want ErrStaleSequence", err)
	}
	// A store that exceeds a lowered limit stays readable, and counts with its full size.
	if err := w.host.Close(); err != nil {
		t.Fatal(err)
	}
	w.cfg.ProjectBytes = 1 << 20
	w.restart()
	if got := mustCall(t, w.client("p0", "v1"), "get", "k2"); len(got) != 900_002 || budget.Used() < 2*900_000 {
		t.Errorf("a store over the limit: %d bytes read, %d accounted for, want 900002 and at least 1800000", len(got), budget.Used())
	}
	if err := w.host.Close(); err != nil {
		t.Fatal(err)
	}
	if used := budget.Used(); used != 0 {
		t.Errorf("%d bytes are in use after Close, want 0", used)
	}
}

// If more programs load at once than fit into the budget, as after a start, they wait for each other and all succeed.
func TestMoreProgramsLoadThanFitTheBudget(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newLocalTestHost(t)
		capacity := w.host.cfg.Budget.Limit() / w.runner.Largest()
		var callGroup errgroup.Group
		for range 2 * capacity {
			callGroup.Go(func() error {
				_, free, err := w.host.pool.Load(t.Context(), func() (project.Program, error) {
					time.Sleep(time.Second)
					return w.runner.Load(t.Context(), []byte("v1"))
				})
				if err == nil {
					free()
				}
				return err
			})
		}
		if err := callGroup.Wait(); err != nil || w.host.cfg.Budget.Used() != 0 {
			t.Errorf("concurrent loads: %v, with %d bytes still in use, want success and 0", err, w.host.cfg.Budget.Used())
		}
	})
}

// A reservation of the whole budget evicts idle projects and succeeds. One byte more fails, without evicting anything.
func TestWholeBudgetIsAvailableWhenIdle(t *testing.T) {
	t.Parallel()
	w := newLocalTestHost(t)
	w.deploy("p", "v1", 1)
	all := w.host.cfg.Budget.Limit()
	if err := w.host.pool.Reserve(t.Context(), all+1); err == nil || len(w.host.pool.Open()) != 1 {
		t.Errorf("reserve more than the budget: %v, %d projects are open, want an error and 1", err, len(w.host.pool.Open()))
	}
	if err := w.host.pool.Reserve(t.Context(), all); err != nil || len(w.host.pool.Open()) != 0 {
		t.Errorf("reserve the whole budget: %v, %d projects are open, want success and 0", err, len(w.host.pool.Open()))
	}
	w.host.cfg.Budget.Release(all)
}

// One project can hold at most half of the call permits, so other projects and deployments still get one.
func TestOneProjectGetsHalfThePermits(t *testing.T) {
	t.Parallel()
	w := newTestHost(t, func(c *Config) { c.MaxCalls = 4 })
	w.deploy("p", "v1", 1)
	w.deploy("q", "v1", 1)
	for range 2 {
		c := w.client("p", "v1")
		go func() { _, _ = c.Call(t.Context(), "wait", args()) }()
		w.awaitPausedCall()
	}
	_, err := w.client("p", "v1").Call(t.Context(), "echo", args())
	if p, ok := errors.AsType[*client.Problem](err); !ok || p.Code != client.CodeBusy {
		t.Errorf("a third call of the project: %v, want busy", err)
	}
	mustCall(t, w.client("q", "v1"), "echo")
	w.deploy("p", "v2", 2) // its owner can still deploy
	w.resumeCall()
	w.resumeCall()
}

// One project runs in at most half of the engine's instances, so its queue does not block other projects. A call that is cancelled
// while it waits never runs.
func TestOneProjectRunsInHalfTheInstances(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newLocalTestHost(t, func(c *Config) { c.Runner.(*fakeRunner).parallel = 4 })
		w.deploy("p", "v1", 1)
		w.deploy("q", "v1", 1)
		begin := func(ctx context.Context, function string) chan error {
			done := make(chan error, 1)
			go func() {
				_, err := w.client("p", "v1").Call(ctx, function, args())
				done <- err
			}()
			return done
		}
		running := []chan error{begin(t.Context(), "wait"), begin(t.Context(), "wait")}
		w.awaitPausedCall()
		w.awaitPausedCall()
		cancellable, giveUp := context.WithCancel(t.Context())
		defer giveUp()
		waiting := begin(cancellable, "echo")
		synctest.Wait()
		if n := w.runner.ran.Load(); n != 2 || len(waiting) != 0 {
			t.Fatalf("%d calls of the project run in 4 instances, want 2", n)
		}
		mustCall(t, w.client("q", "v1"), "echo")
		giveUp()
		if err := <-waiting; !errors.Is(err, engine.ErrDeadline) {
			t.Errorf("a call that was given up: %v, want ErrDeadline", err)
		}
		w.resumeCall()
		w.resumeCall()
		for _, done := range running {
			if err := <-done; err != nil {
				t.Error(err)
			}
		}
		mustCall(t, w.client("p", "v1"), "echo")
		for range 20 { // with free instances too
			if err := <-begin(cancellable, "echo"); !errors.Is(err, engine.ErrDeadline) {
				t.Errorf("a call that was given up before it began: %v, want ErrDeadline", err)
			}
		}
		if n := w.runner.ran.Load(); n != 4 {
			t.Errorf("%d calls ran, want 4: none that was given up", n)
		}
	})
}

// The live heap stays near the budget while 64 owners deploy small bundles with the largest snapshots, and call them so that
// instances stay. The test is not parallel, because it measures the heap.
func TestManyOwnersStayWithinTheMemoryBudget(t *testing.T) {
	testtier.Long(t)
	if testing.Short() {
		t.Skip("it fills memory")
	}
	const limit = 96 << 20
	budget := engine.NewBudget(limit)
	e, err := engine.New(t.Context(), engine.Config{Mode: engine.Compiler, Limits: engine.Limits{Deadline: time.Minute, LoadDeadline: time.Minute}, Budget: budget, Concurrency: 2, Idle: 16, Code: engine.KeptCode()})
	if err != nil {
		t.Fatal(err)
	}
	defer e.Close(t.Context())
	w := newTestHost(t, func(c *Config) {
		c.Runner, c.Budget, c.ProjectBytes = NewRunner(e), budget, 32<<20
		c.Files = persist.Dir(t.TempDir()) // files in memory would count as heap
	})
	w.host.pool.WorthKeeping = time.Hour // no images are written, even on slow machines
	before := liveHeap()
	if err := w.tryDeploy(w.owner, "p", `globalThis.x = new Uint8Array(56 << 20).fill(1); export function f() {}`, 1); !errors.Is(err, engine.ErrSnapshot) ||
		!strings.Contains(err.Error(), "8 MiB") {
		t.Errorf("a snapshot of 56 MiB: %v, want ErrSnapshot with the limit", err)
	}
	const code = `globalThis.x = new Uint8Array(7 << 20).fill(1); export async function f() { await kv.put("k", "v".repeat(200000)); return x.length }`
	var owners []ed25519.PrivateKey
	for i := range 64 {
		w.owner = newOwnerKey(t)
		owners = append(owners, w.owner)
		w.deploy("p", code, 1)
		if got := mustCall(t, w.client("p", code), "f"); got != fmt.Sprint(7<<20) {
			t.Fatalf("call of owner %d = %s, want the array's length", i, got)
		}
		if used := budget.Used(); used > limit {
			t.Fatalf("%d bytes are in use, want at most the budget of %d", used, limit)
		}
	}
	grown := liveHeap() - before
	t.Logf("64 owners: %d MiB of live heap, %d MiB of the budget's %d MiB", grown>>20, budget.Used()>>20, limit>>20)
	if grown > limit+limit/4 {
		t.Errorf("64 owners hold %d bytes of live heap, want at most a quarter above the budget of %d", grown, limit)
	}
	if grown < 8<<20 {
		t.Errorf("only %d bytes are held: this does not measure what it should", grown)
	}
	w.owner = owners[0] // the first project was evicted, and must load again
	if got := mustCall(t, w.client("p", code), "f"); got != fmt.Sprint(7<<20) {
		t.Fatalf("second call of the first owner = %s, want the array's length", got)
	}
}

func liveHeap() int64 {
	var m runtime.MemStats
	runtime.GC()
	runtime.GC()
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}

// If deployed code no longer loads, for example after a limit was lowered, the owner can still replace it and keep the data.
func TestCodeThatNoLongerLoadsIsReplaced(t *testing.T) {
	t.Parallel()
	w := newTestHost(t)
	w.deploy("p", "v1", 1)
	mustCall(t, w.client("p", "v1"), "put", "k", "kept")
	w.runner.fail.Store(true)
	w.restart()
	expectRefusal(t, w.client("p", "v1"), client.CodeSnapshot, "get", "k")
	if err := w.tryDeploy(w.owner, "p", "v2", 2); !errors.Is(err, engine.ErrSnapshot) {
		t.Errorf("code that does not load: %v, want ErrSnapshot", err)
	}
	w.runner.fail.Store(false)
	w.restart()
	w.runner.failOnly.Store(new("v1"))
	if err := w.tryDeploy(w.owner, "p", "v0", 1); !errors.Is(err, client.ErrStaleSequence) {
		t.Errorf("an old sequence: %v, want ErrStaleSequence", err)
	}
	expectRefusal(t, w.client("p", "v1"), client.CodeSnapshot, "get", "k")
	w.deploy("p", "v2", 2)
	if got := mustCall(t, w.client("p", "v2"), "get", "k"); got != `"kept"` {
		t.Errorf(`value after the replacement = %s, want "kept"`, got)
	}
}
