package apptest

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/claviger/claviger/enclave/app"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/backup"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

var recordsFile = backup.KeyMapName("vault") + ".a"

// setRoot signs a rotation that makes key version counter derive from the root of the given generation.
func setRoot(t *testing.T, p *Policy, counter, generation uint64) {
	t.Helper()
	mustSucceed(t, p.submitNextStatement(func(st *govern.Statement, now *api.Policy) {
		st.Kind, st.Name, st.Counter, st.Generation = govern.RotateKeys, now.Name, counter, generation
	}))
}

// reportsOf returns the reports about unavailable keys that the policy's approvers see.
func reportsOf(t *testing.T, p *Policy) (list []api.Wanted) {
	for _, h := range holdersOfKind(t, p, api.HolderAsked) {
		list = append(list, *h.Wanted)
	}
	return list
}

func (v *vault) wantRefusal(name string, want error, when string) {
	v.t.Helper()
	if _, err := v.App.Key(v.t.Context(), name, "aes-256"); !errors.Is(err, want) {
		v.t.Fatalf("%s, the key %s: %v; want %v", when, name, err, want)
	}
}

// moveByApprovers signs a statement that moves the hold of a key name to version counter. If repeats is not 0, the statement repeats a move
// from that epoch, which a recovery has lost.
func (v *vault) moveByApprovers(name string, counter, repeats uint64) {
	v.t.Helper()
	mustSucceed(v.t, v.policy.submitNextStatement(func(st *govern.Statement, now *api.Policy) {
		st.Kind, st.Name, st.Holders, st.Counter, st.Repeats = govern.MoveHolders, now.Name, "program:vault/key/"+name, counter, repeats
	}))
}

// replaceRecords acts as the host: it replaces the file of the key records, or deletes it if content is nil, and restarts the app.
func (v *vault) replaceRecords(content []byte) {
	v.Stop()
	disk := v.machine.Disk()
	disk[recordsFile] = content
	if content == nil {
		delete(disk, recordsFile)
	}
	v.machine.SetDisk(disk)
	v.restartUntilLogged("msg=ready")
}

// loseEntriesOf runs some steps in epoch 2, and then recovers the cluster from a copy of epoch 1.
// The cluster thus forgets those steps, while the app's disk keeps their effects. The app is running again afterwards.
func (v *vault) loseEntriesOf(steps func()) {
	t, site, copied := v.t, v.site, v.t.TempDir()
	v.Stop()
	site.LoseCluster()
	mustSucceed(t, os.CopyFS(copied, os.DirFS(filepath.Join(site.nodeDisks, "kds-"+site.nodeSlots[0]))))
	site.RecoverCluster()
	v.restartUntilLogged("msg=ready")
	steps()
	v.Stop()
	site.LoseCluster()
	mustSucceed(t, os.Rename(copied, filepath.Join(site.nodeDisks, "kds-copy")))
	site.recoverWithLoss()
	v.restartUntilLogged("msg=ready")
}

// A recovery loses a rotation and the hold of the name "young". The app has no map, and so no key records to restore the hold from. It must
// get no key before the confirmation, and none for "young" until the approvers have chosen its version.
func TestAppWithoutAMapAfterALostRotation(t *testing.T) {
	t.Parallel()
	v := newVault(t, nil)
	keyOf(t, v.App, "db", "aes-256")
	var young secret.Key
	v.loseEntriesOf(func() {
		v.policy.Rotate()
		mustSucceed(t, v.App.MoveKey(t.Context(), "db", 2))
		young = keyOf(t, v.App, "young", "aes-256")
	})
	v.wantRefusal("db", workloadkeys.ErrUnconfirmed, "before the confirmation")
	v.policy.Rotate()
	confirmPolicy(t, v.policy)
	v.wantRefusal("young", workloadkeys.ErrAmbiguous, "with a lost hold and a rotation")
	want := workloadkeys.Candidates{Oldest: api.Version{Generation: 1, Counter: 1}, Newest: api.Version{Generation: 1, Counter: 2}}
	reportsRange := func(w api.Wanted) bool {
		got, ambiguous := workloadkeys.ReportedCandidates(&w)
		return ambiguous && got == want
	}
	if reports := reportsOf(t, v.policy); !slices.ContainsFunc(reports, reportsRange) {
		t.Errorf("the approvers do not see the candidates: %+v", reports)
	}
	v.moveByApprovers("young", 2, 0)
	if !keyOf(t, v.App, "young", "aes-256").Equal(young) {
		t.Error("another key after the approvers' answer")
	}
}

