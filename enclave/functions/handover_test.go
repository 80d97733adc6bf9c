package functions

import (
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

const (
	buildRuntime  = "C:4fe6 SEC:STALE"
	policyRuntime = "POLICY:91c0"
)

// fakeBinding holds the keys and rollback registers that a cluster has for one runtime constraint.
type fakeBinding struct {
	runtime   string
	keys      testKeys
	registers map[client.ProjectID]persist.Register
}

func newFakeBinding(t testing.TB, runtime string, b byte) *fakeBinding {
	return &fakeBinding{runtime, newKeys(t, b), map[client.ProjectID]persist.Register{}}
}

func (b *fakeBinding) registerFor(id client.ProjectID) persist.Register {
	if b.registers[id] == nil {
		b.registers[id] = new(persisttest.Register)
	}
	return b.registers[id]
}

// makeBinding returns a Binding with these keys. Here and below, fresh means that rollback registers are used.
func (b *fakeBinding) makeBinding(fresh bool) Binding {
	is := Binding{Runtime: b.runtime, Keys: b.keys}
	if fresh {
		is.Registers = b.registerFor
	}
	return is
}

// handoverFixture is a function host whose keys are bound to its build, and which hands its projects over to a policy.
type handoverFixture struct {
	*testHost
	hasRegisters          bool
	build, policy, copied *fakeBinding // the source, the destination, and the registers that confirm each finished copy
}

func newHandoverFixture(t testing.TB, fresh bool) *handoverFixture {
	e := &handoverFixture{hasRegisters: fresh, build: newFakeBinding(t, buildRuntime, 'b'), policy: newFakeBinding(t, policyRuntime, 'p'), copied: newFakeBinding(t, "", 'c')}
	e.testHost = newLocalTestHost(t, func(c *Config) { e.configureHost(c, e.build) })
	e.pinRuntime()
	return e
}

func (e *handoverFixture) configureHost(c *Config, to *fakeBinding) {
	is := to.makeBinding(e.hasRegisters)
	c.Runtime, c.Keys, c.Registers, c.NoFreshnessUnsafe = is.Runtime, is.Keys, is.Registers, !e.hasRegisters
}

// pinRuntime makes new clients target the runtime and the invocation key of the current host.
func (e *handoverFixture) pinRuntime() {
	e.target.Runtime, e.target.RuntimeKey = e.cfg.Runtime, e.host.PublicKey()
}

// restartAs starts a host on the files, with the keys of a constraint.
func (e *handoverFixture) restartAs(files *persisttest.Files, as *fakeBinding) {
	e.t.Helper()
	if err := e.host.Close(); err != nil {
		e.t.Fatal(err)
	}
	e.configureHost(&e.cfg, as)
	e.cfg.Files = files
	e.startHost()
	e.pinRuntime()
}

// runHandover runs the handover on the files.
func (e *handoverFixture) runHandover(files persist.Files) (moved, left int, err error) {
	h := &Handover{Files: files, From: e.build.makeBinding(e.hasRegisters), To: e.policy.makeBinding(e.hasRegisters), Logger: slog.New(slog.DiscardHandler)}
	if e.hasRegisters {
		h.Copied = e.copied.registerFor
	}
	return h.Run(e.t.Context())
}

func (e *handoverFixture) currentFiles() *persisttest.Files { return e.cfg.Files.(*persisttest.Files) }

// A handover from a build to a policy preserves each project's data, keys, results, sequence number, schedules and log. With
// rollback registers, the files from before the handover become unusable.
func TestHandover(t *testing.T) {
	t.Parallel()
	for name, fresh := range map[string]bool{"with registers": true, "without": false} {
		t.Run(name, func(t *testing.T) { synctest.Test(t, func(t *testing.T) { checkHandover(t, fresh) }) })
	}
}

func checkHandover(t *testing.T, fresh bool) {
	e := newHandoverFixture(t, fresh)
	e.deployWithSettings("v1", 1, client.Settings{Data: client.DataCode, Schedules: []client.Schedule{{Every: time.Hour, Function: "add", Args: []byte(`["often"]`)}}})
	c := e.client("p", "v1")
	mustCall(t, c, "put", "k", "one")
	codeKey := mustCall(t, c, "codeKey")
	e.deploy("q", "v1", 3)
	mustCall(t, e.client("q", "v1"), "put", "k", "two")
	key := mustCall(t, e.client("q", "v1"), "key")
	e.deploy("gone", "v1", 1)
	if _, err := e.ownerClient().Delete(t.Context(), e.owner, "gone"); err != nil {
		t.Fatal(err)
	}
	job := startAsyncCall(t, c, "version")
	synctest.Wait()
	if err := e.host.Close(); err != nil {
		t.Fatal(err)
	}
	old := e.currentFiles().Clone()
	if moved, left, err := e.runHandover(e.currentFiles()); err != nil || left != 0 || moved < 2 {
		t.Fatalf("handover: %d moved, %d left, %v, want at least 2 moved and 0 left", moved, left, err)
	}
	if moved, left, err := e.runHandover(e.currentFiles()); err != nil || moved+left != 0 {
		t.Errorf("second handover: %d moved, %d left, %v, want nothing to do", moved, left, err)
	}
	e.restartAs(e.currentFiles(), e.policy)
	c = e.client("p", "v1")
	if got := mustCall(t, c, "get", "k"); got != `"one"` {
		t.Errorf(`value after the handover = %s, want "one"`, got)
	}
	if got := mustCall(t, c, "codeKey"); got != codeKey {
		t.Error("the code key changed in the handover")
	}
	if got := mustCall(t, e.client("q", "v1"), "get", "k") + mustCall(t, e.client("q", "v1"), "key"); got != `"two"`+key {
		t.Error("the other project has another key, or other data")
	}
	if res, err := c.Result(t.Context(), job); err != nil || string(res.Value) != `"v1"` {
		t.Errorf(`result from before the handover: %s, %v, want "v1"`, res.Value, err)
	}
	if _, err := e.client("q", "v2").Deploy(t.Context(), e.owner, "q", []byte("v2"), 3); !errors.Is(err, client.ErrStaleSequence) {
		t.Errorf("deploy with a sequence number from before the handover: %v, want ErrStaleSequence", err)
	}
	e.deploy("q", "v2", 4)
	e.restartAs(e.currentFiles(), e.policy)
	if got := mustCall(t, e.client("q", "v2"), "get", "k"); got != `"two"` {
		t.Errorf(`after a deployment for the policy: %s, want "two"`, got)
	}
	time.Sleep(time.Hour + time.Minute)
	if got := mustCall(t, e.client("p", "v1"), "get", "often"); got != `"x"` {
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
	e.restartAs(old.Clone(), e.build)
	expectRefusal(t, e.client("p", "v1"), client.CodeStorage, "get", "k")
	e.restartAs(old.Clone(), e.policy)
	expectRefusal(t, e.client("p", "v1"), client.CodeStorage, "get", "k")
	again := old.Clone()
	if moved, left, err := e.runHandover(again); err != nil || moved != 0 || left < 2 {
		t.Errorf("handover of the old files: %d moved, %d left, %v, want all left", moved, left, err)
	}
	e.hasRegisters = false
	e.restartAs(old.Clone(), e.build)
	expectRefusal(t, e.client("p", "v1"), client.CodeStorageRolledBack, "get", "k")
	if moved, left, err := e.runHandover(old.Clone()); err != nil || moved != 0 || left < 2 {
		t.Errorf("handover of the old files without registers: %d moved, %d left, %v, want all left", moved, left, err)
	}
}

// TestOldBuildCannotWriteAfterHandover: the old build runs on a copy of the files while another process hands them over. It cannot write any more.
func TestOldBuildCannotWriteAfterHandover(t *testing.T) {
	t.Parallel()
	e := newHandoverFixture(t, true)
	e.deploy("p", "v1", 1)
	c := e.client("p", "v1")
	mustCall(t, c, "put", "k", "one")
	files := e.currentFiles().Clone()
	if moved, left, err := e.runHandover(files); err != nil || moved != 1 || left != 0 {
		t.Fatalf("handover: %d moved, %d left, %v, want 1 moved and 0 left", moved, left, err)
	}
	if res, err := c.Call(t.Context(), "put", args("k", "fork")); err == nil {
		t.Errorf("put on the old build returned %s, want an error", res.Value)
	}
	e.restartAs(files, e.policy)
	if got := mustCall(t, e.client("p", "v1"), "get", "k"); got != `"one"` {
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
				stopped, half = interruptHandoverAt(t, fresh, stops+1)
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

// interruptHandoverAt crashes a handover at the nth disk write, and then resumes it. It reports whether the handover reached that write, and
// whether the crash left an unconfirmed copy.
func interruptHandoverAt(t *testing.T, fresh bool, n int) (stopped, half bool) {
	e := newHandoverFixture(t, fresh)
	e.deploy("p", "v1", 1)
	mustCall(t, e.client("p", "v1"), "put", "k", "one")
	if err := e.host.Close(); err != nil {
		t.Fatal(err)
	}
	id := e.projectID("p")
	store := storeName(id) + ".a"
	files := e.currentFiles().Clone()
	files.FailAt(n, true)
	_, left, err := e.runHandover(files)
	stopped = left > 0 || err != nil
	disk := files.Crash(func(n int) int { return n - 1 })
	version, _, err := e.copied.registerFor(id).Read(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	copied := disk.Bytes(arrivingPrefix + store)
	if half = copied != nil && version == 0; half {
		// The untrusted host passes the unconfirmed copy off as the project's store.
		forged := disk.Clone()
		forged.Set(store, copied)
		e.restartAs(forged, e.policy)
		res, err := e.client("p", "v1").Call(t.Context(), "get", args("k"))
		if err == nil && (fresh || string(res.Value) != `"one"`) {
			t.Errorf("change %d: a copy that nobody has confirmed answers %s", n, res.Value)
		}
	}
	if _, left, err := e.runHandover(disk); left != 0 || err != nil {
		t.Fatalf("after a stop at change %d: %d left, %v", n, left, err)
	}
	e.restartAs(disk, e.policy)
	if got := mustCall(t, e.client("p", "v1"), "get", "k"); got != `"one"` {
		t.Errorf(`after a stop at change %d: %s, want "one"`, n, got)
	}
	return stopped, half
}

// A project that has a register is never served by a host without registers.
func TestHandedProjectKeepsItsRegister(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := newHandoverFixture(t, true)
		e.deploy("p", "v1", 1)
		mustCall(t, e.client("p", "v1"), "put", "tries left", "3")
		if err := e.host.Close(); err != nil {
			t.Fatal(err)
		}
		if moved, _, err := e.runHandover(e.currentFiles()); err != nil || moved != 1 {
			t.Fatalf("handover: %d moved, %v, want 1", moved, err)
		}
		kept := e.currentFiles().Clone()
		e.restartAs(e.currentFiles(), e.policy)
		mustCall(t, e.client("p", "v1"), "put", "tries left", "0")

		e.hasRegisters = false
		e.restartAs(kept, e.policy)
		if got, err := e.client("p", "v1").Call(t.Context(), "get", args("tries left")); err == nil {
			t.Errorf("a host without registers served the rolled-back value %s, want an error", got.Value)
		}
	})
}

// A host with files keeps a project open, while another host migrates a copy into a table and changes its data and code. An hour later, the
// first host must refuse to answer from its outdated copy.
func TestOpenCopyOfAProjectThatHasMoved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		kept := newLocalTestHost(t, withRegisters)
		kept.deploy("p", "v1", 1)
		mustCall(t, kept.client("p", "v1"), "put", "mallory", "allowed")

		cfg := kept.cfg
		cfg.Files, cfg.Table, cfg.Address = cfg.Files.(*persisttest.Files).Clone(), new(persisttest.Table), "http://host-0"
		moved := &testHost{t: t, cfg: cfg, runner: kept.runner, owner: kept.owner, target: kept.target}
		moved.startHost()
		mustCall(t, moved.client("p", "v1"), "put", "mallory", "revoked")
		moved.deploy("p", "v2", 2)

		time.Sleep(time.Hour)
		c := kept.client("p", "v1")
		c.Target.Registered = true
		if got, err := c.Call(t.Context(), "get", args("mallory")); err == nil {
			t.Errorf("an hour after code and data were replaced, the old copy returned %s, want an error", got.Value)
		}
	})
}
