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

// bound holds the keys and rollback registers that a cluster has for one runtime constraint.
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

// estate is a function host whose keys are bound to its build, and which hands its projects over to a policy.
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

// A handover from a build to a policy preserves each project's data, keys, results, sequence number, schedules and log. With
// rollback registers, the files from before the handover become unusable.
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
		t.Fatalf("handover: %d moved, %d left, %v, want at least 2 moved and 0 left", moved, left, err)
	}
	if moved, left, err := e.hands(e.files()); err != nil || moved+left != 0 {
		t.Errorf("second handover: %d moved, %d left, %v, want nothing to do", moved, left, err)
	}
	e.boots(e.files(), e.policy)
	c = e.client("p", "v1")
	if got := call(t, c, "get", "k"); got != `"one"` {
		t.Errorf(`value after the handover = %s, want "one"`, got)
	}
	if got := call(t, c, "codeKey"); got != codeKey {
		t.Error("the code key changed in the handover")
	}
	if got := call(t, e.client("q", "v1"), "get", "k") + call(t, e.client("q", "v1"), "key"); got != `"two"`+key {
		t.Error("the other project has another key, or other data")
	}
	if res, err := c.Result(t.Context(), job); err != nil || string(res.Value) != `"v1"` {
		t.Errorf(`result from before the handover: %s, %v, want "v1"`, res.Value, err)
	}
	if _, err := e.client("q", "v2").Deploy(t.Context(), e.owner, "q", []byte("v2"), 3); !errors.Is(err, ErrStaleSequence) {
		t.Errorf("deploy with a sequence number from before the handover: %v, want ErrStaleSequence", err)
	}
	e.deploy("q", "v2", 4)
	e.boots(e.files(), e.policy)
	if got := call(t, e.client("q", "v2"), "get", "k"); got != `"two"` {
		t.Errorf(`after a deployment for the policy: %s, want "two"`, got)
	}
	time.Sleep(time.Hour + time.Minute)
	if got := call(t, e.client("p", "v1"), "get", "often"); got != `"x"` {
		t.Errorf(`schedule counter = %s, want "x"`, got)
	}
	entries, err := e.client("p", "v1").OwnerLog(t.Context(), e.owner, "p", 0)
	if err != nil || len(entries) == 0 {
		t.Errorf("the owner's log: %v, %v, want some entries", entries, err)
	}
	if !fresh { // without registers, nothing prevents a rollback
		return
	}

	// The untrusted host tries the old files with the old build, with the policy, in a second handover, and with registers turned
	// off.
	e.boots(old.Clone(), e.build)
	refused(t, e.client("p", "v1"), CodeStorage, "get", "k")
	e.boots(old.Clone(), e.policy)
	refused(t, e.client("p", "v1"), CodeStorage, "get", "k")
	again := old.Clone()
	if moved, left, err := e.hands(again); err != nil || moved != 0 || left < 2 {
		t.Errorf("handover of the old files: %d moved, %d left, %v, want all left", moved, left, err)
	}
	e.fresh = false
	e.boots(old.Clone(), e.build)
	refused(t, e.client("p", "v1"), CodeStorageRolledBack, "get", "k")
	if moved, left, err := e.hands(old.Clone()); err != nil || moved != 0 || left < 2 {
		t.Errorf("handover of the old files without registers: %d moved, %d left, %v, want all left", moved, left, err)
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
		t.Fatalf("handover: %d moved, %d left, %v, want 1 moved and 0 left", moved, left, err)
	}
	if res, err := c.Call(t.Context(), "put", args("k", "fork")); err == nil {
		t.Errorf("put on the old build returned %s, want an error", res.Value)
	}
	e.boots(files, e.policy)
	if got := call(t, e.client("p", "v1"), "get", "k"); got != `"one"` {
		t.Errorf(`value after the handover = %s, want "one"`, got)
	}
}

// The handover crashes at each disk write in turn. No data is lost, and a partial copy is never served as if it were complete.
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
				t.Errorf("covered %d crashes and %d unconfirmed copies, want at least 10 and 5", stops, halves)
			}
		})
	}
}

// stopAt crashes a handover at the nth disk write, and then resumes it. It reports whether the handover reached that write, and
// whether the crash left an unconfirmed copy.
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
		// The untrusted host passes the unconfirmed copy off as the project's store.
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
		t.Errorf(`after a stop at change %d: %s, want "one"`, n, got)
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
			t.Fatalf("handover: %d moved, %v, want 1", moved, err)
		}
		kept := e.files().Clone()
		e.boots(e.files(), e.policy)
		call(t, e.client("p", "v1"), "put", "tries left", "0")

		e.fresh = false // no_freshness_unsafe
		e.boots(kept, e.policy)
		if got, err := e.client("p", "v1").Call(t.Context(), "get", args("tries left")); err == nil {
			t.Errorf("a host without registers served the rolled-back value %s, want an error", got.Value)
		}
	})
}

// A host with files stops serving an open project that has since changed on another host, just as it does after a minute for a
// project without data.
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
			t.Errorf("an hour after code and data were replaced, the old copy returned %s, want an error", got.Value)
		}
	})
}
