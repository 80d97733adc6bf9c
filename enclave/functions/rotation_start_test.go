package functions

import (
	"context"
	"fmt"
	"log/slog"
	"runtime/debug"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
	"github.com/claviger/claviger/internal/workload/workloadkeys/workloadkeystest"
)

// countedKeys records the projects' stores whose keys a host requests.
type countedKeys struct {
	*workloadkeystest.Keys
	stores sync.Map
	// allowed is the number of stores whose keys are released. Further requests wait until their context ends.
	allowed atomic.Int64
}

func (k *countedKeys) At(ctx context.Context, name, purpose string, version uint64) (secret.Key, error) {
	if strings.HasPrefix(name, "functions/store/") && !strings.HasSuffix(name, hostsID.String()) {
		if _, seen := k.stores.Load(name); !seen && k.allowed.Add(-1) < 0 {
			<-ctx.Done()
			return secret.Key{}, ctx.Err()
		}
		k.stores.Store(name, true)
	}
	return k.Keys.At(ctx, name, purpose, version)
}

func (k *countedKeys) countStores() (n int) {
	for range k.stores.Range {
		n++
	}
	return n
}

const (
	idleProjects = 6
	allStores    = 1 << 20
)

// newCountedKeys makes the next host that starts use new keys, which it returns.
func (r *rotatingSite) newCountedKeys(allowedStores int64) *countedKeys {
	keys := &countedKeys{Keys: r.policy.Keys()}
	keys.allowed.Store(allowedStores)
	r.cfg.Keys = keys
	return keys
}

// restartAndCount restarts the first host, and returns the number of projects that it opens without any call.
func (r *rotatingSite) restartAndCount(allowedStores int64) int {
	r.t.Helper()
	if err := r.firstHost().Close(); err != nil {
		r.t.Fatal(err)
	}
	keys := r.newCountedKeys(allowedStores)
	r.startHost()
	r.awaitKeyChange()
	return keys.countStores()
}

// deployIdleProjects deploys the projects p0, p1 and so on, and stores a value in each.
func (r *rotatingSite) deployIdleProjects() {
	for i := range idleProjects {
		mustCall(r.t, r.deployNext(fmt.Sprint("p", i), "v1", client.Settings{}), "put", "k", "v")
	}
}

// checkHold checks the key version that the site holds.
func (r *rotatingSite) checkHold(when string, want uint64) {
	r.t.Helper()
	if got := must(r.firstHost().rotation.Load().Recorded(r.t.Context())); got != want {
		r.t.Fatalf("%s, the hold is on version %d, want %d", when, got, want)
	}
}

// retireAndRead retires the old key versions, and checks that all idle projects still have their value.
func (r *rotatingSite) retireAndRead() {
	r.t.Helper()
	if err := r.policy.Retire(); err != nil && !strings.HasPrefix(err.Error(), "asked") {
		r.t.Fatal(err)
	}
	r.policy.RetireUnsafe() // the fake policy never forgets a request for a disabled version
	r.restartHost()
	for i := range idleProjects {
		if got := mustCall(r.t, r.client(fmt.Sprint("p", i), "v1"), "get", "k"); got != `"v"` {
			r.t.Errorf(`value of project %d after the retirement = %s, want "v"`, i, got)
		}
	}
}

// copyStore copies the store of a project, and returns a function that puts the copy back.
// The project's catalog entry stays as it is.
func (r *rotatingSite) copyStore(project string) (putBack func()) {
	id := r.projectID(project)
	if table, inTable := r.cfg.Table.(*persisttest.Table); inTable {
		old := table.Clone()
		return func() { table.PutBack(storeName(id), old) }
	}
	files := r.cfg.Files.(*persisttest.Files)
	old := files.Clone()
	return func() { files.Set(storeName(id)+".a", old.Bytes(storeName(id)+".a")) }
}

