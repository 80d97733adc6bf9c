package functions

import (
	"errors"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
	"github.com/claviger/claviger/internal/workload/workloadkeys/workloadkeystest"
	"github.com/claviger/claviger/kds/api"
)

const enableCommand = "'claviger key enable p'"

// listRefusedKeys lists the keys that the cluster has refused as disabled.
func (r *rotatingSite) listRefusedKeys() (names string) {
	for h := range r.policy.Holds() {
		if h.Kind == api.HolderAsked {
			names += h.Name + " "
		}
	}
	return names
}

// expectBusyWithAdvice checks that a call is refused as busy, with a message that names the command which fixes it.
func expectBusyWithAdvice(t *testing.T, command string, c *client.Client, function string, list ...string) {
	t.Helper()
	if err := expectRefusal(t, c, client.CodeBusy, function, list...); !strings.Contains(err.Message, command) {
		t.Fatalf("want a refusal that names %s, got: %v", command, err)
	}
}

type logText struct {
	mu   sync.Mutex
	text strings.Builder
}

func (l *logText) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(p)
}

// Once a host has re-encrypted its projects, disabling the old key version changes nothing, and the host never requests it.
func TestReencryptedHostRequestsNoDisabledVersion(t *testing.T) {
	inFilesAndTable(t, func(t *testing.T, r *rotatingSite) {
		c := r.deployNext("p", "v1", client.Settings{})
		r.deployNext("none", "v1", client.Settings{Data: client.DataNone})
		mustCall(t, c, "put", "k", "v")
		all := func() string {
			p := r.client("p", "v1")
			return mustCall(t, p, "get", "k") + mustCall(t, p, "key") + mustCall(t, p, "keyAt", "1") + mustCall(t, p, "codeKey") + mustCall(t, r.client("none", "v1"), "key")
		}
		before := all()
		r.policy.Rotate()
		r.awaitKeyChange()
		r.policy.Disable()
		r.restartHost()
		c.HTTP, c.Target = r.ownerClient().HTTP, r.ownerClient().Target
		mustCall(t, c, "get", "k") // with a mark of version 1
		r.policy.Rotate()
		r.awaitKeyChange()
		if all() != before || r.listRefusedKeys() != "" {
			t.Errorf("the projects have changed, or the host has asked for %s", r.listRefusedKeys())
		}
	})
}

// The host is down while the keys are rotated and the old version is disabled; restoring an old backup has the same effect. Its
// projects are refused as busy and stay unchanged until the version is enabled.
func TestProjectWaitsForADisabledVersion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, log := newRotatingSite(t, false), new(logText)
		early := r.deployNext("p", "v1", client.Settings{})
		r.deployNext("ticks", "v1", client.Settings{Schedules: []client.Schedule{{Every: time.Hour, Function: "add", Args: args("n")}}})
		mustCall(t, early, "put", "k", "v")
		key := mustCall(t, early, "key")
		synctest.Wait()
		if err := r.firstHost().Close(); err != nil {
			t.Fatal(err)
		}
		r.policy.Rotate()
		r.policy.Disable()
		files, store := r.cfg.Files.(*persisttest.Files), storeName(r.projectID("p"))+".a"
		stored := string(files.Bytes(store))
		r.cfg.Logger = slog.New(slog.NewTextHandler(log, nil))
		r.restartHost()
		expectBusyWithAdvice(t, enableCommand, r.client("p", "v1"), "get", "k")
		if err := r.tryDeploy(r.owner, "p", "v2", 9); err == nil || !strings.Contains(err.Error(), enableCommand) {
			t.Errorf("deploy under a disabled version: %v, want an error that names the enable command", err)
		}
		time.Sleep(time.Hour)
		r.deploy("new", "v1", 1)
		log.mu.Lock()
		if !strings.Contains(log.text.String(), enableCommand) {
			t.Errorf("the host's log does not name %s:\n%s", enableCommand, log.text.String())
		}
		if asked := r.listRefusedKeys(); !strings.Contains(asked, r.projectID("p").String()) {
			t.Errorf("refused key requests = %q, want a key of project p among them", asked)
		}
		if string(files.Bytes(store)) != stored {
			t.Error("the store changed while its key version was disabled")
		}
		log.mu.Unlock()

		r.policy.Enable()
		r.awaitKeyChange()
		if got := mustCall(t, r.client("ticks", "v1"), "get", "n"); got != `"x"` {
			t.Errorf(`schedule counter = %s, want "x" for one run`, got)
		}
		r.policy.RetireUnsafe() // the refused key requests would block a plain Retire
		r.restartHost()
		early.HTTP, early.Target = r.ownerClient().HTTP, r.ownerClient().Target
		if mustCall(t, early, "get", "k") != `"v"` || mustCall(t, early, "key") != key {
			t.Error("the project's data or key changed while its version was disabled")
		}
	})
}

// The approvers disable the old key version before the host has copied an open project's keys into its store. Calls that need the project
// key are refused as busy, and get the same key as before once the version is enabled.
func TestKeyOfAnOpenProjectWaitsForADisabledVersion(t *testing.T) {
	inFilesAndTable(t, func(t *testing.T, r *rotatingSite) {
		key := mustCall(t, r.deployNext("p", "v1", client.Settings{}), "key")
		r.deployNext("p", "v2", client.Settings{})
		r.policy.Rotate()
		r.policy.Disable()
		r.awaitKeyChange()
		expectBusyWithAdvice(t, enableCommand, r.client("p", "v2"), "key")
		mustCall(t, r.client("p", "v2"), "keyAt", "2")
		r.policy.Enable()
		r.awaitKeyChange()
		r.policy.RetireUnsafe()
		r.restartHost()
		if mustCall(t, r.client("p", "v2"), "key") != key {
			t.Error("the project has another key")
		}
	})
}