// A recovery loses a rotation, a move and the holds of two new names. Once the rotation is repeated, the app's key records restore all holds,
// and each name has its former key. A name without a record must wait for the confirmation.
func TestRecordsRestoreLostHolds(t *testing.T) {
	testtier.Long(t)
	inFilesAndTable(t, func(t *testing.T, v *vault) {
		keys := map[string]secret.Key{"steady": keyOf(t, v.App, "steady", "aes-256"), "db": keyOf(t, v.App, "db", "aes-256")}
		v.writeToMaps("")
		v.loseEntriesOf(func() {
			keys["early"] = keyOf(t, v.App, "early", "aes-256")
			v.rotateAndRestart()
			mustSucceed(t, v.App.MoveKey(t.Context(), "db", 2))
			keys["db"], keys["late"] = keyOf(t, v.App, "db", "aes-256"), keyOf(t, v.App, "late", "aes-256")
		})
		v.wantRefusal("db", persist.ErrLostRotation, "before the rotation is repeated")
		v.policy.Rotate()
		v.restartUntilLogged("msg=ready")
		if held := holdersOfKind(t, v.policy, api.HolderProgram); len(held) != len(keys) {
			t.Errorf("the start has restored these holds: %+v", held)
		}
		for name, key := range keys {
			if !keyOf(t, v.App, name, "aes-256").Equal(key) {
				t.Errorf("%s has another key", name)
			}
		}
		v.wantRefusal("new", workloadkeys.ErrUnconfirmed, "without a record")
		v.moveByApprovers("db", 1, 2)
		confirmPolicy(t, v.policy)
		v.wantRefusal("db", workloadkeys.ErrConflict, "after the repetition of an outdated move")
	})
}

// A key under another root is refused. The app has no map, and so no key record: the cluster's hold alone detects the change.
func TestHoldRefusesAnotherRoot(t *testing.T) {
	t.Parallel()
	v := newVault(t, nil)
	first, blob := keyOf(t, v.App, "db", "aes-256"), sealText(t, v.App, "text")
	v.Stop()
	v.site.LoseCluster()
	v.site.RecoverCluster()
	setRoot(t, v.policy, 1, 2)
	v.restartUntilLogged("msg=ready")
	v.wantRefusal("db", workloadkeys.ErrNoVersion, "with another root")
	if _, err := v.App.Unseal(t.Context(), blob, nil); err == nil || len(reportsOf(t, v.policy)) != 2 {
		t.Errorf("the blob: %v; the reports: %+v", err, reportsOf(t, v.policy))
	}
	setRoot(t, v.policy, 1, 1)
	if !keyOf(t, v.App, "db", "aes-256").Equal(first) {
		t.Error("another key with the first root")
	}
}

// The host tampers with the key records after a key has moved to version 2. With replayed or deleted records, the app still gets version 2.
// With another store's file or a truncated one, it gets an error.
func TestHostCannotChooseAKeyWithRecords(t *testing.T) {
	t.Parallel()
	v := newVault(t, nil)
	keyOf(t, v.App, "db", "aes-256")
	v.writeToMaps("")
	early := v.machine.Disk()
	v.rotateAndRestart()
	mustSucceed(t, v.App.MoveKey(t.Context(), "db", 2))
	second := keyOf(t, v.App, "db", "aes-256")
	for how, content := range map[string][]byte{"replayed": early[recordsFile], "deleted": nil} {
		v.replaceRecords(content)
		if !keyOf(t, v.App, "db", "aes-256").Equal(second) {
			t.Errorf("another key with %s records", how)
		}
	}
	for how, content := range map[string][]byte{"swapped": early["vault.a"], "truncated": early[recordsFile][:100]} {
		v.replaceRecords(content)
		if _, err := v.App.Key(t.Context(), "db", "aes-256"); err == nil || !strings.Contains(err.Error(), "restore this store") {
			t.Errorf("%s records: %v", how, err)
		}
	}
}

