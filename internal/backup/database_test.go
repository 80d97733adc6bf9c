package backup

import (
	"archive/zip"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/statefile"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/api"
)

// site is a machine whose stores are in a table.
type site struct {
	*machine
	table *persisttest.Table
}

func newSite(t *testing.T) *site {
	s := &site{&machine{t: t, registers: map[string]*persisttest.Register{"shop/store/": {}, "shop/store/log": {}}}, new(persisttest.Table)}
	s.openStores()
	return s
}

func (s *site) openStores() {
	s.open = nil
	for _, name := range []string{"shop", "shop-log"} {
		o := s.storeOptions(name)
		o.Files, o.Table = nil, s.table
		m, err := persist.OpenOrCreate(s.t.Context(), o)
		if err != nil {
			s.t.Fatal(err)
		}
		s.open = append(s.open, m)
	}
}

func (s *site) backUpTable() []byte {
	s.t.Helper()
	var out bytes.Buffer
	w := NewWriter(&out, Manifest{App: "shop", Cluster: api.ID{1}, Constraint: "C:aa"})
	_, err := w.Table(s.t.Context(), &Table{RegisterOf: registerOf, TableCopy: persist.TableCopy{
		Table: s.table, Owns: w.mayOwnStore,
		Expected: func(*persist.Tx) ([]string, error) { return nil, nil },
		Register: func(name string) (persist.Register, error) { return s.storeOptions(name).Register, nil },
		Key:      func(_ context.Context, name string) (secret.Key, error) { return s.storeOptions(name).Key, nil },
	}})
	if err := errors.Join(err, w.Close(signer, 1)); err != nil {
		s.t.Fatal(err)
	}
	return out.Bytes()
}

func openBackup(t *testing.T, raw []byte) *Backup {
	t.Helper()
	b, err := Open(writeTempFile(t, "b", raw))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { b.Close() })
	return b
}

// Processes on a restored database wait until all its stores are accepted. A process that checks late proceeds, even if others
// have written since.
func TestRestoredDatabaseWaitsForAcceptance(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, ctx := newSite(t), t.Context()
		s.putText("old")
		b := openBackup(t, s.backUpTable())
		s.putText("new")
		if err := b.Fill(ctx, s.table, "b"); !errors.Is(err, persist.ErrExists) {
			t.Errorf("into the database that it is from: %v", err)
		}
		home := &Home{App: "shop", Cluster: api.ID{1}, Constraints: []string{"C:aa"}}
		home.Register = func(_, name string) (persist.Register, error) { return s.registers[name], nil }
		for file, shownName := range map[string]string{"/backups/monday.backup": "monday.backup", "x; reboot": placeholderFileName} {
			s.table = new(persisttest.Table)
			if err := b.Fill(ctx, s.table, file); err != nil {
				t.Fatal(err)
			}
			if err := AwaitTable(ctx, s.table, home, nil); !errors.Is(err, ErrNotAccepted) || !strings.HasSuffix(err.Error(), "claviger cluster registers --accept-all "+shownName) {
				t.Errorf("AwaitTable after restoring %s: %v, want ErrNotAccepted with a command for %s", file, err, shownName)
			}
		}
		if err := AwaitTable(ctx, s.table, &Home{App: "shop", Cluster: api.ID{2}}, nil); err == nil || !strings.Contains(err.Error(), "belongs to cluster") {
			t.Errorf("in another cluster: %v", err)
		}
		if err := AwaitTable(ctx, s.table, &Home{App: "other"}, nil); err != nil {
			t.Errorf("another app in the database: %v", err)
		}
		late := make(chan error, 1)
		go func() { late <- AwaitTable(ctx, s.table, home, func(error) {}) }()
		synctest.Wait()
		for _, store := range b.Stores {
			if err := AwaitTable(ctx, s.table, home, nil); !errors.Is(err, ErrNotAccepted) {
				t.Errorf("before %s is accepted: %v", store.Name, err)
			}
			if err := s.registers[store.Register].Swap(ctx, store.Version+2, store.State); err != nil {
				t.Fatal(err)
			}
		}
		s.openStores() // like release 0.5.0, which does not wait for a restored database to be accepted
		s.putText("later")
		if err := <-late; err != nil {
			t.Error(err)
		}
		if h, err := s.table.Head(ctx, manifestStoreName("shop"), 0); err != nil || h.Version != 0 {
			t.Errorf("the list is still there: %v", err)
		}
	})
}

