package functions

import (
	"bytes"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/internal/project"
	"github.com/claviger/claviger/enclave/functions/internal/records"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// withRegisters gives each project a register in the cluster, which stays when the project is deleted.
func withRegisters(c *Config) {
	var mu sync.Mutex
	registers := map[client.ProjectID]persist.Register{}
	c.NoFreshnessUnsafe = false
	c.Registers = func(id client.ProjectID) persist.Register {
		mu.Lock()
		defer mu.Unlock()
		if registers[id] == nil {
			registers[id] = new(persisttest.Register)
		}
		return registers[id]
	}
}

func (w *testHost) deleteProject(name string) {
	w.t.Helper()
	if _, err := w.ownerClient().Delete(w.t.Context(), w.owner, name); err != nil {
		w.t.Fatal(err)
	}
}

// The untrusted host cannot bring a deleted project back by replaying its recorded deployment.
func TestDeletedProjectIsNotReplayed(t *testing.T) {
	t.Parallel()
	for name, before := range map[string]func(w *testHost){
		"at once":               func(*testHost) {},
		"after a restart":       func(w *testHost) { w.restart() },
		"after two deletions":   func(w *testHost) { w.deleteProject("p"); w.restart() },
		"after another release": func(w *testHost) { w.deploy("p", "new", 3); w.deleteProject("p") },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newTestHost(t, withRegisters)
			d, err := client.SignDeployment(w.owner, "p", testRuntime, []byte("old"), 2)
			if err != nil {
				t.Fatal(err)
			}
			sealed, opener, err := client.SealDeployment(w.target.RuntimeKey, d, []byte("old"))
			if err != nil {
				t.Fatal(err)
			}
			deliver := func() error {
				reply, err := w.host.deploy(t.Context(), w.projectID("p"), sealed)
				if err != nil {
					t.Fatal(err)
				}
				_, err = opener.OpenReply(reply)
				return err
			}
			if err := deliver(); err != nil {
				t.Fatal(err)
			}
			w.deleteProject("p")
			before(w)
			if err := deliver(); !errors.Is(err, client.ErrStaleSequence) {
				t.Errorf("replayed deployment: %v, want ErrStaleSequence", err)
			}
			expectRefusal(t, w.client("p", "old"), client.CodeProjectNotFound, "version")
			if got := w.listProjects(w.owner); got != "" {
				t.Errorf("the owner's projects = %s, want none", got)
			}
			w.deploy("p", "old", 4)
		})
	}
}

// TestStaleDeploymentAfterDeletionReportsSequence: the refusal of a stale deployment says which number to exceed, so that 'claviger fn deploy' finds the next one.
func TestStaleDeploymentAfterDeletionReportsSequence(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		change   func(*Config)
		settings client.Settings
	}{
		"sealed to its code": {func(*Config) {}, client.Settings{Data: client.DataSealed}},
		"with a register":    {withRegisters, client.Settings{}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newTestHost(t, tc.change)
			c := w.ownerClient()
			for n := range uint64(2) {
				if _, err := c.DeployWith(t.Context(), w.owner, "p", []byte("v1"), n+1, tc.settings); err != nil {
					t.Fatal(err)
				}
			}
			w.deleteProject("p")
			answer, err := c.DeployWith(t.Context(), w.owner, "p", []byte("v1"), 1, tc.settings)
			if !errors.Is(err, client.ErrStaleSequence) || answer.Sequence != 2 {
				t.Errorf("the number to exceed is %d, want 2: %v", answer.Sequence, err)
			}
			if _, err := c.DeployWith(t.Context(), w.owner, "p", []byte("v1"), answer.Sequence+1, tc.settings); err != nil {
				t.Error(err)
			}
		})
	}
}

// A deletion drops the adopted key at once. Otherwise the next project's key would change at a restart, and its functions could
// not decrypt their data.
func TestDeletionForgetsAdoptedKey(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(*Config){"without registers": func(*Config) {}, "with registers": withRegisters} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newTestHost(t, change)
			w.deploy("p", "v1", 1)
			own := mustCall(t, w.client("p", "v1"), "key")
			if err := w.ownerClient().Adopt(t.Context(), w.owner, "p", bytes.Repeat([]byte{7}, project.ProjectKeySize)); err != nil {
				t.Fatal(err)
			}
			if adopted := mustCall(t, w.client("p", "v1"), "key"); adopted == own {
				t.Fatal("the key was not adopted")
			}
			w.deleteProject("p")
			w.deploy("p", "v1", 2)
			if now := mustCall(t, w.client("p", "v1"), "key"); now != own {
				t.Error("functions go on with the key of the deleted project")
			}
			w.restart()
			if later := mustCall(t, w.client("p", "v1"), "key"); later != own {
				t.Error("functions have another key after a restart")
			}
		})
	}
}

