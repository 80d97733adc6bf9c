package functions

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/enclave/functions/internal/records"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/internal/backup"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
	"github.com/claviger/claviger/internal/workload/workloadkeys/workloadkeystest"
	"github.com/claviger/claviger/kds/api"
)

// keyAtVersion is the fake program's crypto.getProjectKeyAt.
func keyAtVersion(ctx context.Context, h engine.Host, version string) (any, error) {
	n, _ := strconv.ParseUint(version, 10, 64)
	return h.(engine.KeyVersions).ProjectKeyAt(ctx, n)
}

// rotatingSite is a site whose keys are those of a policy.
type rotatingSite struct {
	*testSite
	policy *workloadkeystest.Policy
}

// inFilesAndTable runs a test twice in fake time: with projects in files, and in a table.
func inFilesAndTable(t *testing.T, test func(*testing.T, *rotatingSite)) {
	for _, place := range []string{"files", "table"} {
		t.Run(place, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) { test(t, newRotatingSite(t, place == "table")) })
		})
	}
}

func newRotatingSite(t *testing.T, table bool) *rotatingSite {
	r := &rotatingSite{policy: workloadkeystest.NewPolicy("p")}
	r.testSite = newSite(t, 1, func(c *Config) {
		c.Keys = r.policy.Keys()
		if !table {
			c.Table, c.Address = nil, ""
		}
	})
	synctest.Wait()
	return r
}

// awaitKeyChange waits until the hosts have noticed changes of the key versions and have re-encrypted their projects. New clients then use
// the newest invocation key.
func (r *rotatingSite) awaitKeyChange() {
	time.Sleep(3 * time.Minute)
	for _, w := range r.hosts {
		w.target.RuntimeKey = w.host.PublicKey()
	}
}

// rotateAndRetire rotates the policy's keys, waits for re-encryption, retires the earlier versions, and restarts the first host.
func (r *rotatingSite) rotateAndRetire() {
	r.t.Helper()
	r.policy.Rotate()
	r.awaitKeyChange()
	if err := r.policy.Retire(); err != nil {
		r.t.Fatal(err)
	}
	r.restartHost()
}

// restartHost starts the first host again.
func (r *rotatingSite) restartHost() {
	r.t.Helper()
	if err := r.firstHost().Close(); err != nil {
		r.t.Fatal(err)
	}
	r.cfg.Keys = r.policy.Keys()
	r.startHost()
	r.awaitKeyChange()
}

// After two rotations and retirements, active and idle projects still have their data. Functions get the same keys as before, even in
// earlier code that is deployed again.
func TestProjectsOutliveRotationsAndRetirements(t *testing.T) {
	inFilesAndTable(t, func(t *testing.T, r *rotatingSite) {
		r.deploy("p", "v1", 1)
		earlierCodeKey := mustCall(t, r.client("p", "v1"), "codeKey")
		r.deploy("p", "v2", 2)
		r.deploy("idle", "v1", 1)
		mustCall(t, r.client("idle", "v1"), "put", "k", "sleeps")
		for i := range 6 { // more data than the host re-encrypts while it holds calls back
			mustCall(t, r.client("p", "v2"), "put", fmt.Sprint(i), strings.Repeat("x", 800_000))
		}
		keys := func() string {
			return mustCall(t, r.client("p", "v2"), "key") + mustCall(t, r.client("p", "v2"), "codeKey")
		}
		before := keys()
		r.restartHost()

		r.rotateAndRetire()
		second := mustCall(t, r.client("p", "v2"), "keyAt", "2")
		r.rotateAndRetire()
		if keys() != before || !strings.HasPrefix(before, mustCall(t, r.client("p", "v2"), "keyAt", "1")) {
			t.Error("the project key or the code key changed in the rotations")
		}
		if got := mustCall(t, r.client("p", "v2"), "keyAt", "2"); got != second || strings.Contains(before, got) {
			t.Error("version 2 of the project's key has changed, or is version 1")
		}
		if got := mustCall(t, r.client("idle", "v1"), "get", "k"); got != `"sleeps"` || len(mustCall(t, r.client("p", "v2"), "get", "5")) != 800_002 {
			t.Errorf("the data has changed: %s", got)
		}
		r.deploy("p", "v1", 3)
		if mustCall(t, r.client("p", "v1"), "codeKey") != earlierCodeKey {
			t.Error("code that is deployed again has another key")
		}
	})
}

