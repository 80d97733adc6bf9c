package apptest

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/claviger/claviger/enclave/app"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/internal/backup"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
	"github.com/claviger/claviger/kds/govern"
)

// The app moves its key to version 2, as docs/reference/key-versions.md shows. Its disk is lost before the next backup, and the
// approvers accept the previous one. App.Key must then return version 1 again.
func TestRestoredAppKeepsTheKeyOfItsData(t *testing.T) {
	t.Parallel()
	site, cfg, ctx := New(t), app.Config{Name: "vault"}, t.Context()
	m, p := site.Machine("m"), site.Policy(cfg)
	cfg.Policy = p.Constraint()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	// note stands for data under a key version. It returns the stored version, and replaces it unless the argument is 0.
	note := func(a *app.App, version byte) (was byte) {
		t.Helper()
		store, err := a.Map(ctx, "")
		check(err)
		check(store.Update(ctx, func(tx *persist.Tx) error {
			if raw, found, err := tx.Get([]byte("version")); err != nil || found {
				was = append(raw, 0)[0]
			}
			if version == 0 {
				return nil
			}
			return tx.Put([]byte("version"), []byte{version})
		}))
		return was
	}
	state := func(a *app.App) (uint64, [32]byte) {
		t.Helper()
		r, err := a.Cluster.Register(cfg.Policy, "vault/store/")
		check(err)
		n, digest, err := r.Read(ctx)
		check(err)
		return n, digest
	}
	startAndMove := func(m *Machine) *Running {
		moved, with := make(chan struct{}, 8), cfg
		with.Logger = slog.New(slog.NewTextHandler(onText{"all stores have moved", func() { moved <- struct{}{} }}, nil))
		running := m.Start(with)
		<-moved
		return running
	}

	running := m.Start(cfg)
	first, err := running.App.Key(ctx, "db", "aes-256")
	check(err)
	note(running.App, 1)
	_, saved := state(running.App)
	backup := m.Disk()
	running.Stop()

	p.Rotate()
	running = startAndMove(m)
	note(running.App, 2)
	check(running.App.MoveKey(ctx, "db", 2))
	last, _ := state(running.App)
	running.Stop()

	other := site.Machine("other")
	other.SetDisk(backup)
	check(p.submitNextStatement(func(st *govern.Statement, now *api.Policy) {
		st.Kind, st.Name, st.Register, st.Accept, st.Version = govern.ConfirmRegisters, now.Name, "vault/store/", saved, last
	}))
	a := startAndMove(other).App
	if got := note(a, 0); got != 1 {
		t.Fatalf("the restored data has version %d", got)
	}

	key, kerr := a.Key(ctx, "db", "aes-256")
	current, newest, verr := a.KeyVersions(ctx, "db")
	check(errors.Join(kerr, verr))
	if !key.Equal(first) || current != 1 {
		t.Errorf("the data is under version 1. App.Key gives another key, or KeyVersions says %d of %d", current, newest)
	}
	if p.Retire() == nil {
		_, err := a.KeyAt(ctx, "db", "aes-256", 1)
		t.Errorf("version 1 was retired without an override, and the data is lost: %v", err)
	}
}

// vault is an app under a policy, with its maps in files or in a table.
type vault struct {
	t       *testing.T
	site    *Site
	policy  *Policy
	machine *Machine
	cfg     app.Config
	*Running
}

// snapshot is a copy of all that a vault stores.
type snapshot struct {
	disk   Disk
	table  *persisttest.Table
	states map[string]api.ID // by map
}

func inFilesAndTable(t *testing.T, test func(t *testing.T, v *vault)) {
	t.Parallel()
	for place, table := range map[string]persist.Table{"files": nil, "table": new(persisttest.Table)} {
		t.Run(place, func(t *testing.T) {
			t.Parallel()
			test(t, newVault(t, table))
		})
	}
}

func newVault(t *testing.T, table persist.Table) *vault {
	v := &vault{t: t, site: New(t), cfg: app.Config{Name: "vault", Table: table}}
	v.policy, v.machine = v.site.Policy(v.cfg), v.site.Machine("m")
	v.cfg.Policy = v.policy.Constraint()
	v.restartUntilLogged("msg=ready")
	return v
}

