package persist_test

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/enclave/secret"
)

// rotatingKeys are the versions of one key.
type rotatingKeys struct {
	mu             sync.Mutex
	oldest, newest uint64
	away           error    // if set, Ask and Key fail with it
	disabled       uint64   // this version and all before it are refused
	refused        []uint64 // the disabled versions that were requested
}

var errDisabled = errors.New("the version is disabled")

func firstKeys() *rotatingKeys { return &rotatingKeys{oldest: 1, newest: 1} }

func (k *rotatingKeys) setVersions(oldest, newest uint64) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.oldest, k.newest = oldest, newest
}

func (k *rotatingKeys) Known() (uint64, uint64) {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.oldest, k.newest
}

func (k *rotatingKeys) Ask(context.Context) (uint64, uint64, error) {
	oldest, newest := k.Known()
	return oldest, newest, k.away
}

func (k *rotatingKeys) Key(_ context.Context, version uint64) (secret.Key, error) {
	if oldest, newest := k.Known(); version < oldest || version > newest || k.away != nil {
		return secret.Key{}, errors.Join(fmt.Errorf("no version %d", version), k.away)
	}
	if version <= k.disabled {
		k.refused = append(k.refused, version)
		return secret.Key{}, errDisabled
	}
	sum := sha256.Sum256(fmt.Append(nil, version))
	return secret.New(sum[:])
}

// inBothBackends runs a test with a store in a file, and with one in a table.
func inBothBackends(t *testing.T, test func(t *testing.T, o persist.Options, keys *rotatingKeys)) {
	for _, place := range []string{"file", "table"} {
		t.Run(place, func(t *testing.T) {
			t.Parallel()
			keys := firstKeys()
			o := persist.Options{Name: "store", Keys: keys, Register: new(persisttest.Register), Files: persisttest.NewFiles()}
			if place == "table" {
				o.Files, o.Table = nil, new(persisttest.Table)
			}
			test(t, o, keys)
		})
	}
}

// copyOf returns the options of a copy of the store as it is now. The register is the same.
func copyOf(o persist.Options) persist.Options {
	if o.Table != nil {
		o.Table = o.Table.(*persisttest.Table).Clone()
	} else {
		o.Files = o.Files.(*persisttest.Files).Clone()
	}
	return o
}

// fillMixed writes small values, and values with pages of their own, and returns the contents.
func fillMixed(t *testing.T, m *persist.Map, entries int) string {
	var kv []string
	for i := range entries {
		kv = append(kv, fmt.Sprintf("%06d", i), strings.Repeat(string(rune('a'+i%26)), []int{10, 1500, 9000}[i%3]))
	}
	mustPut(t, m, kv...)
	return readContents(t, m)
}

// mustRekey re-encrypts the store, and checks that all its pages now use the given key version.
func mustRekey(t *testing.T, m *persist.Map, version uint64) {
	t.Helper()
	if err := m.Rekey(t.Context()); err != nil {
		t.Fatal(err)
	}
	if s, err := m.Stats(); err != nil || s.KeyVersion != version || s.FirstKeyVersion != 1 || s.OlderPages {
		t.Fatalf("after Rekey: %+v, %v; want version %d", s, err, version)
	}
}

func wantIntact(t *testing.T, o persist.Options, want string) {
	t.Helper()
	m := mustOpen(t, o)
	defer m.Close()
	check := m.Check
	if o.Files != nil {
		check = func(ctx context.Context) error { return persist.Whole(ctx, m) }
	}
	if err := check(t.Context()); err != nil {
		t.Fatal(err)
	}
	if readContents(t, m) != want {
		t.Fatal("the store has other contents")
	}
}

// After Rekey, the store is fully readable with only the newest key version. A second Rekey writes nothing.
func TestRekeyLeavesNoOldPage(t *testing.T) {
	inBothBackends(t, func(t *testing.T, o persist.Options, keys *rotatingKeys) {
		m := mustCreate(t, o)
		want := fillMixed(t, m, 900)
		for version := uint64(2); version <= 20; version++ { // more than there are eras
			keys.setVersions(version-1, version)
			mustRekey(t, m, version)
		}
		commits := m.Commits()
		mustRekey(t, m, 20)
		if m.Commits() != commits {
			t.Error("Rekey writes although nothing is old")
		}
		m.Close()
		keys.setVersions(20, 20)
		wantIntact(t, o, want)
	})
}