// A stopped host cannot re-encrypt its stores, so it blocks the retirement of their key version until it has run again.
func TestHostThatIsDownKeepsItsVersion(t *testing.T) {
	inFilesAndTable(t, func(t *testing.T, r *rotatingSite) {
		r.deploy("p", "v1", 1)
		if err := r.firstHost().Close(); err != nil {
			t.Fatal(err)
		}
		r.policy.Rotate()
		if err := r.policy.Retire(); err == nil || !strings.Contains(err.Error(), "store functions/") {
			t.Fatalf("a retirement while the host is down: %v, want an error that names the host's store", err)
		}
		r.restartHost()
		if err := r.policy.Retire(); err != nil {
			t.Error(err)
		}
	})
}

// A project that cannot be re-encrypted blocks the retirement of its key version. Re-encryption resumes when the disk works again.
func TestFullDiskBlocksARetirement(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRotatingSite(t, false)
		r.deploy("p", "v1", 1)
		mustCall(t, r.client("p", "v1"), "put", "k", "v")
		files := r.cfg.Files.(*persisttest.Files)
		files.FailAt(1, true)
		r.policy.Rotate()
		r.awaitKeyChange()
		if r.policy.Retire() == nil {
			t.Fatal("the version was retired before the project was re-encrypted")
		}
		files.FailAt(0, false)
		r.awaitKeyChange()
		if err := r.policy.Retire(); err != nil {
			t.Fatal(err)
		}
		r.restartHost()
		if got := mustCall(t, r.client("p", "v1"), "get", "k"); got != `"v"` {
			t.Errorf(`value after the retirement = %s, want "v"`, got)
		}
	})
}

// Operators accept a restored copy from before a finished rotation. The host holds the old key version again, and re-encrypts the
// copy.
func TestRestoredProjectMovesAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRotatingSite(t, false)
		r.deploy("p", "v1", 1)
		mustCall(t, r.client("p", "v1"), "put", "k", "old")
		register := r.cfg.Registers(r.projectID("p"))
		_, state, _ := register.Read(t.Context())
		old := r.cfg.Files.(*persisttest.Files).Clone()
		r.policy.Rotate()
		r.awaitKeyChange()
		// Set the register to the old state, as operators do when they accept a restored copy.
		n, _, _ := register.Read(t.Context())
		if err := register.Swap(t.Context(), n+1, state); err != nil {
			t.Fatal(err)
		}
		r.cfg.Files = old
		r.restartHost()
		if err := r.policy.Retire(); err != nil || len(r.policy.Holds()) != 1 {
			t.Fatalf("Retire = %v with the holds %v, want success and one hold", err, r.policy.Holds())
		}
		r.restartHost()
		if got := mustCall(t, r.client("p", "v1"), "get", "k"); got != `"old"` {
			t.Errorf(`restored value after the retirement = %s, want "old"`, got)
		}
	})
}

// After a forced retirement, a function that asks for the lost project key gets an error, never a different key.
func TestForcedRetirementGivesNoOtherKey(t *testing.T) {
	inFilesAndTable(t, func(t *testing.T, r *rotatingSite) {
		r.deploy("p", "v1", 1)
		r.policy.Rotate()
		r.policy.RetireUnsafe() // the open project is still re-encrypted, with the store key in memory
		r.awaitKeyChange()
		r.restartHost()
		if res, err := r.client("p", "v1").Call(t.Context(), "key", args()); err == nil {
			t.Errorf("the key is retired, and the call gives %s, want an error", res.Value)
		}
		mustCall(t, r.client("p", "v1"), "keyAt", "2")
	})
}

// Each host has its own store for a project without data, so the cluster pins the project key's version for new hosts. The pin
// blocks a retirement until the project is deleted.
func TestProjectWithoutDataKeepsItsKeyOnNewHosts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRotatingSite(t, false)
		r.deployNext("p", "v1", client.Settings{Data: client.DataNone})
		key := mustCall(t, r.client("p", "v1"), "key")
		r.policy.Rotate()
		r.awaitKeyChange()
		r.cfg.Keys = r.policy.Keys()
		r.cfg.Files = persisttest.NewFiles()
		r.restartHost()
		r.deployNext("p", "v1", client.Settings{Data: client.DataNone})
		if mustCall(t, r.client("p", "v1"), "key") != key {
			t.Error("the new host gives another key")
		}
		if err := r.policy.Retire(); err == nil || !strings.Contains(err.Error(), records.ProjectKeyName(wire.ProjectID(r.projectID("p")))) {
			t.Errorf("Retire = %v, want an error that names the pinned key", err)
		}
		if _, err := r.ownerClient().Delete(t.Context(), r.owner, "p"); err != nil {
			t.Fatal(err)
		}
		if err := r.policy.Retire(); err != nil {
			t.Errorf("Retire after the project was deleted: %v", err)
		}
	})
}