// restartUntilLogged restarts the app, and waits until it is ready and has logged a line that contains until.
func (v *vault) restartUntilLogged(until string) {
	if v.Running != nil {
		v.Stop()
	}
	cfg, lines := withLogFilter(v.cfg, until)
	other, ready := withLogFilter(v.cfg, "msg=ready")
	cfg.Logger = slog.New(slog.NewMultiHandler(cfg.Logger.Handler(), other.Logger.Handler()))
	v.Running = v.machine.Start(cfg)
	<-lines
	<-ready // a rotation can finish before the app serves backups
}

// rotateAndRestart rotates the policy's keys, restarts the app, and waits until it has re-encrypted its maps. The keys of App.Key keep their
// versions.
func (v *vault) rotateAndRestart() {
	v.Stop()
	v.policy.Rotate()
	v.restartUntilLogged("all stores have moved")
}

// writeToMaps makes one commit for each name, which appends a byte to that map's only entry.
func (v *vault) writeToMaps(names ...string) {
	v.t.Helper()
	for _, name := range names {
		m, err := v.App.Map(v.t.Context(), name)
		mustSucceed(v.t, err)
		mustSucceed(v.t, m.Update(v.t.Context(), func(tx *persist.Tx) error {
			old, _, err := tx.Get([]byte("k"))
			return errors.Join(err, tx.Put([]byte("k"), append(old, 'x')))
		}))
	}
}

func (v *vault) readRegister(name string) (uint64, api.ID) {
	r, err := v.App.Cluster.Register(v.cfg.Policy, "vault/store/"+name)
	mustSucceed(v.t, err)
	n, digest, err := r.Read(v.t.Context())
	mustSucceed(v.t, err)
	return n, digest
}

// takeSnapshot copies the whole disk and table. The names select only the maps whose states putBack can accept later.
func (v *vault) takeSnapshot(names ...string) snapshot {
	s := snapshot{disk: v.machine.Disk(), states: map[string]api.ID{}}
	if table, shared := v.cfg.Table.(*persisttest.Table); shared {
		s.table = table.Clone()
	}
	for _, name := range names {
		_, s.states[name] = v.readRegister(name)
	}
	return s
}

// putBack ends the app, and lets the host put a copy in place. The approver accepts the maps that have changed since, if accept is set.
func (v *vault) putBack(s snapshot, accept bool) {
	changed := map[string]uint64{}
	for name, state := range s.states {
		if n, now := v.readRegister(name); now != state && accept {
			changed[name] = n
		}
	}
	v.Stop()
	for name, n := range changed {
		v.acceptState(name, s.states[name], n)
	}
	v.machine.SetDisk(s.disk)
	if s.table != nil {
		v.cfg.Table = s.table.Clone()
	}
}

// acceptState has the approvers accept a state of a map, in place of the register's version inPlaceOf.
func (v *vault) acceptState(name string, state api.ID, inPlaceOf uint64) {
	mustSucceed(v.t, v.policy.submitNextStatement(func(st *govern.Statement, now *api.Policy) {
		st.Kind, st.Name, st.Register, st.Accept, st.Version = govern.ConfirmRegisters, now.Name, "vault/store/"+name, state, inPlaceOf
	}))
}

func (v *vault) restoreAndAccept(s snapshot) {
	v.putBack(s, true)
	v.restartUntilLogged("all stores have moved")
}

func (v *vault) wantVersion(name string, want uint64, when string) {
	v.t.Helper()
	if current, _, err := v.App.KeyVersions(v.t.Context(), name); err != nil || current != want {
		v.t.Fatalf("%s, %s has version %d, want %d: %v", when, name, current, want, err)
	}
}

