package hosts

import (
	"context"
	"crypto/ed25519"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/integration/internal/repo"
	"github.com/claviger/claviger/integration/internal/testcluster"
	"github.com/claviger/claviger/integration/internal/texttest"
	"github.com/claviger/claviger/internal/testing/processtest"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/govern/governtest"
	"github.com/claviger/claviger/kds/state"
)

// TestSiteUpdate updates function hosts while callers change data.
func TestSiteUpdate(t *testing.T) {
	testtier.Long(t)
	t.Run("two builds on one database", func(t *testing.T) {
		t.Parallel()
		testRollingHostUpdate(t, "")
	})
	t.Run("files of an earlier release", func(t *testing.T) {
		t.Parallel()
		testUpdateFromFiles(t)
	})
}

// TestSiteUpdateFromTheRelease updates nodes and hosts of the previous release to this tree.
func TestSiteUpdateFromTheRelease(t *testing.T) {
	testtier.Long(t)
	programs := repo.BuildRelease(t, repo.PreviousRelease(t), "claviger-fn-sim", "clavigerd-sim")
	old := programs[0]
	t.Run("nodes", func(t *testing.T) { testNodeUpdate(t, programs[1]) })
	t.Run("side by side on one database", func(t *testing.T) { testRollingHostUpdate(t, old) })
	t.Run("backups meanwhile", func(t *testing.T) { testBackupsDuringUpdate(t, old) })
}

// bindToPolicy creates a policy that allows the images, and binds all later hosts to it. The returned function replaces the allowed images.
func (s *daemonSite) bindToPolicy(images ...string) (allow func(images ...string)) {
	alice := governtest.New(1)
	s.Claviger("cluster", "team", "ops", "--sim", "world.json", "--member", alice.Text(), "--key", "operator.key")
	allow = func(images ...string) {
		document := "policy: ops/functions\nallow:\n"
		for _, image := range images {
			document += s.HostPolicyEntry(image) + "\n"
		}
		s.runtime = s.ApprovePolicy(alice, document+"approvers: {threshold: 1, keys: ["+alice.Text()+"]}\n")
	}
	allow(images...)
	return allow
}

// startCallers starts four callers that write to a project until end is called.
func (a *callRecorder) startCallers(t *testing.T, c *client.Client, name string) (end func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var calling sync.WaitGroup
	for i := range 4 {
		caller := &client.Client{Endpoint: c.Endpoint, HTTP: c.HTTP, Target: c.Target}
		calling.Go(func() { a.keepCalling(ctx, t, caller, fmt.Sprintf("%s-%d", name, i)) })
	}
	return func() {
		cancel()
		calling.Wait()
	}
}

// stallLimit is how long hosts wait for each other, and for running calls at shutdown. If a busy machine delays a call for longer, that call
// may fail.
const stallLimit = 3 * time.Second

// checkUndisturbed checks the recorded outcomes, and that no call has failed. It tolerates a failure near a stall, and that caller's further
// failures until its next success.
func (a *callRecorder) checkUndisturbed(t *testing.T, c *client.Client) {
	t.Helper()
	a.checkOutcomes(t, c)
	t.Logf("%d calls, %d failures, the longest wait %v; violations: %d\n    %s", a.done, a.failed, a.longest.Round(time.Millisecond), a.violations, a.formatErrors())
	for caller, calls := range a.timings {
		for i, call := range calls {
			beginsFailures := call.err != nil && (i == 0 || calls[i-1].err == nil)
			if beginsFailures && !a.isNearStall(call) {
				t.Errorf("call %d of %s failed although no call stalled at that time, want no failure: %v", i+1, caller, call.err)
				break
			}
		}
	}
}

// isNearStall reports whether a call ran during a stall, or within stallLimit of one. A stall is any call that took stallLimit or longer.
func (a *callRecorder) isNearStall(call callTiming) bool {
	from, until := call.begin.Add(-stallLimit), call.end.Add(stallLimit)
	for _, calls := range a.timings {
		for _, other := range calls {
			stalled := other.end.Sub(other.begin) >= stallLimit
			if stalled && other.end.After(from) && other.begin.Before(until) {
				return true
			}
		}
	}
	return false
}

// awaitCalls waits for 20 more successful calls.
func (s *daemonSite) awaitCalls(t *testing.T, calls *callRecorder) {
	t.Helper()
	was := calls.countAnswered()
	s.waitFor(t, "more calls", func() bool { return calls.countAnswered() >= was+20 })
}

// awaitResult calls a function until it returns what is wanted.
func (s *daemonSite) awaitResult(t *testing.T, c *client.Client, function, want string) {
	t.Helper()
	s.waitFor(t, function+" returns "+want, func() bool {
		r, err := c.Call(t.Context(), function, []byte("[]"))
		return err == nil && string(r.Value) == want
	})
}

