package functions

import (
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

const (
	buildRuntime  = "C:4fe6 SEC:STALE"
	policyRuntime = "POLICY:91c0"
)

// bound are the keys and registers of one constraint in a cluster.
type bound struct {
	runtime   string
	keys      testKeys
	registers map[ProjectID]persist.Register
}

func newBound(t testing.TB, runtime string, b byte) *bound {
	return &bound{runtime, newKeys(t, b), map[ProjectID]persist.Register{}}
}

func (b *bound) register(id ProjectID) persist.Register {
	if b.registers[id] == nil {
		b.registers[id] = new(persisttest.Register)
	}
	return b.registers[id]
}

func (b *bound) binding(fresh bool) Binding {
	is := Binding{Runtime: b.runtime, Keys: b.keys}
	if fresh {
		is.Registers = b.register
	}
	return is
}

// estate is a function host that was bound to its build, and what becomes of it.
type estate struct {
	*world
	fresh                 bool
	build, policy, copied *bound
}

func newEstate(t testing.TB, fresh bool) *estate {
	e := &estate{fresh: fresh, build: newBound(t, buildRuntime, 'b'), policy: newBound(t, policyRuntime, 'p'), copied: newBound(t, "", 'c')}
	e.world = newLocalWorld(t, func(c *Config) { e.configure(c, e.build) })
	e.pin()
	return e
}

func (e *estate) configure(c *Config, to *bound) {
	is := to.binding(e.fresh)
	c.Runtime, c.Keys, c.Registers, c.NoFreshnessUnsafe = is.Runtime, is.Keys, is.Registers, !e.fresh
}

func (e *estate) pin() {
	e.target.Runtime, e.target.RuntimeKey = e.cfg.Runtime, e.host.PublicKey()
}

// boots starts a host on the files, with the keys of a constraint.
func (e *estate) boots(files *persisttest.Files, as *bound) {
	e.t.Helper()
	if err := e.host.Close(); err != nil {
		e.t.Fatal(err)
	}
	e.configure(&e.cfg, as)
	e.cfg.Files = files
	e.start()
	e.pin()
}

// hands runs the handover on the files.
func (e *estate) hands(files persist.Files) (moved, left int, err error) {
	h := &Handover{Files: files, From: e.build.binding(e.fresh), To: e.policy.binding(e.fresh), Logger: slog.New(slog.DiscardHandler)}
	if e.fresh {
		h.Copied = e.copied.register
	}
	return h.Run(e.t.Context())
}

func (e *estate) files() *persisttest.Files { return e.cfg.Files.(*persisttest.Files) }

// TestHandover: a host without a policy gets one. Its projects go on with all that they have, and the host cannot bring back what was before.
func TestHandover(t *testing.T) {
	t.Parallel()
	for name, fresh := range map[string]bool{"with registers": true, "without": false} {
		t.Run(name, func(t *testing.T) { synctest.Test(t, func(t *testing.T) { handsOver(t, fresh) }) })
	}
}

func handsOver(t *testing.T, fresh bool) {
	e := newEstate(t, fresh)
	e.scheduled("v1", 1, Settings{Data: DataCode, Schedules: []Schedule{{Every: time.Hour, Function: "add", Args: []byte(`["often"]`)}}})
	c := e.client("p", "v1")
	call(t, c, "put", "k", "one")
	codeKey := call(t, c, "codeKey")
	e.deploy("q", "v1", 3)
	call(t, e.client("q", "v1"), "put", "k", "two")
	key := call(t, e.client("q", "v1"), "key")
	e.deploy("gone", "v1", 1)
	if _, err := e.owned().Delete(t.Context(), e.owner, "gone"); err != nil {
		t.Fatal(err)
	}
	job := start(t, c, "version")
	synctest.Wait()
	if err := e.host.Close(); err != nil {
		t.Fatal(err)
	}
	old := e.files().Clone()
	if moved, left, err := e.hands(e.files()); err != nil || left != 0 || moved < 2 {
		t.Fatalf("%d moved, %d left, %v", moved, left, err)
	}
	if moved, left, err := e.hands(e.files()); err != nil || moved+left != 0 {
		t.Errorf("again: %d moved, %d left, %v", moved, left, err)
	}
	e.boots(e.files(), e.policy)
	c = e.client("p", "v1")
	if got := call(t, c, "get", "k"); got != `"one"` {
		t.Errorf("data: %s", got)
	}
	if got := call(t, c, "codeKey"); got != codeKey {
		t.Error("the code has another key")
	}
	if got := call(t, e.client("q", "v1"), "get", "k") + call(t, e.client("q", "v1"), "key"); got != `"two"`+key {
		t.Error("the other project has another key, or other data")
	}
	if res, err := c.Result(t.Context(), job); err != nil || string(res.Value) != `"v1"` {
		t.Errorf("a result of before: %s, %v", res.Value, err)
	}
	if _, err := e.client("q", "v2").Deploy(t.Context(), e.owner, "q", []byte("v2"), 3); !errors.Is(err, ErrStaleSequence) {
		t.Errorf("a number of before: %v", err)
	}
	e.deploy("q", "v2", 4)
	e.boots(e.files(), e.policy)
	if got := call(t, e.client("q", "v2"), "get", "k"); got != `"two"` {
		t.Errorf("after a deployment for the policy: %s", got)
	}
	time.Sleep(time.Hour + time.Minute)
	if got := call(t, e.client("p", "v1"), "get", "often"); got != `"x"` {
		t.Errorf("the schedule has left %s", got)
	}
	entries, err := e.client("p", "v1").OwnerLog(t.Context(), e.owner, "p", 0)
	if err != nil || len(entries) == 0 {
		t.Errorf("the owner's log: %v, %v", entries, err)
	}
	if !fresh { // the host may put back what it likes
		return
	}

	// The host puts the old files back: for the old build, for the policy, for another handover, and says that there are no registers.
	e.boots(old.Clone(), e.build)
	refused(t, e.client("p", "v1"), CodeStorage, "get", "k")
	e.boots(old.Clone(), e.policy)
	refused(t, e.client("p", "v1"), CodeStorage, "get", "k")
	again := old.Clone()
	if moved, left, err := e.hands(again); err != nil || moved != 0 || left < 2 {
		t.Errorf("the files of before: %d moved, %d left, %v", moved, left, err)
	}
	e.fresh = false
	e.boots(old.Clone(), e.build)
	refused(t, e.client("p", "v1"), CodeStorageRolledBack, "get", "k")
	if moved, left, err := e.hands(old.Clone()); err != nil || moved != 0 || left < 2 {
		t.Errorf("the files of before, without registers: %d moved, %d left, %v", moved, left, err)
	}
}

// TestOldBuildCannotWriteAfterHandover: the old build runs on a copy of the files while another process hands them over. It cannot write any more.
func TestOldBuildCannotWriteAfterHandover(t *testing.T) {
	t.Parallel()
	e := newEstate(t, true)
	e.deploy("p", "v1", 1)
	c := e.client("p", "v1")
	call(t, c, "put", "k", "one")
	files := e.files().Clone()
	if moved, left, err := e.hands(files); err != nil || moved != 1 || left != 0 {
		t.Fatalf("%d moved, %d left, %v", moved, left, err)
	}
	if res, err := c.Call(t.Context(), "put", args("k", "fork")); err == nil {
		t.Errorf("the old host takes data: %s", res.Value)
	}
	e.boots(files, e.policy)
	if got := call(t, e.client("p", "v1"), "get", "k"); got != `"one"` {
		t.Errorf("data: %s", got)
	}
}

// TestHandoverStopsAnywhere ends the process at each change of the disk. Nothing is lost, and no half of a copy passes for the whole.
func TestHandoverStopsAnywhere(t *testing.T) {
	t.Parallel()
	for name, fresh := range map[string]bool{"with registers": true, "without": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			stops, halves := 0, 0
			for stopped := true; stopped; stops++ {
				var half bool
				stopped, half = stopAt(t, fresh, stops+1)
				if half {
					halves++
				}
			}
			if stops < 10 || halves < 5 {
				t.Errorf("%d stops and %d halves are no test", stops, halves)
			}
		})
	}
}