// restartOnFiles replaces the host with one of the same runtime on other files, and returns the previous files.
func (r *rotatingSite) restartOnFiles(files persist.Files) (before persist.Files) {
	before, r.cfg.Files = r.cfg.Files, files
	r.restartHost()
	return before
}

// The second host's store is created under version 2, while its functions get the pinned version 1. The next rotation must
// preserve the pinned keys.
func TestProjectWithoutDataKeepsPinnedKeysInTheNextRotation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRotatingSite(t, false)
		keys := func() string {
			return mustCall(t, r.client("p", "v1"), "key") + mustCall(t, r.client("p", "v1"), "codeKey")
		}
		r.deployNext("p", "v1", client.Settings{Data: client.DataNone})
		before := keys()
		r.policy.Rotate()
		r.restartOnFiles(persisttest.NewFiles())
		r.deployNext("p", "v1", client.Settings{Data: client.DataNone})
		if keys() != before {
			t.Fatal("the new host gives other keys")
		}
		r.policy.Rotate()
		r.awaitKeyChange()
		r.restartHost()
		if got := keys(); got != before {
			t.Errorf("after the next rotation the keys are %s, and were %s", got, before)
		}
	})
}

// A rotation pins the keys of a project that has no pins yet: no function has asked for a key, or only under a release without
// pins. So a new host that gets the first call returns the same keys as the old one.
func TestProjectWithoutDataGetsItsPinsInARotation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const code = "getProjectKey getCodeKey" // a rotation pins only the keys whose functions the code mentions
		r := newRotatingSite(t, false)
		keys := func() string {
			return mustCall(t, r.client("p", code), "key") + mustCall(t, r.client("p", code), "codeKey")
		}
		r.deployNext("p", code, client.Settings{Data: client.DataNone})
		r.deployNext("keyless", "v1", client.Settings{Data: client.DataNone})
		r.policy.Rotate()
		r.awaitKeyChange()
		first := r.restartOnFiles(persisttest.NewFiles())
		r.deployNext("p", code, client.Settings{Data: client.DataNone})
		there := keys()
		r.restartOnFiles(first)
		if here := keys(); here != there {
			t.Errorf("one host gives %s, and the other one %s", here, there)
		}
		if _, err := r.ownerClient().Delete(t.Context(), r.owner, "p"); err != nil {
			t.Fatal(err)
		}
		if err := r.policy.Retire(); err != nil {
			t.Errorf("code without keys prevents a retirement: %v", err)
		}
	})
}

// unreadableFiles fails to open the stores of projects while broken is set.
type unreadableFiles struct {
	persist.Files
	broken atomic.Bool
}

func (f *unreadableFiles) Open(name string) (persist.File, error) {
	if f.broken.Load() && strings.HasSuffix(name, ".a") {
		return nil, errors.New("too many open files")
	}
	return f.Files.Open(name)
}

func TestUnreadableProjectBlocksARetirement(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRotatingSite(t, false)
		r.deploy("p", "v1", 1)
		mustCall(t, r.client("p", "v1"), "put", "k", "v")
		files := &unreadableFiles{Files: r.cfg.Files}
		r.restartOnFiles(files)
		files.broken.Store(true)
		r.policy.Rotate()
		r.awaitKeyChange()
		if r.policy.Retire() == nil {
			t.Fatal("the version was retired before the project was re-encrypted")
		}
		files.broken.Store(false)
		r.rotateAndRetire()
		if got := mustCall(t, r.client("p", "v1"), "get", "k"); got != `"v"` {
			t.Errorf(`value after the retirement = %s, want "v"`, got)
		}
	})
}

// A rotation re-encrypts a project whose files were copied in, even before its first call has added it to the catalog.
func TestCopiedProjectFollowsARotation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, dir := newRotatingSite(t, false), t.TempDir()
		r.deploy("p", "v1", 1)
		mustCall(t, r.client("p", "v1"), "put", "k", "v")
		first, file := r.restartOnFiles(persist.Dir(dir)).(*persisttest.Files), storeName(r.projectID("p"))+".a"
		if err := errors.Join(os.WriteFile(filepath.Join(dir, file), first.Bytes(file), 0o600), first.Remove(file)); err != nil {
			t.Fatal(err)
		}
		r.policy.Rotate()
		r.awaitKeyChange()
		second := r.restartOnFiles(first)
		if err := r.policy.Retire(); err != nil {
			t.Fatal(err)
		}
		r.restartOnFiles(second)
		if got := mustCall(t, r.client("p", "v1"), "get", "k"); got != `"v"` {
			t.Errorf(`value after the retirement = %s, want "v"`, got)
		}
	})
}