// The key of a project without data is pinned to version 1, which is then disabled. A new host serves version 2, but refuses calls that need
// the pinned key until version 1 is enabled.
func TestPinnedKeyWaitsForADisabledVersion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRotatingSite(t, false)
		key := mustCall(t, r.deployNext("p", "v1", client.Settings{Data: client.DataNone}), "key")
		r.policy.Rotate()
		r.awaitKeyChange()
		r.policy.Disable()
		r.restartOnFiles(persisttest.NewFiles())
		c := r.deployNext("p", "v1", client.Settings{Data: client.DataNone})
		mustCall(t, c, "keyAt", "2")
		if r.listRefusedKeys() != "" {
			t.Errorf("for version 2 the host asks for %s, want no request for a disabled key", r.listRefusedKeys())
		}
		expectBusyWithAdvice(t, enableCommand, c, "key")
		if !strings.Contains(r.listRefusedKeys(), "functions/project/") {
			t.Errorf("refused key requests = %q, want the project key among them", r.listRefusedKeys())
		}
		r.policy.Enable()
		if mustCall(t, c, "key") != key {
			t.Error("the project has another key")
		}
	})
}

// The host keeps the keys of callers' marks from before a retirement in a file. They must survive a start during which that file's
// own key version is disabled.
func TestOldKeysOutlastADisabledVersion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRotatingSite(t, false)
		r.rotateAndRetire()
		want := r.firstHost().local.OldMarkKeys()
		if err := r.firstHost().Close(); err != nil {
			t.Fatal(err)
		}
		r.policy.Rotate()
		r.policy.Disable()
		r.policy.Rotate()
		r.restartHost()
		r.policy.Enable()
		r.restartHost()
		if len(want) == 0 || !strings.Contains(string(r.firstHost().local.OldMarkKeys()), string(want)) {
			t.Error("the key of old marks is gone")
		}
	})
}

// If its table is still encrypted under a disabled key version, a host fails to start with ErrDisabled. It starts with all data once the
// version is enabled.
func TestTableWaitsForADisabledVersion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRotatingSite(t, true)
		mustCall(t, r.deployNext("p", "v1", client.Settings{}), "put", "k", "v")
		if err := r.firstHost().Close(); err != nil {
			t.Fatal(err)
		}
		r.policy.Rotate()
		r.policy.Disable()
		r.cfg.Keys, r.cfg.Registerer = r.policy.Keys(), prometheus.NewRegistry()
		if _, err := New(t.Context(), r.cfg); !errors.Is(err, workloadkeys.ErrDisabled) || r.listRefusedKeys() == "" {
			t.Fatalf("start under a disabled version: %v, want ErrDisabled and a refusal that the cluster records", err)
		}
		r.policy.Enable()
		r.restartHost()
		if got := mustCall(t, r.client("p", "v1"), "get", "k"); got != `"v"` {
			t.Errorf(`value after enabling the version = %s, want "v"`, got)
		}
	})
}

// If the cluster has lost a rotation, refusals point to 'claviger repair'. The store of "p" is encrypted under the lost version.
// The store of "read" is not, but its caller has a mark of that version.
func TestLostRotationIsNamed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRotatingSite(t, false)
		r.cfg.Registers, r.cfg.NoFreshnessUnsafe, r.cfg.Runtime, r.target.Runtime = nil, true, policyRuntime, policyRuntime
		r.restartHost()
		mustCall(t, r.deployNext("read", "v1", client.Settings{}), "put", "k", "v")
		files, store := r.cfg.Files.(*persisttest.Files), storeName(r.projectID("read"))
		before := files.Clone()
		mustCall(t, r.deployNext("p", "v1", client.Settings{}), "put", "k", "v")
		r.policy.Rotate()
		r.awaitKeyChange()
		r.deploy("later", "v1", 1)
		reader := r.client("read", "v1")
		reader.Target.KeyVersion = 2
		mustCall(t, reader, "get", "k")
		seen := must(reader.ExportState())

		// Put "read" back to version 1, and make the cluster forget the rotation.
		if err := errors.Join(r.firstHost().Close(), persist.Remove(files, store)); err != nil {
			t.Fatal(err)
		}
		files.Set(store+".a", before.Bytes(store+".a"))
		r.policy = workloadkeystest.NewPolicy("p")
		r.restartHost()
		expectBusyWithAdvice(t, "'claviger repair'", r.client("p", "v1"), "get", "k")
		if err := expectRefusal(t, r.client("later", "v1"), client.CodeStorage, "echo"); !strings.Contains(err.Message, "'claviger repair'") {
			t.Errorf("a project that began under the lost version: %v, want advice to run claviger repair", err)
		}
		for range 2 { // a refusal does not make the caller forget
			reader = r.client("read", "v1")
			reader.Target.KeyVersion = 1
			if err := reader.ImportState(seen); err != nil {
				t.Fatal(err)
			}
			expectBusyWithAdvice(t, "'claviger repair'", reader, "get", "k")
			seen = must(reader.ExportState())
		}
		r.policy.Rotate()
		r.awaitKeyChange()
		reader.Target = r.client("read", "v1").Target
		if got := mustCall(t, reader, "get", "k") + mustCall(t, r.client("p", "v1"), "get", "k"); got != `"v""v"` {
			t.Errorf(`values after repeating the rotation = %s, want "v" in both projects`, got)
		}
	})
}