// drainHost stops a host gracefully. The balancer keeps sending it requests until it reports that it is not ready.
func (s *daemonSite) drainHost(t *testing.T, name string) {
	t.Helper()
	p := s.daemon[name]
	if err := p.Cmd.Process.Signal(syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	s.waitFor(t, name+" is not ready", func() bool { return s.getAdmin(name, "/readyz") != "ready" })
	s.setHost(name, "")
	<-p.Done()
	if p.Cmd.ProcessState.ExitCode() != 0 {
		t.Errorf("%s ended with %v", name, p.Cmd.ProcessState)
	}
}

// testRollingHostUpdate updates two hosts one at a time to a build with other measurements, with one downgrade on the way. Callers must notice
// nothing, because the policy gives both builds the same keys. oldProgram names the old build's executable, or is empty for the current
// one.
func testRollingHostUpdate(t *testing.T, oldProgram string) {
	const old, next = "1", "2"
	program := map[string]string{old: oldProgram}
	s := startDaemonSite(t)
	if s.HostPolicyEntry(old) == s.HostPolicyEntry(next) {
		t.Fatal("both builds have the same measurements")
	}
	allow := s.bindToPolicy(old)
	s.image = old
	s.startHost(t, "fn-0", oldProgram, "")
	s.startHost(t, "fn-1", oldProgram, "")
	c := s.deployProject(t, "update", callsLedger, client.Settings{})
	var calls callRecorder
	end := calls.startCallers(t, c, "caller")
	defer end()
	allow(old, next)
	steps := []struct{ host, image string }{{"fn-0", next}, {"fn-0", old}, {"fn-1", next}, {"fn-0", next}}
	for n, step := range steps {
		// An asynchronous call must survive the restart: the next build or the other host runs it.
		if _, err := c.Start(t.Context(), "tick", []byte("[]")); err != nil {
			t.Errorf("step %d: %v", n, err)
		}
		s.drainHost(t, step.host)
		s.image = step.image
		s.startHost(t, step.host, program[step.image], "")
		s.awaitCalls(t, &calls)
		// Whichever build handles a deployment, both hosts must run the new code.
		code := callsLedger + fmt.Sprintf("export function step() { return %d; }\n", n)
		other := s.newClient(t, "other", code)
		if _, err := other.DeployWith(t.Context(), s.owner, "other", []byte(code), uint64(n+1), client.Settings{}); err != nil {
			t.Fatalf("step %d: deploying: %v", n, err)
		}
		for _, at := range s.api {
			s.awaitResult(t, &client.Client{Endpoint: "http://" + at, Target: other.Target}, "step", fmt.Sprint(n))
		}
	}
	allow(next)
	s.awaitCalls(t, &calls)
	end()
	calls.checkUndisturbed(t, c)
	s.awaitResult(t, c, "ticks", fmt.Sprint(len(steps)))
}

// testNodeUpdate replaces the nodes of a cluster one after the other, while a function host commits and an app asks for its key.
func testNodeUpdate(t *testing.T, oldNode string) {
	w := testcluster.New(t)
	w.Nodes["a"] = w.StartDaemon("msg=ready", oldNode, "--genesis", "a.yaml")
	for _, slot := range []string{"b", "c"} {
		w.Nodes[slot] = w.StartDaemon("msg=ready", oldNode, slot+".yaml")
	}
	w.AwaitVoters(3)
	s := &daemonSite{Cluster: w, balancer: &balancer{hosts: map[string]string{}, pids: map[string]int{}},
		api: map[string]string{}, admin: map[string]string{}, daemon: map[string]*processtest.Process{}, owner: ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))}
	s.startHost(t, "fn-0", "", "")
	c := s.deployProject(t, "ledger", callsLedger, client.Settings{})
	level := func() uint64 {
		var status struct {
			Level uint64 `json:"level"`
		}
		if err := json.Unmarshal([]byte(w.Claviger("cluster", "status", "--sim", "world.json", "--json")), &status); err != nil {
			t.Fatal(err)
		}
		return status.Level
	}
	before := level()
	var calls callRecorder
	end := calls.startCallers(t, c, "caller")
	stopAsking := w.KeepDerivingKey(w.DeriveKey("laptop"))
	defer end()
	for _, slot := range []string{"b", "a", "c"} {
		if now := level(); now != before || now == 0 {
			t.Errorf("with a node of the release, the feature level has gone from %d to %d", before, now)
		}
		w.StopNode(slot)
		w.StartNode(slot)
		w.AwaitVoters(3)
		s.awaitCalls(t, &calls)
	}
	s.waitFor(t, "the feature level of this tree", func() bool { return level() == state.KnownLevel() })
	s.awaitCalls(t, &calls)
	end()
	calls.checkOutcomes(t, c)
	t.Logf("level %d to %d: %d keys, %d calls, %d failures; violations: %d", before, level(), stopAsking(), calls.done, calls.failed, calls.violations)
}