// After a finished rotation, a start opens only the projects that have changed since they were checked, and it opens them once.
func TestStartAfterARotationOpensNoIdleProject(t *testing.T) {
	inFilesAndTable(t, func(t *testing.T, r *rotatingSite) {
		r.deployIdleProjects()
		r.policy.Rotate()
		r.awaitKeyChange()
		r.policy.Disable()
		var log logText
		r.cfg.Logger = slog.New(slog.NewTextHandler(&log, nil))
		if opened := r.restartAndCount(allStores); opened != 0 {
			t.Errorf("the first start has opened %d projects, want none", opened)
		}
		mustCall(t, r.client("p0", "v1"), "get", "k")
		mustCall(t, r.client("p1", "v1"), "put", "other", "v")
		r.deployNext("new", "v1", client.Settings{})
		for _, want := range []int{2, 0} {
			if opened := r.restartAndCount(allStores); opened != want {
				t.Errorf("a later start has opened %d projects, want %d", opened, want)
			}
		}
		r.checkHold("after the starts", 2)
		synctest.Wait()
		if strings.Contains(log.text.String(), "backup") {
			t.Errorf("a start advises a backup, although nothing was re-encrypted:\n%s", &log.text)
		}

		r.policy.Rotate()
		if opened := r.restartAndCount(allStores); opened != idleProjects+1 {
			t.Errorf("after the next rotation, a start has opened %d projects, want all", opened)
		}
		r.checkHold("after the next rotation", 3)
		r.retireAndRead()
	})
}

// A new host of a database knows what the others have re-encrypted.
func TestSecondHostOpensNoIdleProject(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRotatingSite(t, true)
		r.deployIdleProjects()
		r.policy.Rotate()
		r.awaitKeyChange()
		keys := r.newCountedKeys(allStores)
		r.addHost()
		r.awaitKeyChange()
		if opened := keys.countStores(); opened != 0 {
			t.Errorf("the second host has opened %d projects, want none", opened)
		}
		r.checkHold("with two hosts", 2)
	})
}

// A backup from before the rotation is restored and accepted, while the cluster holds the newest version for these stores.
func TestStartFindsARestoredBackup(t *testing.T) {
	inFilesAndTable(t, func(t *testing.T, r *rotatingSite) {
		r.deployIdleProjects()
		if err := r.firstHost().Close(); err != nil {
			t.Fatal(err)
		}
		states := map[persist.Register][32]byte{}
		files := r.cfg.Files.(*persisttest.Files).Clone()
		table, inTable := r.cfg.Table.(*persisttest.Table)
		if inTable {
			table = table.Clone()
			states[r.cfg.Registers(hostsID)] = [32]byte{}
		} else {
			for i := range idleProjects {
				states[r.cfg.Registers(r.projectID(fmt.Sprint("p", i)))] = [32]byte{}
			}
		}
		for register := range states {
			_, states[register], _ = register.Read(t.Context())
		}
		r.policy.Rotate()
		r.restartHost()
		r.checkHold("after the rotation", 2)

		if err := r.firstHost().Close(); err != nil {
			t.Fatal(err)
		}
		r.cfg.Files = files
		if inTable {
			r.cfg.Table = table
		}
		for register, state := range states {
			n, _, _ := register.Read(t.Context())
			if err := register.Swap(t.Context(), n+1, state); err != nil {
				t.Fatal(err)
			}
		}
		r.restartAndCount(2)
		r.checkHold("while the backup is being re-encrypted", 1)
		r.restartHost()
		r.retireAndRead()
	})
}

// One store is replaced by a copy from before the rotation, and its entry stays. Nobody calls the project. The old version must be
// held, so that the signers can still accept that copy.
func TestStartFindsOneRestoredStore(t *testing.T) {
	inFilesAndTable(t, func(t *testing.T, r *rotatingSite) {
		r.deployIdleProjects()
		putBack := r.copyStore("p3")
		r.policy.Rotate()
		r.awaitKeyChange()
		if err := r.firstHost().Close(); err != nil {
			t.Fatal(err)
		}
		putBack()
		r.restartHost()
		r.checkHold("with a restored store", 1)
	})
}