// The key records are treated like the app's maps: they are in its backups, migrate to its database, and are re-encrypted after a rotation.
func TestRecordsFollowTheData(t *testing.T) {
	t.Parallel()
	v, ctx := newVault(t, nil), t.Context()
	m, err := v.App.Map(ctx, "")
	mustSucceed(t, err)
	mustSucceed(t, m.Update(ctx, func(*persist.Tx) error { // the records must not wait for this transaction
		var all sync.WaitGroup
		errs := make([]error, 4)
		for i := range errs {
			all.Go(func() { _, errs[i] = v.App.Key(ctx, "db", fmt.Sprint("raw/", 16+i)) })
		}
		all.Wait()
		return errors.Join(errs...)
	}))
	if b := v.backUp(); len(b.Left) > 0 || !slices.ContainsFunc(b.Stores, func(s backup.Store) bool { return s.Name+".a" == recordsFile }) {
		t.Errorf("the backup has %+v, and lacks %+v", b.Stores, b.Left)
	}
	v.cfg.Table = new(persisttest.Table)
	v.rotateAndRestart()
	if _, inFiles := v.machine.Disk()[recordsFile]; inFiles {
		t.Error("the records have not moved into the database")
	}
	if b := v.backUp(); len(b.Left) > 0 || b.Database.Stores != 2 || b.OldestKey() != 2 {
		t.Errorf("the backup of the database has %+v under %+v, and lacks %+v", b.Database, b.Keys, b.Left)
	}
	mustSucceed(t, v.App.MoveKey(ctx, "db", 2), v.policy.Retire())
	v.restartUntilLogged("msg=ready")
	v.wantVersion("db", 2, "after the retirement")
}

// Restoring one map must not silently reset a key that others use. The map "accounts" has data under the key, re-encrypted to
// version 2. The map "sessions" has none. Its file is damaged, and the approvers accept last week's copy of it.
// App.Key must then report a conflict, whatever the host does with the key records, until the approvers choose a version.
func TestRestoreOfOneMapKeepsTheKeyOfTheOthers(t *testing.T) {
	t.Parallel()
	v := newVault(t, nil)
	keyOf(t, v.App, "db", "aes-256")
	v.writeToMaps("accounts", "sessions")
	lastWeek := v.takeSnapshot("sessions")
	records := lastWeek.disk[recordsFile]
	v.rotateAndRestart()
	v.writeToMaps("accounts", "sessions")
	mustSucceed(t, v.App.MoveKey(t.Context(), "db", 2))
	second := keyOf(t, v.App, "db", "aes-256")
	v.writeToMaps("accounts", "sessions")

	v.restartUntilLogged("all stores have moved")
	mixed := lastWeek
	mixed.disk = v.machine.Disk()
	mixed.disk["vault-sessions.a"] = lastWeek.disk["vault-sessions.a"]
	v.restoreAndAccept(mixed)

	v.writeToMaps("accounts") // it is the newest copy, and opens
	v.wantRefusal("db", workloadkeys.ErrConflict, "with one restored map")
	v.replaceRecords(nil)
	v.wantRefusal("db", workloadkeys.ErrConflict, "after the host has deleted the records")
	v.replaceRecords(records)
	v.wantRefusal("db", workloadkeys.ErrConflict, "after the host has replayed the records")
	_, err := v.App.KeyAt(t.Context(), "db", "aes-256", 1)
	w := reportsOf(t, v.policy)
	if err != nil {
		t.Fatalf("KeyAt version 1: %v", err)
	}
	if len(w) != 1 || w[0].Reason != api.WantedConflict || w[0].Counter != 1 {
		t.Fatalf("reports = %+v, want one conflict about version 1", w)
	}
	if v.policy.Retire() == nil {
		t.Fatal("version 1 was retired despite the conflict")
	}
	v.moveByApprovers("db", 2, 0)
	if !keyOf(t, v.App, "db", "aes-256").Equal(second) || len(reportsOf(t, v.policy)) != 0 {
		t.Error("the approvers' answer has not ended the conflict")
	}
}