// A key name gets the version that it had in the accepted copy. All copies are from after the rotation, so the maps' own key
// version does not tell them apart. The map "idle" is the same before and after MoveKey.
func TestNamesFollowTheAcceptedCopy(t *testing.T) {
	inFilesAndTable(t, func(t *testing.T, v *vault) {
		ctx := t.Context()
		first, blob := keyOf(t, v.App, "db", "aes-256"), sealText(t, v.App, "text")
		v.writeToMaps("accounts", "idle")
		v.rotateAndRestart()
		before := v.takeSnapshot("accounts", "idle")
		v.writeToMaps("accounts")
		mustSucceed(t, v.App.MoveKey(ctx, "db", 2), v.App.MoveSealed(ctx, 2))
		after := v.takeSnapshot("accounts", "idle")
		v.writeToMaps("accounts", "idle")
		younger := keyOf(t, v.App, "younger", "aes-256")

		v.putBack(before, false)
		v.restartUntilLogged("msg=ready")
		v.wantVersion("db", 2, "with a copy that nobody has accepted")
		v.restoreAndAccept(after)
		v.wantVersion("db", 2, "with a copy from after the move")

		v.restoreAndAccept(before)
		if !keyOf(t, v.App, "db", "aes-256").Equal(first) || !keyOf(t, v.App, "younger", "aes-256").Equal(younger) {
			t.Error("with a copy from before the move, App.Key gives another key")
		}
		if err := v.policy.Retire(); err == nil || !strings.Contains(err.Error(), "vault/key/db") || !strings.Contains(err.Error(), "vault/seal") {
			t.Fatalf("a retirement of what the copy needs: %v", err)
		}
		wantBlob(t, v.App, blob, "text")

		v.restoreAndAccept(after)
		v.wantVersion("db", 2, "after the acceptance was withdrawn")

		v.restoreAndAccept(before)
		mustSucceed(t, v.App.MoveKey(ctx, "db", 2))
		v.restartUntilLogged("msg=ready")
		v.wantVersion("db", 2, "after a move without a write, and a restart")
	})
}

// The approvers accept a later copy of only one map, while the other has received data under version 1. The key is then in
// conflict.
func TestMapsOfTwoTimesAreAConflict(t *testing.T) {
	t.Parallel()
	v := newVault(t, nil)
	keyOf(t, v.App, "db", "aes-256")
	v.writeToMaps("a", "b")
	v.rotateAndRestart()
	before := v.takeSnapshot("a", "b")
	v.writeToMaps("a", "b")
	mustSucceed(t, v.App.MoveKey(t.Context(), "db", 2))
	after := v.takeSnapshot("a")
	v.restoreAndAccept(before)
	v.writeToMaps("b")
	after.disk["vault-b.a"] = v.machine.Disk()["vault-b.a"]
	v.restoreAndAccept(after)
	v.wantRefusal("db", workloadkeys.ErrConflict, "with maps of two times")
	if v.policy.Retire() == nil {
		t.Error("the version of the older map was retired")
	}
}

// The app has version 2 of a key in memory when it opens a restored map that needs version 1. It must stop, and use version 1
// after a restart.
func TestAcceptanceEndsAnAppThatHasALaterKey(t *testing.T) {
	t.Parallel()
	v := newVault(t, nil)
	first := keyOf(t, v.App, "db", "aes-256")
	v.writeToMaps("")
	before := v.takeSnapshot("")
	v.rotateAndRestart()
	mustSucceed(t, v.App.MoveKey(t.Context(), "db", 2))
	last, _ := v.readRegister("")
	v.putBack(before, false)
	v.restartUntilLogged("msg=ready")
	keyOf(t, v.App, "db", "aes-256")
	v.acceptState("", before.states[""], last)
	if _, err := v.App.Map(t.Context(), ""); err == nil {
		t.Fatal("the map opens beside the later key")
	}
	if err := v.Wait(); err == nil || !strings.Contains(err.Error(), "restart the app") {
		t.Errorf("the app ends with %v", err)
	}
	v.restartUntilLogged("msg=ready")
	if !keyOf(t, v.App, "db", "aes-256").Equal(first) {
		t.Error("another key after the next start")
	}
}

// The accepted copy needs version 1 of a key, which is retired. App.Key must fail instead of returning version 2, until the app calls MoveKey.
func TestRestoredNameOfARetiredVersionIsRefused(t *testing.T) {
	t.Parallel()
	v := newVault(t, nil)
	keyOf(t, v.App, "db", "aes-256")
	v.writeToMaps("")
	v.rotateAndRestart()
	before := v.takeSnapshot("")
	v.writeToMaps("")
	mustSucceed(t, v.App.MoveKey(t.Context(), "db", 2), v.policy.Retire())
	v.putBack(before, true)
	v.restartUntilLogged("msg=ready")
	if _, err := v.App.Key(t.Context(), "db", "aes-256"); !errors.Is(err, workloadkeys.ErrRetired) {
		t.Errorf("the key of data that is lost: %v", err)
	}
	mustSucceed(t, v.App.MoveKey(t.Context(), "db", 2))
	keyOf(t, v.App, "db", "aes-256")
}