// A running host does not renew the hold on the newest version after another host has found a restored store.
func TestSecondHostKeepsTheHoldOfARestoredStore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRotatingSite(t, true)
		r.deployIdleProjects()
		putBack := r.copyStore("p3")
		r.policy.Rotate()
		r.restartHost()
		putBack()
		r.cfg.Keys = r.policy.Keys()
		second := r.addHost()
		time.Sleep(time.Second)
		r.checkHold("after the start of the second host", 1)
		if err := second.host.Close(); err != nil {
			t.Fatal(err)
		}
		r.awaitKeyChange()
		r.checkHold("after the first host's renewals", 1)
	})
}

// An outdated copy of a host's files starts while the hold is on the old version, as after a restore on another machine. Its
// entries must not raise the hold.
func TestOutdatedFilesRaiseNoHold(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRotatingSite(t, false)
		r.deployIdleProjects()
		register := r.cfg.Registers(r.projectID("p3"))
		_, restoredState, _ := register.Read(t.Context())
		r.policy.Rotate()
		r.awaitKeyChange()
		if err := r.firstHost().Close(); err != nil {
			t.Fatal(err)
		}
		n, _, _ := register.Read(t.Context())
		if err := register.Swap(t.Context(), n+1, restoredState); err != nil {
			t.Fatal(err)
		}
		r.setHold(1)
		r.restartHost()
		r.checkHold("with outdated files", 1)
	})
}

// setHold changes the site's hold, as another process or a recovery of the cluster does.
func (r *rotatingSite) setHold(version uint64) {
	r.t.Helper()
	holder := workloadkeys.Holder{Kind: workloadkeys.Store, Name: must(r.firstHost().rotation.Load().Holder())}
	if err := r.policy.Keys().Hold(r.t.Context(), holder, version); err != nil {
		r.t.Fatal(err)
	}
}

// A restored cluster has an older hold, or none. Both a running host and a starting one record the newest version again.
func TestHoldReturnsAfterARestoreOfTheCluster(t *testing.T) {
	inFilesAndTable(t, func(t *testing.T, r *rotatingSite) {
		r.deployIdleProjects()
		r.policy.Rotate()
		r.awaitKeyChange()
		for _, restored := range []uint64{1, 0} {
			r.setHold(restored)
			r.awaitKeyChange()
			r.checkHold("after a renewal", 2)
			r.setHold(restored)
			r.restartHost()
			r.checkHold("after a start", 2)
		}
		r.retireAndRead()
	})
}

// The cluster has lost the second rotation, and so has a hold on its newest version. The stores do not open with that version, and
// nothing is retired until the rotation is repeated.
func TestStartAfterALostRotationReleasesNoVersion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRotatingSite(t, false)
		r.deployIdleProjects()
		for range 2 {
			r.policy.Rotate()
			r.awaitKeyChange()
		}
		r.policy = workloadkeystest.NewPolicy("p")
		r.policy.Rotate()
		r.setHold(2)
		r.restartHost()
		r.checkHold("after the loss", 1)
		r.policy.Rotate()
		r.awaitKeyChange()
		r.checkHold("after the rotation is repeated", 3)
		r.retireAndRead()
	})
}

// The next start finishes an interrupted pass. It opens only the projects that are left.
func TestStartFinishesAnInterruptedPass(t *testing.T) {
	inFilesAndTable(t, func(t *testing.T, r *rotatingSite) {
		r.deployIdleProjects()
		if err := r.firstHost().Close(); err != nil {
			t.Fatal(err)
		}
		r.policy.Rotate()
		const done = 2
		r.restartAndCount(done)
		r.checkHold("during the pass", 1)
		const want = idleProjects - done
		if opened := r.restartAndCount(allStores); opened != want {
			t.Errorf("the next start has opened %d projects, want %d", opened, want)
		}
		r.retireAndRead()
	})
}