// After one commit under key version 2, a revoked build that has only version 1 cannot open the store, even without a Rekey.
func TestFirstCommitAfterARotationUsesTheNewKey(t *testing.T) {
	inBothBackends(t, func(t *testing.T, o persist.Options, keys *rotatingKeys) {
		m := mustCreate(t, o)
		fillMixed(t, m, 30)
		keys.setVersions(1, 2)
		mustPut(t, m, "later", "secret")
		want := readContents(t, m)
		m.Close()

		revoked := copyOf(o)
		revoked.Keys, revoked.Register, revoked.NoFreshnessUnsafe = firstKeys(), nil, true
		wantOpen(t, revoked, persist.ErrWrongKey)

		keys.setVersions(2, 2) // retired by force before Rekey: the head carries the key of the old pages
		wantIntact(t, o, want)
	})
}

// The key is rotated eleven times without a Rekey, which is more than a head has room for. Commits must still succeed, and Rekey must reach
// the newest version.
func TestMoreRotationsThanFitInAHead(t *testing.T) {
	inBothBackends(t, func(t *testing.T, o persist.Options, keys *rotatingKeys) {
		m := mustCreate(t, o)
		fillMixed(t, m, 30)
		for version := uint64(2); version <= 12; version++ {
			keys.setVersions(1, version)
			mustPut(t, m, fmt.Sprint("k", version), strings.Repeat("v", 3000))
		}
		want := readContents(t, m)
		mustRekey(t, m, 12)
		m.Close()
		keys.setVersions(12, 12)
		wantIntact(t, o, want)
	})
}

// Older programs pass a single key, so their stores record no key version. Open must find it.
func TestStoreOfAnUnknownKeyVersion(t *testing.T) {
	inBothBackends(t, func(t *testing.T, o persist.Options, keys *rotatingKeys) {
		keys.setVersions(1, 5)
		released := o
		released.Keys = nil
		released.Key, _ = keys.Key(t.Context(), 3)
		m := mustCreate(t, released)
		want := fillMixed(t, m, 9)
		m.Close()

		m = mustOpen(t, o)
		if s, _ := m.Stats(); s.KeyVersion != 3 || s.FirstKeyVersion != 3 {
			t.Errorf("Stats = %+v, want 3 as the current and first key version", s)
		}
		m.Close()
		keys.setVersions(3, 3)
		m = mustOpen(t, o)
		mustPut(t, m, "000000", strings.Repeat("a", 10))
		m.Close()
		wantIntact(t, released, want) // without a rotation the format stays

		keys.setVersions(4, 5)
		wantOpen(t, o, persist.ErrRetired)
	})
}

// Each failure around a rotation has its own error, and none damages the store. An unreachable cluster must not be reported as a wrong key.
func TestRefusalsAroundARotation(t *testing.T) {
	inBothBackends(t, func(t *testing.T, o persist.Options, keys *rotatingKeys) {
		m := mustCreate(t, o)
		want := fillMixed(t, m, 30)
		before := copyOf(o)
		keys.setVersions(1, 2)
		keys.away = errors.New("the cluster is away")
		if err := putEntries(t.Context(), m, "k", "v"); !errors.Is(err, keys.away) {
			t.Errorf("a commit without the new key: %v", err)
		}
		keys.away = nil
		mustRekey(t, m, 2)
		m.Close()

		wantOpen(t, before, persist.ErrRolledBack) // the host shows the old store
		keys.setVersions(2, 2)
		wantOpen(t, before, persist.ErrRetired)
		keys.setVersions(1, 1) // a recovery has lost the rotation
		wantOpen(t, o, persist.ErrWrongKey)
		keys.setVersions(3, 3)
		wantOpen(t, o, persist.ErrRetired)

		keys.setVersions(1, 2)
		keys.away = errors.New("the cluster is away")
		if _, err := persist.Open(t.Context(), o); !errors.Is(err, keys.away) || errors.Is(err, persist.ErrWrongKey) {
			t.Errorf("without the cluster: %v", err)
		}
		keys.away = nil
		wantIntact(t, o, want)
	})
}