// A request that demands a root gets the key of that root, or a refusal.
func TestRootIDIsThatOfTheKey(t *testing.T) {
	t.Parallel()
	site, cfg, ctx := New(t), app.Config{Name: "vault"}, t.Context()
	p := site.Policy(cfg)
	cfg.Policy = p.Constraint()
	p.Rotate()
	a := site.Machine("m").Start(cfg).App
	request := api.KeyRequest{Constraint: cfg.Policy, Name: "db", Purpose: "aes-256", Newest: true}
	before, reply, err := a.Cluster.Key(ctx, request)
	mustSucceed(t, err)
	request.Version, request.Root = reply.Version, reply.Root

	// This is the state after a recovery from outdated archives, when the lost rotation has been signed again.
	site.LoseCluster()
	site.RecoverCluster()
	setRoot(t, p, 2, 2)
	c := site.Machine("other").Start(cfg).App.Cluster
	if _, _, err := c.Key(ctx, request); err == nil || !strings.Contains(err.Error(), request.Root.String()[:16]) {
		t.Fatalf("a request for the former root: %v", err)
	}
	if w := reportsOf(t, p); len(w) != 1 || w[0] != (api.Wanted{Reason: api.WantedRoot, Generation: 1, Counter: 2, Root: request.Root}) {
		t.Errorf("the approvers see %+v", w)
	}
	second := request
	second.Root = api.ID{}
	other, reply, err := c.Key(ctx, second)
	if second.Root = reply.Root; err != nil || other.Equal(before) || reply.Root == request.Root {
		t.Fatalf("another key has the same root id: %v", err)
	}

	setRoot(t, p, 2, 1)
	for request, want := range map[api.KeyRequest]secret.Key{request: before, second: other} {
		if got, _, err := c.Key(ctx, request); err != nil || !got.Equal(want) {
			t.Errorf("with the lower root, the exact request for root %.16s gives another key: %v", request.Root, err)
		}
	}
	if w := reportsOf(t, p); len(w) != 0 {
		t.Errorf("reports remain: %+v", w)
	}
}

// For a key that was rotated after a recovery, release 0.9.0 returns the id of root 1, although root 2 derives the key. Programs store that
// id, as api.Version advises, so a request with it must still return the same key.
func TestStoredVersionOfAnEarlierReleaseGivesItsKey(t *testing.T) {
	t.Parallel()
	site, cfg, ctx := New(t), app.Config{Name: "vault"}, t.Context()
	p := site.Policy(cfg)
	cfg.Policy = p.Constraint()
	first := site.Machine("m").Start(cfg)
	request := api.KeyRequest{Constraint: cfg.Policy, Name: "db", Purpose: "aes-256", Version: api.Version{Generation: api.FirstGeneration}, Newest: true}
	_, ofFirstRoot, err := first.App.Cluster.Key(ctx, request)
	mustSucceed(t, err)
	first.Stop()
	site.LoseCluster()
	site.RecoverCluster()
	p.Rotate()

	a := site.Machine("other").Start(cfg).App
	written, _, err := a.Cluster.Key(ctx, request)
	mustSucceed(t, err)
	request.Version = api.Version{Generation: api.FirstGeneration, Counter: 2, GenerationID: ofFirstRoot.Version.GenerationID}
	if again, _, err := a.Cluster.Key(ctx, request); err != nil || !again.Equal(written) {
		t.Errorf("the version that 0.9.0 names for this key no longer gives it: %v", err)
	}
}

// An app has a key for each tenant, which is more names than the cluster lists for a build without a policy. The next build must still get
// every key after the handover.
func TestHandoverOfMoreNamesThanTheListHolds(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	const tenants = 190 // long names fill the list sooner, so the test is shorter
	nameOf := func(i int) string { return fmt.Sprintf("tenant/%0200d", i) }
	site, first := New(t), app.Config{Name: "vault"}
	next := first
	next.Version = "2"
	m := site.Machine("m")

	running := m.Start(first)
	keys := make([]secret.Key, tenants)
	for i := range keys {
		keys[i] = keyOf(t, running.App, nameOf(i), "aes-256")
	}
	running.Stop()

	p := site.Policy(first, next)
	p.Inherit(first)
	m.Start(first).Stop() // the approver signs all offers

	next.Policy = p.Constraint()
	a, other := m.Start(next).App, 0
	for i := range keys {
		if key, err := a.Key(t.Context(), nameOf(i), "aes-256"); err != nil || !key.Equal(keys[i]) {
			other++
		}
	}
	if other > 0 {
		t.Errorf("%d of %d names have lost their key", other, tenants)
	}
}