// testUpdateFromFiles replaces an earlier release's host, which uses files, with a current one that has a database. The new host migrates the
// projects while it serves. A second host must then serve them too, and the earlier release must refuse a copy of the old files.
func testUpdateFromFiles(t *testing.T) {
	old := repo.BuildRelease(t, repo.PreviousRelease(t), "claviger-fn-sim")[0]
	s := startDaemonSite(t)
	s.bindToPolicy("1", "2")
	database := s.store
	s.store, s.image = "", "1"
	s.startHost(t, "fn-0", old, "")
	c := s.deployProject(t, "busy", callsLedger, client.Settings{})
	idle := s.deployProject(t, "idle", callsLedger, client.Settings{}) // gets no calls during the migration
	accepted, err := idle.Start(t.Context(), "tick", []byte("[]"))
	if err != nil {
		t.Fatal(err)
	}
	s.awaitResult(t, idle, "ticks", "1")
	var calls callRecorder
	end := calls.startCallers(t, c, "before")
	defer end()
	s.awaitCalls(t, &calls)
	end() // calls would fail while the only host restarts
	s.drainHost(t, "fn-0")
	data := filepath.Join(s.Dir, "data")
	if err := os.CopyFS(filepath.Join(data, "copy"), os.DirFS(filepath.Join(data, "fn-0"))); err != nil {
		t.Fatal(err)
	}

	s.store, s.image = database, "2"
	s.startHost(t, "fn-0", "", "")
	end = calls.startCallers(t, c, "after")
	defer end()
	files := func(pattern string) int {
		found, _ := filepath.Glob(filepath.Join(data, "fn-0", pattern)) // fails for bad patterns only
		return len(found)
	}
	s.waitFor(t, "both projects are in the database", func() bool { return files("project-*.a") == 0 && files("moved-*.a") == 2 })
	s.startHost(t, "fn-1", "", "")
	s.awaitCalls(t, &calls)
	end()
	s.setHost("fn-0", "") // the host that never had the files answers for everything
	calls.checkUndisturbed(t, c)
	s.awaitResult(t, idle, "ticks", "1")
	if _, err := idle.Result(t.Context(), accepted); err != nil {
		t.Errorf("the result of a call that the release has accepted: %v", err)
	}

	s.store, s.image = "", "1"
	s.startHost(t, "copy", old, "")
	freshClient := &client.Client{Endpoint: "http://" + s.api["copy"], Target: c.Target} // has seen no newer data
	if _, err := freshClient.Call(t.Context(), "ticks", []byte("[]")); !errors.Is(err, client.ErrStorage) {
		t.Errorf("call the earlier release on the files from before the migration: got %v, want ErrStorage", err)
	}
}

// testBackupsDuringUpdate backs up a host with files during an update: under load, at rest, and while the old build shuts down. A backup must be
// complete or leave no file. After the old build is revoked, the new build must serve from a backup on another machine.
func testBackupsDuringUpdate(t *testing.T, oldProgram string) {
	s := startDaemonSite(t)
	allow := s.bindToPolicy("1")
	s.store, s.image = "", "1"
	s.startHost(t, "fn-0", oldProgram, "")
	c := s.deployProject(t, "ledger", callsLedger, client.Settings{})
	var calls callRecorder
	end := calls.startCallers(t, c, "caller")
	defer end()
	s.awaitCalls(t, &calls)
	allow("1", "2")
	s.Claviger("backup", "create", "data/fn-0", "load.backup")
	end()
	s.Claviger("backup", "create", "data/fn-0", "last.backup")
	racing := make(chan testcluster.Result)
	go func() { racing <- s.Run("claviger", "backup", "create", "data/fn-0", "racing.backup") }()
	s.drainHost(t, "fn-0")
	whole := []string{"load.backup", "last.backup"}
	if r := <-racing; r.Code == 0 {
		whole = append(whole, "racing.backup")
	} else if _, err := os.Stat(filepath.Join(s.Dir, "racing.backup")); err == nil {
		t.Errorf("a backup has failed, and left its file: %s", r.Stderr)
	}
	allow("2")
	for _, name := range whole {
		s.Claviger("backup", "check", name)
	}
	damaged := []byte(texttest.ReadFile(t, filepath.Join(s.Dir, "last.backup")))
	damaged[len(damaged)/2] ^= 1
	s.WriteFile("damaged.backup", string(damaged))
	if r := s.Run("claviger", "backup", "restore", "damaged.backup", "data/fn-1"); r.Code == 0 {
		t.Fatalf("a damaged backup is restored: %s", r.Stdout)
	}
	s.Claviger("backup", "restore", "last.backup", "data/fn-1")
	s.image = "2"
	s.startHost(t, "fn-1", "", "")
	calls.checkUndisturbed(t, c)
}