// A deletion removes data, schedules and the image. Package project tests work that comes late.
func TestDeletionLeavesNothing(t *testing.T) {
	t.Parallel()
	files, runner := persisttest.NewFiles(), &imagingRunner{fakeRunner: newRunner(), build: "a"}
	w := newLocalTestHost(t, withRegisters, func(c *Config) { c.Files, c.Runner = files, runner })
	w.host.pool.WorthKeeping = 0
	w.deployWithSettings("v1", 1, client.Settings{Schedules: []client.Schedule{{Every: time.Hour, Function: "add", Args: []byte(`["x"]`)}}})
	mustCall(t, w.client("p", "v1"), "put", "k", "v")
	if !slices.Contains(files.Names(), imageName(w.projectID("p"))) {
		t.Fatal("the deployment wrote no image, so its removal cannot be tested")
	}
	w.deleteProject("p")
	w.editStore("p", func(tx *persist.Tx) error {
		for key := range tx.Keys(nil) {
			if !strings.HasPrefix(string(key), "s/") || strings.HasPrefix(string(key), records.KeyCode) {
				t.Errorf("the key %q is still in the store after the deletion", key)
			}
		}
		return nil
	})
	if slices.Contains(files.Names(), imageName(w.projectID("p"))) {
		t.Error("the image file still exists after the deletion")
	}
}

// After a crash at any step of a deletion, the project is either intact or gone. The owner can then delete and deploy it again.
func TestDeletionSurvivesCrashes(t *testing.T) {
	t.Parallel()
	for name, registered := range map[string]bool{"without registers": false, "with registers": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			stops := 1 // the step that fails
			for done := false; !done; stops++ {
				files := persisttest.NewFiles()
				w := newLocalTestHost(t, func(c *Config) {
					c.Files = files
					if registered {
						withRegisters(c)
					}
				})
				w.deploy("p", "v1", 2)
				if err := w.ownerClient().Adopt(t.Context(), w.owner, "p", bytes.Repeat([]byte{7}, project.ProjectKeySize)); err != nil {
					t.Fatal(err)
				}
				mustCall(t, w.client("p", "v1"), "put", "k", "v")
				key := mustCall(t, w.client("p", "v1"), "key")
				files.FailAt(stops, true)
				_, err := w.ownerClient().Delete(t.Context(), w.owner, "p")
				done = err == nil
				w.cfg.Files = files.Crash(func(int) int { return 0 }) // what a power loss leaves now
				w.startHost()
				c := w.client("p", "v1")
				if r, err := c.Call(t.Context(), "get", args("k")); err == nil && (done || string(r.Value) != `"v"` || mustCall(t, c, "key") != key) {
					t.Errorf("crash at step %d (deletion confirmed: %t): got %s, want the project gone, or intact if unconfirmed", stops, done, r.Value)
				} else if err != nil && !errors.Is(err, client.ErrProjectNotFound) {
					t.Errorf("stopped at step %d: %v, want success or ErrProjectNotFound", stops, err)
				}
				if _, err := w.ownerClient().Delete(t.Context(), w.owner, "p"); err != nil && !errors.Is(err, client.ErrProjectNotFound) {
					t.Errorf("stopped at step %d, and deleted again: %v, want success or ErrProjectNotFound", stops, err)
				}
				if err := w.tryDeploy(w.owner, "p", "v1", 2); registered != errors.Is(err, client.ErrStaleSequence) {
					t.Errorf("stopped at step %d, and deployed again: %v, want ErrStaleSequence exactly if there are registers", stops, err)
				}
				w.deploy("p", "v1", 3)
				if got := mustCall(t, w.client("p", "v1"), "get", "k"); got != "null" || mustCall(t, w.client("p", "v1"), "key") == key {
					t.Errorf("stopped at step %d: the next project has %s, want null and another project key", stops, got)
				}
			}
			if stops < 5 {
				t.Errorf("the deletion has %d steps, want at least 5", stops)
			}
		})
	}
}

// A deletion order names one copy of the project. If the untrusted host withholds the order and delivers it later, it does not
// delete a newer project of the same name.
func TestKeptDeletionSparesALaterProject(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newSite(t, 1).testHost
		w.deploy("p", "v1", 1)

		// Delete may send several orders, of which the last one deletes. Count those of a first Delete, and withhold the last one
		// of the second.
		var orders, keep int
		var kept []byte
		c := w.client("p", "v1")
		c.HTTP = &http.Client{Transport: transportFunc(func(r *http.Request) (*http.Response, error) {
			if r.URL.Path == "/v1/orders" {
				if orders++; orders == keep {
					kept, _ = io.ReadAll(r.Body)
					return nil, errors.New("no answer")
				}
			}
			return handlerTransport{w.host.Handler()}.RoundTrip(r)
		})}
		if _, err := c.Delete(t.Context(), w.owner, "p"); err != nil {
			t.Fatal(err)
		}
		w.deploy("p", "v1", 2)
		keep = 2 * orders
		if _, err := c.Delete(t.Context(), w.owner, "p"); client.OutcomeOf(err) != client.OutcomeUnknown {
			t.Fatalf("withheld deletion: %v, want an unknown outcome", err)
		}
		if _, err := c.Delete(t.Context(), w.owner, "p"); err != nil { // the owner repeats it
			t.Fatal(err)
		}

		w.deploy("p", "v2", 3)
		mustCall(t, w.client("p", "v2"), "put", "balance", "100")
		time.Sleep(6 * time.Hour)
		w.host.Handler().ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, "/v1/orders", bytes.NewReader(kept)))
		if res, err := w.client("p", "v2").Call(t.Context(), "get", args("balance")); err != nil || string(res.Value) != `"100"` {
			t.Errorf("an order from before deployment 3 has deleted it, 6 hours later: %s, %v", res.Value, err)
		}
	})
}