// A restore also undoes a move that the approvers made. The copy is from after the rotation. The cases differ in how the app
// learns of the move.
func TestRestoreAfterApproversHaveMovedAName(t *testing.T) {
	t.Parallel()
	for name, notice := range map[string]func(*vault){
		"never":      nil,
		"by its use": func(v *vault) { v.wantVersion("db", 2, "after the move") },
		"at a start": func(v *vault) { v.restartUntilLogged("msg=ready") },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			v := newVault(t, nil)
			first := keyOf(t, v.App, "db", "aes-256")
			v.writeToMaps("")
			v.rotateAndRestart()
			before := v.takeSnapshot("")
			v.writeToMaps("")
			mustSucceed(t, v.policy.submitNextStatement(func(st *govern.Statement, now *api.Policy) {
				st.Kind, st.Name, st.Holders, st.Counter = govern.MoveHolders, now.Name, "program:vault/key/db", 2
			}))
			if notice != nil {
				notice(v)
				v.writeToMaps("")
				after := v.takeSnapshot("")
				v.writeToMaps("")
				v.restoreAndAccept(after)
				v.wantVersion("db", 2, "with a copy from after the move")
			}
			for range 2 {
				v.restoreAndAccept(before)
				if !keyOf(t, v.App, "db", "aes-256").Equal(first) || v.policy.Retire() == nil {
					t.Fatal("with a copy from before the move, App.Key gives another key, or its version was retired")
				}
			}
		})
	}
}

// Restored files are migrated to a database at the app's first start. The key must still return to the version that it had in the copy.
func TestRestoredFilesResetKeyVersionsWhenMigratedToADatabase(t *testing.T) {
	t.Parallel()
	v := newVault(t, nil)
	keyOf(t, v.App, "db", "aes-256")
	v.writeToMaps("")
	v.rotateAndRestart()
	before := v.takeSnapshot("")
	v.writeToMaps("")
	mustSucceed(t, v.App.MoveKey(t.Context(), "db", 2))
	v.putBack(before, true)
	v.cfg.Table = new(persisttest.Table)
	v.restartUntilLogged("msg=ready")
	v.wantVersion("db", 1, "with a copy from before the move")
}

// The approvers move the blobs' hold to version 2, and then the app calls MoveSealed too. Restoring a copy from before both must still protect
// version 1 again.
func TestMoveSealedKeepsTheRecordOfTheApprovers(t *testing.T) {
	t.Parallel()
	v := newVault(t, nil)
	sealText(t, v.App, "text")
	v.writeToMaps("")
	v.rotateAndRestart()
	before := v.takeSnapshot("")
	v.writeToMaps("")
	mustSucceed(t, v.policy.submitNextStatement(func(st *govern.Statement, now *api.Policy) {
		st.Kind, st.Name, st.Holders, st.Counter = govern.MoveHolders, now.Name, "program:vault/seal", 2
	}), v.App.MoveSealed(t.Context(), 2))
	v.restoreAndAccept(before)
	if v.policy.Retire() == nil {
		t.Error("the version of the restored blobs was retired without an override")
	}
}

// The key is handed over after a rotation, so version 2 encrypts it. After a move, retiring version 1 still destroys it, so the
// backup needs that version.
func TestBackupWithAHandedKeyNeedsTheOldestVersion(t *testing.T) {
	t.Parallel()
	v := &vault{t: t, site: New(t), cfg: app.Config{Name: "vault"}}
	v.policy, v.machine = v.site.Policy(v.cfg), v.site.Machine("m")
	v.policy.Rotate()
	v.restartUntilLogged("msg=ready")
	keyOf(t, v.App, "db", "aes-256")
	v.policy.Inherit(v.cfg)
	v.restartUntilLogged("msg=ready")
	v.writeToMaps("")
	if needs := v.backUp().AppKeys; needs.Oldest != 1 {
		t.Errorf("a backup needs version %d", needs.Oldest)
	}
}

// fillRegisters creates unrelated rollback registers until the policy's quota is exhausted.
func (v *vault) fillRegisters() {
	var all sync.WaitGroup
	for i := range 512 {
		all.Go(func() {
			for n, err := 0, error(nil); err == nil && n < 8; n++ { // a quarter of the capacity
				var r *client.Register
				if r, err = v.App.Cluster.Register(v.cfg.Policy, fmt.Sprint("other/", i, "/", n)); err == nil {
					err = r.Swap(v.t.Context(), 1, [32]byte{1})
				}
			}
		})
	}
	all.Wait()
}