// Ciphertext still protects its key version after a recovery has lost the hold. The test reads as the agent's transit service
// does, with a key "cards" that was first used in the lost entries.
func TestCiphertextFromBeforeALostHoldIsProtected(t *testing.T) {
	t.Parallel()
	v, ctx := newVault(t, nil), t.Context()
	var blob []byte
	v.loseEntriesOf(func() { blob = sealText(t, v.App, "text") })
	confirmPolicy(t, v.policy)
	mustSucceed(t, v.policy.submitNextStatement(func(st *govern.Statement, now *api.Policy) {
		st.Kind, st.Name, st.Holders, st.Counter = govern.MoveHolders, now.Name, "build:lost", 1
	}))
	v.policy.Rotate()
	v.restartUntilLogged("msg=ready")
	keys := workloadkeys.New(v.App.Cluster, v.cfg.Policy)
	mayRead := func(counter uint64) bool {
		allowed, err := keys.ForReading(ctx, "cards", counter)
		mustSucceed(t, err)
		return allowed
	}
	if held, err := keys.ForWriting(ctx, "cards"); err != nil || held != 2 || mayRead(1) || v.policy.Retire() == nil {
		t.Fatalf("with a hold on %d, version 1 is not refused and protected: %v", held, err)
	}
	mustSucceed(t, keys.Moved(ctx, "cards", 1))
	if !mayRead(1) {
		t.Error("version 1 is refused after a move to it")
	}
	mustSucceed(t, keys.Moved(ctx, "cards", 2))
	wantBlob(t, v.App, blob, "text")
	if !strings.Contains(fmt.Sprint(v.policy.Retire()), "named:vault/seal") {
		t.Error("a blob that was read does not protect its version")
	}
	if mayRead(3) || !slices.Contains(reportsOf(t, v.policy), api.Wanted{Reason: api.WantedMissing, Generation: 1, Counter: 3}) {
		t.Errorf("a missing version is not reported: %+v", reportsOf(t, v.policy))
	}
}

// A recovery can leave a hold above the version of a ciphertext. The refusal is then reported, until somebody moves the name again.
func TestCiphertextBelowAnOutdatedMoveIsReported(t *testing.T) {
	t.Parallel()
	v, ctx := newVault(t, nil), t.Context()
	keys := func() *workloadkeys.Keys { return workloadkeys.New(v.App.Cluster, v.cfg.Policy) }
	wantReports := func(name string, want int, when string) {
		t.Helper()
		if allowed, err := keys().ForReading(ctx, "vault/key/"+name, 1); allowed || err != nil {
			t.Fatalf("%s: version 1 is allowed: %t, error %v; want a refusal", when, allowed, err)
		}
		conflict := api.Wanted{Reason: api.WantedConflict, Generation: 1, Counter: 1}
		if got := reportsOf(t, v.policy); !slices.Equal(got, slices.Repeat([]api.Wanted{conflict}, want)) {
			t.Fatalf("%s: reports %+v, want %d conflicts about version 1", when, got, want)
		}
	}
	mustGet(keys().ForWriting(ctx, "vault/key/repeated"))(t)
	v.policy.Rotate()
	mustSucceed(t, keys().Moved(ctx, "vault/key/lowered", 2))
	wantReports("lowered", 0, "before any recovery")

	v.loseEntriesOf(func() {
		mustSucceed(t, keys().Moved(ctx, "vault/key/lowered", 1)) // for a restored backup
		v.moveByApprovers("repeated", 2, 0)
	})
	confirmPolicy(t, v.policy)
	wantReports("lowered", 1, "after the loss of a move back")
	v.moveByApprovers("lowered", 2, 0)
	wantReports("lowered", 0, "after a new move")

	const lostEpoch = 2
	v.moveByApprovers("repeated", 2, lostEpoch) // until now, the name could write with version 1
	wantReports("repeated", 1, "after a repeated move")
}

// The approvers repeat an outdated move, which contradicts the key's version. Two instances notice that and both acknowledge it. The conflict
// must remain until the app calls MoveKey.
func TestSecondAcknowledgementKeepsTheKeyConflict(t *testing.T) {
	t.Parallel()
	v, ctx := newVault(t, nil), t.Context()
	v.Stop()
	v.site.LoseCluster()
	v.site.RecoverCluster()
	v.policy.Rotate()
	v.restartUntilLogged("msg=ready")
	keyOf(t, v.App, "db", "aes-256")
	v.moveByApprovers("db", 1, 1)
	other := mustGet(workloadkeys.New(v.App.Cluster, v.cfg.Policy).Name(ctx, "vault/key/db"))(t)
	v.wantRefusal("db", workloadkeys.ErrConflict, "after the first acknowledgement")
	mustSucceed(t, other.FollowApprovers(ctx, func(uint64) error { return nil }))
	v.wantRefusal("db", workloadkeys.ErrConflict, "after the second acknowledgement")

	hold := &api.Hold{Generation: 1, Counter: 1, Kept: true}
	mustGet(v.App.Cluster.Hold(ctx, api.HoldRequest{Constraint: v.cfg.Policy, Holder: api.Holder{Kind: api.HolderProgram, Name: "vault/key/db"}, Set: hold, If: hold}))(t)
	v.wantRefusal("db", workloadkeys.ErrConflict, "after an acknowledgement by release 0.9.0")
	mustSucceed(t, v.App.MoveKey(ctx, "db", 1))
	v.wantVersion("db", 1, "after a move")
}