// A backup of a database that is damaged or mixed is refused, and leaves nothing in the database.
func TestBadBackupsOfADatabase(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.putText("old")
	monday := s.backUpTable()
	s.putText("new")
	tuesday := openBackup(t, s.backUpTable())
	mixed := func(change func(*Manifest)) []byte { // Monday's rows with Tuesday's manifest
		var out bytes.Buffer
		w := NewWriter(&out, *tuesday.Manifest)
		change(&w.Manifest)
		if err := errors.Join(w.zip.Copy(zipMember(t, openBackup(t, monday), databaseName)), w.writeManifest()); err != nil {
			t.Fatal(err)
		}
		return out.Bytes()
	}
	bad := map[string][]byte{
		"mixed": mixed(func(*Manifest) {}),
		"of another app": mixed(func(m *Manifest) {
			m.App, m.Stores, m.Database = "other", nil, openBackup(t, monday).Database
		}),
	}
	for at := 60; at < int(tuesday.Database.Bytes); at += 97 {
		raw := bytes.Clone(monday)
		raw[at] ^= 1
		bad[fmt.Sprint("byte ", at)] = raw
	}
	for name, raw := range bad {
		b, table := openBackup(t, raw), new(persisttest.Table)
		if err := b.Check(t.Context()); !errors.Is(err, ErrDamaged) {
			t.Errorf("%s: checking: %v; want ErrDamaged", name, err)
		}
		err := b.Fill(t.Context(), table, "b")
		if h, _ := table.Head(t.Context(), "shop", 0); !errors.Is(err, ErrDamaged) || h.Version != 0 {
			t.Errorf("%s: restoring: version %d, %v; want ErrDamaged", name, h.Version, err)
		}
	}
	fitting := mixed(func(m *Manifest) { m.Database = openBackup(t, monday).Database })
	if err := checkBackup(writeTempFile(t, "b", fitting)); !errors.Is(err, ErrSignature) {
		t.Errorf("mixed, with a list that fits: %v", err)
	}
	if err := tuesday.Fill(t.Context(), brokenDatabase{}, "b"); !errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, ErrDamaged) {
		t.Errorf("a database that goes away: %v", err)
	}
	if err := tuesday.Restore(t.Context(), t.TempDir()); err == nil {
		t.Error("a database is restored into a directory")
	}
}

// The apps shop and shop-admin shared a database. The backup of shop can be restored into a database that already has the other app's
// stores, but not into one with a store that may be its own.
func TestRestoreBesideAnotherApp(t *testing.T) {
	t.Parallel()
	b := openBackup(t, newSite(t).backUpTable())
	b.Database.Others = []string{"shop-admin"}
	for there, want := range map[string]error{"shop-admin": nil, manifestStoreName("shop-admin"): nil, "shop-unknown": persist.ErrExists, manifestStoreName("shop"): persist.ErrExists} {
		table := new(persisttest.Table)
		if err := table.Commit(t.Context(), there, &persist.Commit{Head: persist.Head{Version: 1, Sealed: []byte("head")}}); err != nil {
			t.Fatal(err)
		}
		if err := b.Fill(t.Context(), table, "b"); !errors.Is(err, want) {
			t.Errorf("beside %s: %v; want %v", there, err, want)
		}
	}
}

// A manifest with very many empty entries is refused before it is decoded, which would take forty times its size in memory.
func TestListOfEmptyEntries(t *testing.T) {
	raw := []byte(`{"stores":[` + strings.Repeat("{},", maxCommas+1) + `{}]}`)
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	_, err := ParseManifest(raw)
	runtime.ReadMemStats(&after)
	if took := after.TotalAlloc - before.TotalAlloc; !errors.Is(err, ErrDamaged) || took > 10*uint64(len(raw)) {
		t.Errorf("%d bytes of memory for a list of %d: %v", took, len(raw), err)
	}
}

