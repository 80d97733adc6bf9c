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

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/internal/lifecycle/workloadkeys"
	"github.com/claviger/claviger/internal/lifecycle/workloadkeys/workloadkeystest"
	"github.com/claviger/claviger/kds/api"
)

const enableCommand = "'claviger key enable p'"

// asked lists the keys that the cluster has refused as disabled.
func (r *rotating) asked() (names string) {
	for h := range r.policy.Holds() {
		if h.Kind == api.HolderAsked {
			names += h.Name + " "
		}
	}
	return names
}

// waitsFor checks that a call is refused as busy, with a message that names the command which fixes it.
func waitsFor(t *testing.T, command string, c *Client, function string, list ...string) {
	t.Helper()
	if err := refused(t, c, CodeBusy, function, list...); !strings.Contains(err.Message, command) {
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
func TestMovedHostAsksForNoDisabledVersion(t *testing.T) {
	inFilesAndTable(t, func(t *testing.T, r *rotating) {
		c := r.deploys("p", "v1", Settings{})
		r.deploys("none", "v1", Settings{Data: DataNone})
		call(t, c, "put", "k", "v")
		all := func() string {
			p := r.client("p", "v1")
			return call(t, p, "get", "k") + call(t, p, "key") + call(t, p, "keyAt", "1") + call(t, p, "codeKey") + call(t, r.client("none", "v1"), "key")
		}
		before := all()
		r.policy.Rotate()
		r.settle()
		r.policy.Disable()
		r.boot()
		c.HTTP, c.Target = r.owned().HTTP, r.owned().Target
		call(t, c, "get", "k") // with a mark of version 1
		r.policy.Rotate()
		r.settle()
		if all() != before || r.asked() != "" {
			t.Errorf("the projects have changed, or the host has asked for %s", r.asked())
		}
	})
}

// The host is down while the keys are rotated and the old version is disabled; restoring an old backup has the same effect. Its
// projects are refused as busy and stay unchanged until the version is enabled.
func TestProjectWaitsForADisabledVersion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, log := newRotating(t, false), new(logText)
		early := r.deploys("p", "v1", Settings{})
		r.deploys("ticks", "v1", Settings{Schedules: []Schedule{{Every: time.Hour, Function: "add", Args: args("n")}}})
		call(t, early, "put", "k", "v")
		key := call(t, early, "key")
		synctest.Wait()
		if err := r.host0().Close(); err != nil {
			t.Fatal(err)
		}
		r.policy.Rotate()
		r.policy.Disable()
		files, store := r.cfg.Files.(*persisttest.Files), storeName(r.project("p"))+".a"
		stored := string(files.Bytes(store))
		r.cfg.Logger = slog.New(slog.NewTextHandler(log, nil))
		r.boot()
		waitsFor(t, enableCommand, r.client("p", "v1"), "get", "k")
		if err := r.tryDeploy(r.owner, "p", "v2", 9); err == nil || !strings.Contains(err.Error(), enableCommand) {
			t.Errorf("deploy under a disabled version: %v, want an error that names the enable command", err)
		}
		time.Sleep(time.Hour)
		r.deploy("new", "v1", 1)
		log.mu.Lock()
		if !strings.Contains(log.text.String(), enableCommand) {
			t.Errorf("the host's log does not name %s:\n%s", enableCommand, log.text.String())
		}
		if asked := r.asked(); !strings.Contains(asked, r.project("p").String()) {
			t.Errorf("refused key requests = %q, want a key of project p among them", asked)
		}
		if string(files.Bytes(store)) != stored {
			t.Error("the store changed while its key version was disabled")
		}
		log.mu.Unlock()

		r.policy.Enable()
		r.settle()
		if got := call(t, r.client("ticks", "v1"), "get", "n"); got != `"x"` {
			t.Errorf(`schedule counter = %s, want "x" for one run`, got)
		}
		r.policy.RetireUnsafe() // the refused key requests would block a plain Retire
		r.boot()
		early.HTTP, early.Target = r.owned().HTTP, r.owned().Target
		if call(t, early, "get", "k") != `"v"` || call(t, early, "key") != key {
			t.Error("the project's data or key changed while its version was disabled")
		}
	})
}

// The approvers disable the version before the host has copied the keys of an open project.
func TestKeyOfAnOpenProjectWaitsForADisabledVersion(t *testing.T) {
	inFilesAndTable(t, func(t *testing.T, r *rotating) {
		key := call(t, r.deploys("p", "v1", Settings{}), "key")
		r.deploys("p", "v2", Settings{})
		r.policy.Rotate()
		r.policy.Disable()
		r.settle()
		waitsFor(t, enableCommand, r.client("p", "v2"), "key")
		call(t, r.client("p", "v2"), "keyAt", "2")
		r.policy.Enable()
		r.settle()
		r.policy.RetireUnsafe()
		r.boot()
		if call(t, r.client("p", "v2"), "key") != key {
			t.Error("the project has another key")
		}
	})
}