// Release 0.9.0 ignores the key records, so after a downgrade they can remain under a version that is then retired. Such records must not
// block keys, rotations or backups. After a recovery they do block the key, because a lost rotation could be the cause.
func TestRecordsUnderARetiredVersionBlockNothing(t *testing.T) {
	t.Parallel()
	v := newVault(t, nil)
	keyOf(t, v.App, "db", "aes-256")
	v.writeToMaps("")
	early := v.machine.Disk()[recordsFile]
	v.rotateAndRestart()
	mustSucceed(t, v.App.MoveKey(t.Context(), "db", 2), v.policy.Retire())
	second := keyOf(t, v.App, "db", "aes-256")
	v.replaceRecords(early)
	if !keyOf(t, v.App, "db", "aes-256").Equal(second) {
		t.Error("another key without the records")
	}
	v.rotateAndRestart()
	if b := v.backUp(); len(b.Left) > 0 {
		t.Errorf("the backup lacks %+v", b.Left)
	}
	v.Stop()
	v.site.LoseCluster()
	v.site.RecoverCluster()
	v.restartUntilLogged("msg=ready")
	v.wantRefusal("db", persist.ErrRetired, "when a lost rotation may be the cause")
}

// An app with a database but no map has no holder that would protect the key version of its key records. It must still get its key after a
// retirement, and unreadable records must block neither keys nor backups.
func TestRetiredRecordsInADatabaseBlockNothing(t *testing.T) {
	t.Parallel()
	v := newVault(t, new(persisttest.Table))
	first := keyOf(t, v.App, "db", "aes-256")
	v.Stop()
	v.policy.Rotate()
	v.moveByApprovers("db", 2, 0)
	mustSucceed(t, v.policy.Retire())
	v.restartUntilLogged("msg=ready")
	v.wantVersion("db", 2, "after the retirement")
	v.Stop()

	// No live key opens this store, like one whose version is retired.
	unreadable := persist.Options{Table: v.cfg.Table, Name: backup.KeyMapName("vault"), Key: first, NoFreshnessUnsafe: true}
	mustSucceed(t, mustGet(persist.Create(t.Context(), unreadable))(t).Close())
	v.restartUntilLogged("msg=ready")
	v.writeToMaps("")
	v.wantVersion("db", 2, "with unreadable records")
	if b := v.backUp(); len(b.Left) > 0 {
		t.Errorf("the backup lacks %+v", b.Left)
	}
}

// Two maps are restored, and the approvers accept only one, which must wait for the other. When the newest copy of the other
// comes back, the key is in conflict.
func TestAcceptanceWaitsForTheOtherMaps(t *testing.T) {
	t.Parallel()
	v := newVault(t, nil)
	keyOf(t, v.App, "db", "aes-256")
	v.writeToMaps("a", "b")
	v.rotateAndRestart()
	before := v.takeSnapshot("a")
	v.writeToMaps("a", "b")
	mustSucceed(t, v.App.MoveKey(t.Context(), "db", 2))
	v.writeToMaps("a", "b")
	newest := v.machine.Disk()["vault-b.a"]
	v.putBack(before, true)
	v.restartUntilLogged("msg=ready")
	if _, err := v.App.Map(t.Context(), "a"); err == nil || !strings.Contains(err.Error(), `the map "b"`) {
		t.Fatalf("the accepted map, beside an undecided one: %v", err)
	}
	v.Stop()
	before.disk["vault-b.a"] = newest
	v.machine.SetDisk(before.disk)
	v.restartUntilLogged("msg=ready")
	v.wantRefusal("db", workloadkeys.ErrConflict, "with maps of two times")
}