// brokenDatabase is a database whose connection ends.
type brokenDatabase struct{}

func (brokenDatabase) Fill(_ context.Context, _ func(string) bool, read func(func([]persist.StoreCommit) error) error) error {
	return read(func([]persist.StoreCommit) error { return io.ErrUnexpectedEOF })
}

// A backup from release 0.5.0 can be restored. Its manifest still encodes to the same bytes, so that release can verify the signatures of
// file backups. The manifest of a database backup has a later format version, which tells that release to update.
func TestCompatibilityWithRelease050(t *testing.T) {
	t.Parallel()
	raw, err := os.ReadFile("testdata/0.5.0.backup")
	if err := errors.Join(err, checkBackup("testdata/0.5.0.backup")); err != nil {
		t.Fatal(err)
	}
	b, m := openBackup(t, raw), &machine{t: t, dir: t.TempDir()}
	if err := b.Restore(t.Context(), m.dir); err != nil {
		t.Fatal(err)
	}
	o := m.storeOptions("shop-log")
	o.Register, o.NoFreshnessUnsafe = nil, true
	store, err := persist.Open(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	defer store.Close()
	err = store.View(t.Context(), func(tx *persist.Tx) error {
		text, _, err := tx.Get([]byte("text"))
		if string(text) != "of 0.5.0" {
			t.Errorf("it has %q", text)
		}
		return err
	})
	if err != nil {
		t.Error(err)
	}
	then, err := listOf(b)
	if err := errors.Join(err, b.Sign(signer)); err != nil {
		t.Fatal(err)
	}
	if now, err := json.MarshalIndent(b.Manifest, "", " "); err != nil || !bytes.Equal(now, then) {
		t.Errorf("the same list is written as %s: %v", now, err)
	}
	list, err := listOf(openBackup(t, newSite(t).backUpTable()))
	if err := errors.Join(err, statefile.Read(list, 1, &struct{}{})); !errors.Is(err, statefile.ErrLater) {
		t.Errorf("the list of a database, for release 0.5.0: %v", err)
	}
}

// A backup can hold more stores than release 0.5.0 allowed, and a manifest of MaxStores fits the reader's limits. More stores
// are refused before any is copied.
func TestManyStoresInFiles(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	var out bytes.Buffer
	w := NewWriter(&out, Manifest{Cluster: api.ID{1}, Constraint: "C:aa"})
	if w.Fits(100_000) != nil || w.Fits(MaxStores+1) == nil {
		t.Error("Fits must accept 100,000 stores and refuse MaxStores+1")
	}
	const stores = maxOriginalEntries + 1
	for i := range stores {
		s := Store{Name: fmt.Sprintf("project-%064x", i), Register: fmt.Sprintf("functions/store/%064x", i), Version: 1, State: api.ID{1}, Bytes: 1, SHA256: api.ID{2}}
		if _, err := w.zip.CreateHeader(&zip.FileHeader{Name: storePrefix + s.Name}); err != nil {
			t.Fatal(err)
		}
		w.Stores = append(w.Stores, s)
	}
	if err := w.Close(signer, 1); err != nil {
		t.Fatal(err)
	}
	b := openBackup(t, out.Bytes())
	if len(b.Stores) != stores || b.Version != largeVersion {
		t.Errorf("%d stores in a list of version %d", len(b.Stores), b.Version)
	}
	const zip64 = 28 // extra bytes for each member in the directory of a ZIP64 file
	list, members := int(b.members[keyOf(manifestName)].size), out.Len()-bytes.Index(out.Bytes(), []byte("PK\x01\x02"))
	if 2*list/stores*MaxStores > MaxManifest || (members/stores+zip64)*MaxStores > maxDirectoryBytes {
		t.Errorf("%d stores take %d bytes in the list, and %d as members", stores, list, members)
	}
}