// A key's history stays correct if other stores exhaust the register quota between two moves of the key.
func TestKeyHistoryContinuesAtTheRegisterLimit(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	v := newVault(t, nil)
	keyOf(t, v.App, "db", "aes-256")
	v.writeToMaps("")
	v.rotateAndRestart()
	mustSucceed(t, v.App.MoveKey(t.Context(), "db", 2))
	v.writeToMaps("")
	between := v.takeSnapshot("")
	v.fillRegisters()
	v.rotateAndRestart()
	v.writeToMaps("")
	mustSucceed(t, v.App.MoveKey(t.Context(), "db", 3))
	v.restoreAndAccept(between)
	v.wantVersion("db", 2, "with a copy from between the moves")
}

// The history of a key name takes one register for each map, so an app can exhaust its policy's quota. A move by the approvers must then still
// take effect, and the app logs the problem.
func TestMoveKeyWorksAtTheRegisterLimit(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	v := newVault(t, nil)
	keyOf(t, v.App, "db", "aes-256")
	v.writeToMaps("")
	v.rotateAndRestart()
	v.fillRegisters()
	mustSucceed(t, v.policy.submitNextStatement(func(st *govern.Statement, now *api.Policy) {
		st.Kind, st.Name, st.Holders, st.Counter = govern.MoveHolders, now.Name, "program:vault/key/db", 2
	}))
	v.restartUntilLogged("register quota is exhausted")
	v.wantVersion("db", 2, "after the move")
}

// Release 0.8.0 moves a key name without recording a history, as the direct Hold request does here. After a restore, a name that was in use
// before the copy must return to version 1. One that was first used after it must keep version 2.
func TestRestoreAfterAMoveWithoutAHistory(t *testing.T) {
	t.Parallel()
	for _, want := range []uint64{1, 2} {
		v := newVault(t, nil)
		v.writeToMaps("")
		if want == 1 {
			keyOf(t, v.App, "db", "aes-256")
		}
		before := v.takeSnapshot("")
		v.rotateAndRestart()
		keyOf(t, v.App, "db", "aes-256")
		_, err := v.App.Cluster.Hold(t.Context(), api.HoldRequest{
			Constraint: v.cfg.Policy, Holder: api.Holder{Kind: api.HolderProgram, Name: "vault/key/db"}, Set: &api.Hold{Generation: 1, Counter: 2},
		})
		mustSucceed(t, err)
		v.restoreAndAccept(before)
		v.wantVersion("db", want, "after the acceptance")
	}
}

func (v *vault) backUp() *backup.Backup {
	v.t.Helper()
	name := filepath.Join(v.t.TempDir(), "backup")
	f, err := os.Create(name)
	mustSucceed(v.t, err)
	mustSucceed(v.t, backup.Fetch(v.t.Context(), v.machine.Dir(), "", backup.Request{Stores: []string{"vault"}}, f), f.Close())
	b, err := backup.Open(name)
	mustSucceed(v.t, err)
	v.t.Cleanup(func() { b.Close() })
	return b
}

// The maps are re-encrypted with version 2, but may contain blobs of version 1. A backup must record that it needs version 1, until the app
// has called MoveSealed.
func TestBackupCountsTheKeysOfItsData(t *testing.T) {
	testtier.Long(t)
	inFilesAndTable(t, func(t *testing.T, v *vault) {
		sealText(t, v.App, "text")
		v.writeToMaps("")
		v.rotateAndRestart()
		v.restartUntilLogged("msg=ready")
		b := v.backUp()
		holders := holdersOfKind(t, v.policy, api.HolderBackup)
		if b.OldestKey() != 2 || b.AppKeys.Oldest != 1 || len(holders) != 1 || holders[0].Counter != 1 {
			t.Errorf("before the move, the backup needs %+v and %+v, and the cluster has %+v", b.Keys, b.AppKeys, holders)
		}
		mustSucceed(t, v.App.MoveSealed(t.Context(), 2))
		if b := v.backUp(); b.AppKeys.Oldest != 2 {
			t.Errorf("after the move, the backup needs %+v", b.AppKeys)
		}
	})
}
