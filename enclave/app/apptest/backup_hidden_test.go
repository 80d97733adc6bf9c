package apptest_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/claviger/claviger/enclave/app"
	"github.com/claviger/claviger/enclave/app/apptest"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/internal/backup"
)

// hidingTable is a database that denies having some of its stores.
type hidingTable struct {
	*persisttest.Table
	hidden atomic.Value // []string
}

func (h *hidingTable) hide(stores ...string) { h.hidden.Store(stores) }

func (h *hidingTable) hiddenStores() []string {
	stores, _ := h.hidden.Load().([]string)
	return stores
}

func (h *hidingTable) Head(ctx context.Context, store string, version uint64) (persist.Head, error) {
	if slices.Contains(h.hiddenStores(), store) {
		return persist.Head{}, nil
	}
	return h.Table.Head(ctx, store, version)
}

func (h *hidingTable) Snapshot(ctx context.Context) (persist.Snapshot, error) {
	shown := h.Clone()
	for _, store := range h.hiddenStores() {
		if err := shown.Remove(ctx, store); err != nil {
			return nil, err
		}
	}
	return shown.Snapshot(ctx)
}

func wantLeftOut(t *testing.T, b *backup.Backup, want ...string) {
	t.Helper()
	var got []string
	for _, l := range b.Left {
		got = append(got, l.Name)
	}
	if !slices.Equal(got, want) {
		t.Errorf("the backup leaves out %+v, want %q", b.Left, want)
	}
}

// The instance that makes the backups has opened none of the maps.
func TestDatabaseCannotHideAMapFromABackup(t *testing.T) {
	t.Parallel()
	const maps = 100
	table := &hidingTable{Table: new(persisttest.Table)}
	site, shop := apptest.New(t), app.Config{Name: "shop", Table: table}
	writer := site.Machine("writer").Start(shop)
	for i := range maps {
		appendToMap(t, writer.App, fmt.Sprint("m", i), "data")
	}
	writer.Stop()

	first := site.Machine("first")
	startUntilReady(first, shop)
	table.hide("shop-m57")
	b := backUp(t, first)
	wantLeftOut(t, b, "shop-m57")
	if len(b.Stores) != maps { // with the index
		t.Errorf("the backup has %d stores, want %d", len(b.Stores), maps)
	}
	table.hide()
	wantLeftOut(t, backUp(t, first))

	second := site.Machine("second")
	table.hide("shop-m57", "shop-claviger-maps")
	startUntilReady(second, shop)
	wantLeftOut(t, backUp(t, second), "shop-claviger-maps")
}

// Maps in files are not in the index, like those of earlier releases. A backup migrates them, and App.Map never returns them.
func TestBackupRecordsTheMapsThatItFinds(t *testing.T) {
	t.Parallel()
	site, shop := apptest.New(t), app.Config{Name: "shop"}
	first, second := site.Machine("first"), site.Machine("second")
	running := first.Start(shop)
	appendToMap(t, running.App, "old", "data")
	running.Stop()
	table := &hidingTable{Table: new(persisttest.Table)}
	shop.Table = table
	startUntilReady(first, shop)
	wantLeftOut(t, backUp(t, first))

	table.hide("shop-old")
	startUntilReady(second, shop)
	wantLeftOut(t, backUp(t, second), "shop-old")
}

func TestLostIndexStopsOnlyNewMaps(t *testing.T) {
	t.Parallel()
	table := new(persisttest.Table)
	site, shop := apptest.New(t), app.Config{Name: "shop", Table: table}
	running := site.Machine("m").Start(shop)
	appendToMap(t, running.App, "orders", "kept")
	running.Stop()
	if err := table.Remove(t.Context(), "shop-claviger-maps"); err != nil {
		t.Fatal(err)
	}

	a := site.Machine("m").Start(shop).App
	if got := appendToMap(t, a, "orders", ""); got != "kept" {
		t.Errorf("the existing map has %q, want kept", got)
	}
	for range 2 {
		if _, err := a.Map(t.Context(), "new"); err == nil || !strings.Contains(err.Error(), "--accept") {
			t.Errorf("a new map without the index: got %v, want the command that accepts an empty index", err)
		}
	}
}

func TestBackupOfAnOutdatedCloneLeavesItOut(t *testing.T) {
	t.Parallel()
	site, shop := apptest.New(t), app.Config{Name: "shop"}
	forgotten, next := site.Machine("forgotten"), site.Machine("next")
	outdated := startUntilReady(forgotten, shop)
	appendToMap(t, outdated.App, "orders", "old")
	if err := os.CopyFS(next.Dir(), os.DirFS(forgotten.Dir())); err != nil {
		t.Fatal(err)
	}
	appendToMap(t, next.Start(shop).App, "orders", "new")

	// The outdated app ends as soon as it notices, so its only map is either reported, or there is no backup.
	var file strings.Builder
	err := backup.Fetch(t.Context(), forgotten.Dir(), "", backup.Request{}, &file)
	if err == nil && !strings.Contains(file.String(), `"left_out"`) {
		t.Error("the outdated app has made a backup that looks complete")
	}
	if err := outdated.Wait(); !errors.Is(err, persist.ErrConflict) {
		t.Errorf("the outdated app has ended with %v, want ErrConflict", err)
	}
}