func TestPinnedKeyWaitsForADisabledVersion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRotating(t, false)
		key := call(t, r.deploys("p", "v1", Settings{Data: DataNone}), "key")
		r.policy.Rotate()
		r.settle()
		r.policy.Disable()
		r.otherHost(persisttest.NewFiles())
		c := r.deploys("p", "v1", Settings{Data: DataNone})
		call(t, c, "keyAt", "2")
		if r.asked() != "" {
			t.Errorf("for version 2 the host asks for %s, want no request for a disabled key", r.asked())
		}
		waitsFor(t, enableCommand, c, "key")
		if !strings.Contains(r.asked(), "functions/project/") {
			t.Errorf("refused key requests = %q, want the project key among them", r.asked())
		}
		r.policy.Enable()
		if call(t, c, "key") != key {
			t.Error("the project has another key")
		}
	})
}

// The host keeps the keys of callers' marks from before a retirement in a file. They must survive a start during which that file's
// own key version is disabled.
func TestOldKeysOutlastADisabledVersion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRotating(t, false)
		r.rotateAndRetire()
		want := r.host0().local.OldMarkKeys()
		if err := r.host0().Close(); err != nil {
			t.Fatal(err)
		}
		r.policy.Rotate()
		r.policy.Disable()
		r.policy.Rotate()
		r.boot()
		r.policy.Enable()
		r.boot()
		if len(want) == 0 || !strings.Contains(string(r.host0().local.OldMarkKeys()), string(want)) {
			t.Error("the key of old marks is gone")
		}
	})
}

func TestTableWaitsForADisabledVersion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRotating(t, true)
		call(t, r.deploys("p", "v1", Settings{}), "put", "k", "v")
		if err := r.host0().Close(); err != nil {
			t.Fatal(err)
		}
		r.policy.Rotate()
		r.policy.Disable()
		r.cfg.Keys, r.cfg.Registerer = r.policy.Keys(), prometheus.NewRegistry()
		if _, err := New(t.Context(), r.cfg); !errors.Is(err, workloadkeys.ErrDisabled) || r.asked() == "" {
			t.Fatalf("start under a disabled version: %v, want ErrDisabled and a refusal that the cluster records", err)
		}
		r.policy.Enable()
		r.boot()
		if got := call(t, r.client("p", "v1"), "get", "k"); got != `"v"` {
			t.Errorf(`value after enabling the version = %s, want "v"`, got)
		}
	})
}

// If the cluster has lost a rotation, refusals point to 'claviger repair'. The store of "p" is encrypted under the lost version.
// The store of "read" is not, but its caller has a mark of that version.
func TestLostRotationIsNamed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRotating(t, false)
		r.cfg.Registers, r.cfg.NoFreshnessUnsafe, r.cfg.Runtime, r.target.Runtime = nil, true, policyRuntime, policyRuntime
		r.boot()
		call(t, r.deploys("read", "v1", Settings{}), "put", "k", "v")
		files, store := r.cfg.Files.(*persisttest.Files), storeName(r.project("read"))
		before := files.Clone()
		call(t, r.deploys("p", "v1", Settings{}), "put", "k", "v")
		r.policy.Rotate()
		r.settle()
		r.deploy("later", "v1", 1)
		reader := r.client("read", "v1")
		reader.Target.KeyVersion = 2
		call(t, reader, "get", "k")
		seen := must(reader.ExportState())

		// Put "read" back to version 1, and make the cluster forget the rotation.
		if err := errors.Join(r.host0().Close(), persist.Remove(files, store)); err != nil {
			t.Fatal(err)
		}
		files.Set(store+".a", before.Bytes(store+".a"))
		r.policy = workloadkeystest.NewPolicy("p")
		r.boot()
		waitsFor(t, "'claviger repair'", r.client("p", "v1"), "get", "k")
		if err := refused(t, r.client("later", "v1"), CodeStorage, "echo"); !strings.Contains(err.Message, "'claviger repair'") {
			t.Errorf("a project that began under the lost version: %v, want advice to run claviger repair", err)
		}
		for range 2 { // a refusal does not make the caller forget
			reader = r.client("read", "v1")
			reader.Target.KeyVersion = 1
			if err := reader.ImportState(seen); err != nil {
				t.Fatal(err)
			}
			waitsFor(t, "'claviger repair'", reader, "get", "k")
			seen = must(reader.ExportState())
		}
		r.policy.Rotate()
		r.settle()
		reader.Target = r.client("read", "v1").Target
		if got := call(t, reader, "get", "k") + call(t, r.client("p", "v1"), "get", "k"); got != `"v""v"` {
			t.Errorf(`values after repeating the rotation = %s, want "v" in both projects`, got)
		}
	})
}