// stopAt ends a handover at the nth change of the disk, and goes on with it. It reports whether the handover has come so far, and whether there
// was a copy that nobody had confirmed.
func stopAt(t *testing.T, fresh bool, n int) (stopped, half bool) {
	e := newEstate(t, fresh)
	e.deploy("p", "v1", 1)
	call(t, e.client("p", "v1"), "put", "k", "one")
	if err := e.host.Close(); err != nil {
		t.Fatal(err)
	}
	id := e.project("p")
	store := storeName(id) + ".a"
	files := e.files().Clone()
	files.FailAt(n, true)
	_, left, err := e.hands(files)
	stopped = left > 0 || err != nil
	disk := files.Crash(func(n int) int { return n - 1 })
	version, _, err := e.copied.register(id).Read(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	copied := disk.Bytes(arrivingPrefix + store)
	if half = copied != nil && version == 0; half {
		forged := disk.Clone()
		forged.Set(store, copied)
		e.boots(forged, e.policy)
		res, err := e.client("p", "v1").Call(t.Context(), "get", args("k"))
		if err == nil && (fresh || string(res.Value) != `"one"`) {
			t.Errorf("change %d: a copy that nobody has confirmed answers %s", n, res.Value)
		}
	}
	if _, left, err := e.hands(disk); left != 0 || err != nil {
		t.Fatalf("after a stop at change %d: %d left, %v", n, left, err)
	}
	e.boots(disk, e.policy)
	if got := call(t, e.client("p", "v1"), "get", "k"); got != `"one"` {
		t.Errorf("after a stop at change %d: %s", n, got)
	}
	return stopped, half
}

// A project that has a register is never served by a host without registers.
func TestHandedProjectKeepsItsRegister(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := newEstate(t, true)
		e.deploy("p", "v1", 1)
		call(t, e.client("p", "v1"), "put", "tries left", "3")
		if err := e.host.Close(); err != nil {
			t.Fatal(err)
		}
		if moved, _, err := e.hands(e.files()); err != nil || moved != 1 {
			t.Fatalf("%d moved, %v", moved, err)
		}
		kept := e.files().Clone()
		e.boots(e.files(), e.policy)
		call(t, e.client("p", "v1"), "put", "tries left", "0")

		e.fresh = false // no_freshness_unsafe
		e.boots(kept, e.policy)
		if got, err := e.client("p", "v1").Call(t.Context(), "get", args("tries left")); err == nil {
			t.Errorf("no tries are left, and the function reads %s", got.Value)
		}
	})
}

// A host with files stops to serve a project that has gone on elsewhere, as one without data does after a minute.
func TestOpenCopyOfAProjectThatHasMoved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		kept := newLocalWorld(t, withRegisters)
		kept.deploy("p", "v1", 1)
		call(t, kept.client("p", "v1"), "put", "mallory", "allowed")

		cfg := kept.cfg
		cfg.Files, cfg.Table, cfg.Address = cfg.Files.(*persisttest.Files).Clone(), new(persisttest.Table), "http://host-0"
		moved := &world{t: t, cfg: cfg, runner: kept.runner, owner: kept.owner, target: kept.target}
		moved.start()
		call(t, moved.client("p", "v1"), "put", "mallory", "revoked")
		moved.deploy("p", "v2", 2)

		time.Sleep(time.Hour)
		c := kept.client("p", "v1")
		c.Target.Registered = true
		if got, err := c.Call(t.Context(), "get", args("mallory")); err == nil {
			t.Errorf("an hour after both were replaced, the old code reads %s", got.Value)
		}
	})
}