// A revoked build has key version 1, and learns the register's value from the host. The next commit that it forges is refused.
func TestOldKeyCannotMakeUpTheNextVersion(t *testing.T) {
	inBothBackends(t, func(t *testing.T, o persist.Options, keys *rotatingKeys) {
		m := mustCreate(t, o)
		mustPut(t, m, "owner", "alice")
		forged := copyOf(o)
		keys.setVersions(1, 2)
		mustRekey(t, m, 2)
		m.Close()
		n, digest, err := o.Register.Read(t.Context())
		if err != nil {
			t.Fatal(err)
		}

		thief := forged
		thief.Keys, thief.Register, thief.NoFreshnessUnsafe = firstKeys(), nil, true
		if err := persist.Forge(t.Context(), mustOpen(t, thief), n+1, digest, "owner", "mallory"); err != nil {
			t.Fatal(err)
		}
		wantOpen(t, forged, persist.ErrRolledBack)
		wantIntact(t, o, "owner=alice")
	})
}

// As above, but the forged head claims the newest key version. The victim has had the store open since version 1, so it still
// has that key.
func TestOldKeyCannotClaimTheNewestVersion(t *testing.T) {
	t.Parallel()
	keys, table := firstKeys(), &swappedTable{new(persisttest.Table)}
	o := persist.Options{Name: "store", Keys: keys, Register: new(persisttest.Register), Table: table}
	m := mustCreate(t, o)
	mustPut(t, m, "owner", "alice")
	thief := o
	thief.Table, thief.Keys, thief.Register, thief.NoFreshnessUnsafe = table.Table.(*persisttest.Table).Clone(), firstKeys(), nil, true
	keys.setVersions(1, 2)
	mustRekey(t, m, 2)
	n, digest, err := o.Register.Read(t.Context())
	if err != nil {
		t.Fatal(err)
	}

	forger := mustOpen(t, thief)
	for stats, _ := forger.Stats(); stats.Version < n; stats, _ = forger.Stats() {
		mustPut(t, forger, "owner", fmt.Sprint(stats.Version))
	}
	persist.ClaimKeyVersion(forger, 2)
	if err := persist.Forge(t.Context(), forger, n+1, digest, "owner", "mallory"); err != nil {
		t.Fatal(err)
	}
	genuine := table.Table
	table.Table = thief.Table
	if err := putEntries(t.Context(), m, "later", "secret"); !errors.Is(err, persist.ErrCorrupt) {
		t.Fatalf("a commit on the forged version: %v", err)
	}
	table.Table = genuine
	wantIntact(t, o, "owner=alice")
}

// swappedTable lets the host put another database behind an open store.
type swappedTable struct{ persist.Table }

// A process dies between its commit and the swap, and the keys are rotated before the next start.
// The next Open must still accept that commit, although its key version is no longer the newest.
func TestUnconfirmedVersionUnderAnOldKey(t *testing.T) {
	inBothBackends(t, func(t *testing.T, o persist.Options, keys *rotatingKeys) {
		m := mustCreate(t, o)
		keys.setVersions(1, 2)
		o.Register.(*persisttest.Register).Refuse = 2
		if err := putEntries(t.Context(), m, "k", "v"); err == nil {
			t.Fatal("the register was to refuse")
		}
		m.Close()
		keys.setVersions(1, 3)
		wantIntact(t, o, "k=v")
	})
}

// The power fails at each disk operation of Rekey in turn. The store must open, finish the Rekey, and then need only the new key.
func TestPowerLossDuringRekey(t *testing.T) {
	t.Parallel()
	random := rand.New(rand.NewPCG(1, 2))
	for at, finished := 1, false; !finished; at++ {
		keys, files := firstKeys(), persisttest.NewFiles()
		o := persist.Options{Name: "store", Keys: keys, Register: new(persisttest.Register), Files: files}
		m := mustCreate(t, o)
		want := fillMixed(t, m, 330)
		keys.setVersions(1, 2)
		files.FailAt(at, true)
		if finished = m.Rekey(t.Context()) == nil; finished && at < 8 {
			t.Fatalf("Rekey ends after %d operations", at)
		}
		o.Files = files.Crash(random.IntN)
		m = mustOpen(t, o)
		mustRekey(t, m, 2)
		m.Close()
		keys.setVersions(2, 2)
		wantIntact(t, o, want)
	}
}