// A host that stops while it checks its projects leaves the hold alone, so the next start needs no pass.
func TestInterruptedCheckKeepsTheHold(t *testing.T) {
	inFilesAndTable(t, func(t *testing.T, r *rotatingSite) {
		r.deployIdleProjects()
		r.policy.Rotate()
		r.awaitKeyChange()
		mustCall(t, r.client("p1", "v1"), "put", "other", "v")
		if err := r.firstHost().Close(); err != nil {
			t.Fatal(err)
		}
		r.newCountedKeys(0)
		r.startHost()
		synctest.Wait()
		if opened := r.restartAndCount(allStores); opened != 1 {
			t.Errorf("the next start has opened %d projects, want only the changed one", opened)
		}
	})
}

// Each commit changes what Catalog.ClaimedState returns, whichever of the two heads of a file it overwrites.
func TestHeadChangesWithEachCommit(t *testing.T) {
	inFilesAndTable(t, func(t *testing.T, r *rotatingSite) {
		c := r.deployNext("p", "v1", client.Settings{})
		seen := map[[32]byte]bool{}
		for i := range 4 {
			mustCall(t, c, "add", "count")
			head := must(r.firstHost().pool.Site().ClaimedState(t.Context(), r.projectID("p")))
			if seen[head] {
				t.Errorf("commit %d has not changed the head", i)
			}
			seen[head] = true
		}
	})
}

// A backup from before the rotation was restored and accepted on another machine, whose host has lowered the hold. The host with
// the superseded files must not raise it, whether it was running or has started just before the hold was lowered.
func TestOutdatedFilesRaiseNoHoldAtARenewal(t *testing.T) {
	for _, how := range []string{"running", "restarted"} {
		t.Run(how, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newRotatingSite(t, false)
				for _, p := range []string{"p1", "p3"} {
					mustCall(t, r.deployNext(p, "v1", client.Settings{}), "put", "k", "v")
				}
				register := r.cfg.Registers(r.projectID("p3"))
				_, restoredState, _ := register.Read(t.Context())
				r.policy.Rotate()
				r.awaitKeyChange()
				n, _, _ := register.Read(t.Context())
				if err := register.Swap(t.Context(), n+1, restoredState); err != nil {
					t.Fatal(err)
				}
				if how == "restarted" {
					r.restartHost()
				}
				for holder := range r.policy.Holds() {
					if err := r.policy.Keys().Hold(t.Context(), holder, 1); err != nil {
						t.Fatal(err)
					}
				}
				r.awaitKeyChange()
				if r.policy.Retire() == nil {
					t.Error("version 1 was retired, although the accepted copy of p3 needs it")
				}
			})
		})
	}
}

// staleHeadTable answers any read of a head by recordRekeyed from an earlier copy of the database.
type staleHeadTable struct {
	*persisttest.Table
	old atomic.Pointer[persisttest.Table]
}

func (s *staleHeadTable) Head(ctx context.Context, store string, version uint64) (persist.Head, error) {
	if old := s.old.Load(); old != nil && strings.Contains(string(debug.Stack()), "recordRekeyed") {
		return old.Head(ctx, store, version)
	}
	return s.Table.Head(ctx, store, version)
}

// The mark must describe the state that was re-encrypted, and not whatever the database answers afterwards.
func TestMarkNamesOnlyTheReencryptedState(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRotatingSite(t, true)
		mustCall(t, r.deployNext("p3", "v1", client.Settings{}), "put", "k", "v")
		table := &staleHeadTable{Table: r.cfg.Table.(*persisttest.Table)}
		r.cfg.Table = table
		r.restartHost()
		old := table.Clone()
		table.old.Store(old)
		r.policy.Rotate()
		r.awaitKeyChange()
		if err := r.firstHost().Close(); err != nil {
			t.Fatal(err)
		}
		table.old.Store(nil)
		table.PutBack(storeName(r.projectID("p3")), old)
		r.restartHost()
		if r.policy.Retire() == nil {
			t.Error("version 1 was retired, although the store of p3 in the database needs it")
		}
	})
}
