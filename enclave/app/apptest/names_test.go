package apptest_test

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/claviger/claviger/enclave/app"
	"github.com/claviger/claviger/enclave/app/apptest"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/internal/backup"
	"github.com/claviger/claviger/internal/workload/stores"
)

// startUntilReady starts an app, and waits until it takes backups.
func startUntilReady(m *apptest.Machine, cfg app.Config) *apptest.Running {
	ready := watchLog(&cfg, "msg=ready")
	running := m.Start(cfg)
	<-ready
	return running
}

// backUp takes a backup of the app that has started last, as 'claviger backup create' does.
func backUp(t *testing.T, m *apptest.Machine) *backup.Backup {
	t.Helper()
	names, err := stores.InDirectory(m.Dir())
	f, cerr := os.Create(filepath.Join(t.TempDir(), "b"))
	if err := errors.Join(err, cerr); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(backup.Fetch(t.Context(), m.Dir(), "", backup.Request{Stores: names}, f), f.Close()); err != nil {
		t.Fatal(err)
	}
	b, err := backup.Open(f.Name())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = b.Close() })
	return b
}

// The app "shop-orders" has taken the store name that the map "orders" of the app "shop" would get, so that map uses a fallback name. Both
// must keep their data through a rotation, a backup and restore, and a migration to a database.
func TestLifecycleOfAFallbackStoreName(t *testing.T) {
	t.Parallel()
	site, first, shop := apptest.New(t), app.Config{Name: "shop-orders"}, app.Config{Name: "shop"}
	m, p := site.Machine("m"), site.Policy(shop)
	shop.Policy = p.Constraint()
	use := func(m *apptest.Machine, cfg app.Config, name, put, want string) {
		t.Helper()
		running := m.Start(cfg)
		defer running.Stop()
		if got := appendToMap(t, running.App, name, put); got != want {
			t.Fatalf("map %q of %s has %q, want %q", name, cfg.Name, got, want)
		}
	}
	use(m, first, "", "first", "first")
	use(m, shop, "orders", "a", "a")

	p.Rotate()
	rotating := shop
	moved := watchLog(&rotating, "all stores have moved")
	running := m.Start(rotating)
	<-moved
	if err := p.Retire(); err != nil {
		t.Fatal(err)
	}
	running.Stop()
	use(m, shop, "orders", "b", "ab")

	next := site.Machine("next")
	for _, cfg := range []app.Config{first, shop} {
		running := startUntilReady(m, cfg)
		b := backUp(t, m)
		running.Stop()
		want := map[string]int{first.Name: 1, shop.Name: 2}[cfg.Name] // a named map comes with the index
		if len(b.Stores) != want || len(b.Left) != 0 {
			t.Errorf("the backup of %s has %+v, and leaves out %+v", cfg.Name, b.Stores, b.Left)
		}
		if err := b.Restore(t.Context(), next.Dir()); err != nil { // the owner files are not restored
			t.Fatal(err)
		}
	}
	use(next, shop, "orders", "c", "abc")
	use(next, first, "", "!", "first!")

	table := new(persisttest.Table)
	first.Table, shop.Table = table, table
	use(next, shop, "orders", "d", "abcd")
	use(next, first, "", "!", "first!!")
	use(site.Machine("third"), shop, "orders", "", "abcd")
}

// A forged owner file that names another app must not hide a map from its app, a backup or a rotation.
func TestForgedOwnerFileHidesNoMap(t *testing.T) {
	t.Parallel()
	site, shop := apptest.New(t), app.Config{Name: "shop"}
	m, p := site.Machine("m"), site.Policy(shop)
	shop.Policy = p.Constraint()
	forge := func() {
		if err := os.WriteFile(filepath.Join(m.Dir(), "shop-orders.owner"), []byte("shop-orders\n"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	running := m.Start(shop)
	appendToMap(t, running.App, "", "own")
	appendToMap(t, running.App, "orders", "kept")
	running.Stop()

	forge()
	running = startUntilReady(m, shop)
	if b := backUp(t, m); len(b.Stores) != 3 || len(b.Left) != 0 { // with the index
		t.Errorf("the backup has %d of 3 maps, and leaves out %+v", len(b.Stores), b.Left)
	}
	running.Stop()

	forge()
	p.Rotate()
	rotating := shop
	moved := watchLog(&rotating, "all stores have moved")
	running = m.Start(rotating)
	<-moved
	if err := p.Retire(); err != nil {
		t.Fatal(err)
	}
	running.Stop()

	forge()
	if got := appendToMap(t, m.Start(shop).App, "orders", ""); got != "kept" {
		t.Errorf("the map has %q", got)
	}
	if names, err := stores.InDirectory(m.Dir()); err != nil || len(names) != 3 {
		t.Errorf("the stores are %q: %v", names, err)
	}
}