func TestRekeyOnAFullDisk(t *testing.T) {
	t.Parallel()
	keys, disk := firstKeys(), &smallDisk{persisttest.NewFiles(), 4 << 20}
	o := persist.Options{Name: "store", Keys: keys, Register: new(persisttest.Register), Files: disk}
	m := mustCreate(t, o)
	for n := 0; putEntries(t.Context(), m, fmt.Sprintf("%08d", n), strings.Repeat("x", 9000)) == nil; n++ {
	}
	want := readContents(t, m)
	keys.setVersions(1, 2)
	if err := m.Rekey(t.Context()); !errors.Is(err, errFull) || errors.Is(err, persist.ErrFailed) {
		t.Fatalf("on the full disk: %v", err)
	}
	if readContents(t, m) != want {
		t.Fatal("the store has changed")
	}
	disk.capacity += 2 << 20 // enough for one step, but not for a second copy
	mustRekey(t, m, 2)
	m.Close()
	wantIntact(t, o, want)
}

// Two calls of Rekey run beside a writer and a further rotation. No write is lost, and a reader from before the rotation can still read.
func TestRekeyBesideReadersAndWriters(t *testing.T) {
	inBothBackends(t, func(t *testing.T, o persist.Options, keys *rotatingKeys) {
		o.Cache = persist.NewCache(0)
		first := mustCreate(t, o)
		want, second := fillMixed(t, first, 900), first
		if o.Table != nil {
			second = mustOpen(t, o) // another host
		}
		err := first.View(t.Context(), func(old *persist.Tx) error {
			keys.setVersions(1, 2)
			var all sync.WaitGroup
			for _, m := range []*persist.Map{first, second} {
				all.Go(func() {
					if err := m.Rekey(t.Context()); err != nil {
						t.Error(err)
					}
				})
			}
			for i := range 40 {
				mustPut(t, second, fmt.Sprintf("z%02d", i), "v")
				if i == 20 {
					keys.setVersions(1, 3)
				}
				want += fmt.Sprintf(" z%02d=v", i)
			}
			all.Wait()
			if value, _, err := old.Get([]byte("000899")); err != nil || len(value) != 9000 {
				t.Errorf("a reader from before the rotation: %d bytes, %v", len(value), err)
			}
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
		mustRekey(t, first, 3)
		first.Close()
		keys.setVersions(3, 3)
		wantIntact(t, o, want)
	})
}

// A backup is taken while the head uses key version 2 and most pages still use version 1. The restored store must need only version 2.
func TestCopiesInTheMiddleOfARotation(t *testing.T) {
	inBothBackends(t, func(t *testing.T, o persist.Options, keys *rotatingKeys) {
		o.Group = new(persist.Group)
		m := mustCreate(t, o)
		fillMixed(t, m, 30)
		keys.setVersions(1, 2)
		mustPut(t, m, "later", "v")
		want, restored := readContents(t, m), o
		var raw bytes.Buffer
		var copied persist.Copied
		var err error
		if o.Table == nil {
			mo, _ := o.Group.Moment()
			defer mo.End()
			mustRekey(t, m, 2)
			if copied, err = mo.Copy(t.Context(), o.Files, o.Name, &raw); err == nil {
				restored.Files = persisttest.NewFiles()
				err = persist.Restore(restored.Files, o.Name, &raw)
			}
		} else {
			var stores []persist.CopiedStore
			_, stores, err = (&persist.TableCopy{
				Table: o.Table, Expected: func(*persist.Tx) ([]string, error) { return nil, nil }, Owns: func(string) bool { return true },
				Register: func(string) (persist.Register, error) { return o.Register, nil }, Keys: func(string) persist.KeyVersions { return keys },
			}).Copy(t.Context(), &raw)
			if err != nil || len(stores) != 1 {
				t.Fatalf("Copy = %v, %v; want one store", stores, err)
			}
			table := new(persisttest.Table)
			copied, restored.Table = stores[0].Copied, table
			err = table.Fill(t.Context(), nil, func(put func([]persist.StoreCommit) error) error {
				_, err := persist.RestoreRows(&raw, put)
				return err
			})
		}
		if err != nil || copied.KeyVersion != 2 {
			t.Fatalf("copy and restore = %+v, %v; want key version 2", copied, err)
		}
		keys.setVersions(2, 2)
		restored.Group, restored.Register, restored.NoFreshnessUnsafe = nil, nil, true
		wantIntact(t, restored, want)
	})
}

func TestMoveAfterARotation(t *testing.T) {
	t.Parallel()
	keys := firstKeys()
	o := persist.Options{Name: "store", Keys: keys, Register: new(persisttest.Register), Files: persisttest.NewFiles()}
	m := mustCreate(t, o)
	want, table := fillMixed(t, m, 30), new(persisttest.Table)
	keys.setVersions(1, 2)
	if err := m.MoveTo(t.Context(), secret.Key{}, table); err != nil {
		t.Fatal(err)
	}
	keys.setVersions(2, 2)
	o.Files, o.Table = nil, table
	mustRekey(t, mustOpen(t, o), 2)
	wantIntact(t, o, want)
}

// ContinueIn migrates an open store from its file to a table. A running reader finishes on the file, the Map then sees other hosts' commits,
// and the abandoned file is refused as a rollback.
func TestMapContinuesInATable(t *testing.T) {
	t.Parallel()
	o := persist.Options{Name: "store", Keys: firstKeys(), Register: new(persisttest.Register), Files: persisttest.NewFiles(), Cache: persist.NewCache(0)}
	m, table := mustCreate(t, o), new(persisttest.Table)
	for i := range 10 { // the file has a higher version than the table will
		mustPut(t, m, "a", fmt.Sprint(i))
	}
	err := m.View(t.Context(), func(old *persist.Tx) error {
		if err := m.ContinueIn(t.Context(), table); err != nil {
			return err
		}
		mustPut(t, m, "b", "1")
		_, _, err := old.Get([]byte("a")) // from the file
		return err
	})
	if err != nil || !m.Shared() {
		t.Fatalf("ContinueIn during a View: %v, want no error and a shared Map", err)
	}
	shared := o
	shared.Files, shared.Table = nil, table
	mustPut(t, mustOpen(t, shared), "c", "2")
	if got := readContents(t, m); got != "a=9 b=1 c=2" {
		t.Errorf("after a commit of another host: %s", got)
	}
	if err := errors.Join(m.Check(t.Context()), m.Compact(t.Context()), m.Close()); err != nil {
		t.Error(err)
	}
	wantOpen(t, o, persist.ErrRolledBack)
}

// A store that was never rotated records no key version. Open requests each disabled version, and reports the refusal instead
// of ErrWrongKey.
func TestStoreUnderADisabledKey(t *testing.T) {
	inBothBackends(t, func(t *testing.T, o persist.Options, keys *rotatingKeys) {
		m := mustCreate(t, o)
		want := fillMixed(t, m, 10)
		m.Close()
		keys.newest, keys.disabled = 3, 2
		if _, err := persist.Open(t.Context(), o); !errors.Is(err, errDisabled) || errors.Is(err, persist.ErrWrongKey) || !slices.Contains(keys.refused, 1) {
			t.Fatalf("%v; the versions %v were refused", err, keys.refused)
		}
		keys.disabled = 0
		wantIntact(t, o, want)
	})
}

// A power failure leaves a torn head without a readable key version. Open must use the intact head, and not request the disabled version 1 to
// try on the torn one.
func TestTornHeadAsksForNoOldKey(t *testing.T) {
	t.Parallel()
	keys, files := firstKeys(), persisttest.NewFiles()
	o := persist.Options{Name: "store", Keys: keys, Register: new(persisttest.Register), Files: files}
	m := mustCreate(t, o)
	want := fillMixed(t, m, 10)
	keys.setVersions(1, 2)
	mustRekey(t, m, 2)
	stats, _ := m.Stats()
	m.Close()
	const pageSize = 4096
	raw, next := files.Bytes("store.a"), stats.Version+1001
	binary.BigEndian.PutUint64(raw[(1+next%2)*pageSize:], next)
	files.Set("store.a", raw)
	keys.disabled = 1
	wantIntact(t, o, want)
	if len(keys.refused) > 0 {
		t.Errorf("the versions %v were asked for", keys.refused)
	}
}

// A recovery of the cluster has lost the rotation to version 2, which the store already uses. Open must report that cause.
func TestStoreAfterALostRotation(t *testing.T) {
	inBothBackends(t, func(t *testing.T, o persist.Options, keys *rotatingKeys) {
		m := mustCreate(t, o)
		keys.setVersions(1, 2)
		mustRekey(t, m, 2)
		m.Close()
		keys.setVersions(1, 1)
		wantOpen(t, o, persist.ErrLostRotation)
	})
}