// A backup during a rotation still needs version 1. The store uses version 2 from its next commit on, but has no copy of the
// functions' keys yet.
func TestBackupDuringARotationNeedsTheOldVersion(t *testing.T) {
	inFilesAndTable(t, func(t *testing.T, r *rotatingSite) {
		oldestKey := func() uint64 {
			w := backup.NewWriter(io.Discard, backup.Manifest{Cluster: api.ID{1}, Constraint: "POLICY:" + api.ID{2}.String()})
			if err := errors.Join(r.firstHost().Backup(t.Context(), w), w.Close(r.owner, 2)); err != nil {
				t.Fatal(err)
			}
			return w.OldestKey()
		}
		r.deploy("p", "v1", 1)
		r.policy.Rotate()
		if _, err := r.firstHost().local.Keys.Refresh(t.Context()); err != nil {
			t.Fatal(err)
		}
		mustCall(t, r.client("p", "v1"), "put", "k", "v")
		if got := oldestKey(); got != 1 {
			t.Errorf("during the rotation, the backup's oldest key version is %d, want 1", got)
		}
		r.awaitKeyChange()
		if got := oldestKey(); got != 2 {
			t.Errorf("after the rotation, the backup's oldest key version is %d, want 2", got)
		}
	})
}

// A host runs on a disk snapshot from before a retirement. It must not report the next rotation as finished, because the real disk
// still needs version 2.
func TestOldSnapshotFinishesNoRotation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRotatingSite(t, false)
		r.deploy("p", "v1", 1)
		snapshot := r.cfg.Files.(*persisttest.Files).Clone()
		r.rotateAndRetire()
		r.cfg.Files = snapshot
		r.restartHost()
		r.policy.Rotate()
		r.awaitKeyChange()
		if r.policy.Retire() == nil {
			t.Error("version 2 was retired although no store was re-encrypted")
		}
	})
}

// All hosts agree on the project key even if the rotation did not pin it. A rotation pins a key only if the code has the text
// "getProjectKey", but Python and modules say project_key, and later code is not known yet.
func TestProjectWithoutDataAsksForItsKeyLater(t *testing.T) {
	// Each case gives the code that is deployed before and after the rotation.
	for name, c := range map[string]struct{ before, after string }{
		"control":            {"getProjectKey", "getProjectKey"},
		"Python or a module": {"project_key", "project_key"},
		"later code":         {"v1", "getProjectKey"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newRotatingSite(t, false)
				r.deployNext("p", c.before, client.Settings{Data: client.DataNone})
				r.policy.Rotate()
				r.awaitKeyChange()
				first := r.restartOnFiles(persisttest.NewFiles())
				r.deployNext("p", c.after, client.Settings{Data: client.DataNone})
				there := mustCall(t, r.client("p", c.after), "key")

				r.restartOnFiles(first)
				if c.after != c.before {
					r.deployNext("p", c.after, client.Settings{Data: client.DataNone})
				}
				if here := mustCall(t, r.client("p", c.after), "key"); here != there {
					t.Errorf("the first host gives %s, and a new host %s", here, there)
				}
			})
		})
	}
}

// A project that switches to "data: none" keeps its key on all hosts. Its functions used that key without a pin, and callers may
// still have data encrypted with it.
func TestProjectThatHadDataKeepsItsKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRotatingSite(t, false)
		key := mustCall(t, r.deployNext("p", "v1", client.Settings{}), "key")
		r.deployNext("p", "v1", client.Settings{Data: client.DataNone})
		r.policy.Rotate()
		r.awaitKeyChange()
		if r.policy.Retire() == nil {
			t.Fatal("the version that other hosts need was retired")
		}
		first := r.restartOnFiles(persisttest.NewFiles())
		if mustCall(t, r.deployNext("p", "v1", client.Settings{Data: client.DataNone}), "key") != key {
			t.Error("a new host has another key")
		}
		r.policy.RetireUnsafe()
		r.restartOnFiles(first)
		if mustCall(t, r.client("p", "v1"), "key") != key {
			t.Error("the project has another key")
		}
	})
}

// unpinnableKeys is a key source whose Pin always fails with ErrWaiting.
type unpinnableKeys struct{ *workloadkeystest.Keys }

func (unpinnableKeys) Pin(context.Context, string, uint64) (uint64, error) {
	return 0, workloadkeys.ErrWaiting
}

// If the cluster cannot pin the key version of a project without data, a call that asks for the key fails. Otherwise its hosts could return
// different keys.
func TestProjectWithoutDataGetsNoKeyWithoutAPin(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 1, func(c *Config) { c.Keys = unpinnableKeys{workloadkeystest.NewPolicy("p").Keys()} })
		expectRefusal(t, s.deployNext("p", "v1", client.Settings{Data: client.DataNone}), client.CodeInternal, "key")
	})
}
