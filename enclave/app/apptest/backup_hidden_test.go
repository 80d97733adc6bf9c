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

	"golang.org/x/sync/errgroup"

	"github.com/claviger/claviger/enclave/app"
	"github.com/claviger/claviger/enclave/app/apptest"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/internal/backup"
	"github.com/claviger/claviger/kds/api"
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

// The map is not in the index, like those of earlier releases, and the app does not ask for it again.
func TestBackupRecordsTheMapsThatItFinds(t *testing.T) {
	t.Parallel()
	site, shop := apptest.New(t), app.Config{Name: "shop"}
	first, second := site.Machine("first"), site.Machine("second")
	running := first.Start(shop)
	appendToMap(t, running.App, "old", "data")
	running.Stop()
	table := &hidingTable{Table: new(persisttest.Table)}
	shop.Table = tableWithoutIndex{table.Table}
	running = first.Start(shop)
	appendToMap(t, running.App, "old", "")
	running.Stop()

	shop.Table = table
	startUntilReady(first, shop)
	wantLeftOut(t, backUp(t, first))
	table.hide("shop-old")
	startUntilReady(second, shop)
	wantLeftOut(t, backUp(t, second), "shop-old")
}

// tableWithoutIndex is a database that refuses to store the index.
type tableWithoutIndex struct{ *persisttest.Table }

func (w tableWithoutIndex) Commit(ctx context.Context, store string, c *persist.Commit) error {
	if store == "shop-claviger-maps" {
		return errors.New("refused")
	}
	return w.Table.Commit(ctx, store, c)
}

// No backup has seen the map in the database, and the app has not asked for it since it was in files.
func TestMigrationRecordsAMap(t *testing.T) {
	t.Parallel()
	site, shop := apptest.New(t), app.Config{Name: "shop"}
	policy := site.Policy(shop)
	shop.Policy = policy.Constraint()
	first, second := site.Machine("first"), site.Machine("second")
	running := first.Start(shop)
	appendToMap(t, running.App, "", "data")
	appendToMap(t, running.App, "old", "data")
	if _, err := running.App.Key(t.Context(), "k", "aes-256"); err != nil {
		t.Fatal(err)
	}
	running.Stop()
	policy.Rotate() // so the next start opens every map
	table := &hidingTable{Table: new(persisttest.Table)}
	shop.Table = table
	startUntilReady(first, shop).Stop()

	table.hide("shop-old")
	startUntilReady(second, shop)
	wantLeftOut(t, backUp(t, second), "shop-old")
}

// Recording a map is no change by the handler that has asked for it.
func TestIndexIsNoEffectOfAMessage(t *testing.T) {
	t.Parallel()
	var running *apptest.Running
	fail := func(ctx context.Context, _ *app.Tx, _ *app.Letter) error {
		_, err := running.App.Map(ctx, "new")
		return errors.Join(err, errors.New("failed"))
	}
	shop := app.Config{Name: "shop", Table: new(persisttest.Table), Topics: map[string]app.Topic{"fail": {Handle: fail}}}
	running = apptest.New(t).Machine("m").Start(shop)
	if _, err := running.Client().Call(t.Context(), "fail", nil); err == nil || !strings.Contains(err.Error(), "nothing happened") {
		t.Errorf("a failed message that has only opened a map: got %v, want that nothing happened", err)
	}
}

// The app's maps have taken the last registers, as they could before there was an index.
func TestAppWorksWithoutRoomForTheIndex(t *testing.T) {
	t.Parallel()
	site, shop := apptest.New(t), app.Config{Name: "shop", Table: new(persisttest.Table)}
	policy := site.Policy(shop)
	shop.Policy = policy.Constraint()
	m := site.Machine("m")
	running := startUntilReady(m, shop)
	appendToMap(t, running.App, "", "data")
	if _, err := running.App.Key(t.Context(), "k", "aes-256"); err != nil {
		t.Fatal(err)
	}
	leaveOneRegister(t, running.App)
	appendToMap(t, running.App, "last", "kept")
	wantLeftOut(t, backUp(t, m), "shop-claviger-maps")
	running.Stop()

	policy.Rotate()
	if got := appendToMap(t, startUntilReady(m, shop).App, "last", ""); got != "kept" {
		t.Errorf("the map has %q after a rotation, want kept", got)
	}
}

func leaveOneRegister(t *testing.T, a *app.App) {
	count, err := a.Cluster.CountRegisters(t.Context(), api.RegisterCountRequest{Constraint: a.Policy})
	if err != nil {
		t.Fatal(err)
	}
	var group errgroup.Group
	group.SetLimit(1024)
	for i := range count.Limit - count.Registers - 1 {
		group.Go(func() error {
			r, err := a.Cluster.Register(a.Policy, fmt.Sprint("filler/", i))
			if err != nil {
				return err
			}
			return r.Swap(t.Context(), 1, [32]byte{1})
		})
	}
	if err := group.Wait(); err != nil {
		t.Fatal(err)
	}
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
		t.Fatal("the outdated app has made a backup that looks complete")
	}
	if err := outdated.Wait(); !errors.Is(err, persist.ErrConflict) {
		t.Errorf("the outdated app has ended with %v, want ErrConflict", err)
	}
}
