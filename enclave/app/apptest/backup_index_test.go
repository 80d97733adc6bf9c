package apptest_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/claviger/claviger/enclave/app"
	"github.com/claviger/claviger/enclave/app/apptest"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/enclave/persist/postgres/postgrestest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// The app's code never opens the index, and only the old build can hand it over.
func TestIndexInFilesIsHandedOverWithTheMaps(t *testing.T) {
	t.Parallel()
	site, first, next := apptest.New(t), app.Config{Name: "shop"}, app.Config{Name: "shop", Version: "2"}
	m := site.Machine("m")
	running := startUntilReady(m, first)
	appendToMap(t, running.App, "orders", "kept")
	wantLeftOut(t, backUp(t, m))
	running.Stop()

	policy := site.Policy(first, next)
	policy.Inherit(first)
	running = startUntilReady(m, first)
	appendToMap(t, running.App, "orders", "")
	running.Stop()

	next.Policy = policy.Constraint()
	startUntilReady(m, next)
	wantLeftOut(t, backUp(t, m))
}

// The policy has no register for the index yet, so opening it would create an empty one.
func TestHandoverDoesNotHideADeletedIndex(t *testing.T) {
	t.Parallel()
	site, shop := apptest.New(t), app.Config{Name: "shop"}
	m := site.Machine("m")
	running := startUntilReady(m, shop)
	appendToMap(t, running.App, "", "kept")
	appendToMap(t, running.App, "orders", "deleted")
	wantLeftOut(t, backUp(t, m))
	running.Stop()
	for _, file := range []string{"shop-orders.a", "shop-claviger-maps.a"} {
		if err := os.Remove(filepath.Join(m.Dir(), file)); err != nil {
			t.Fatal(err)
		}
	}

	site.Policy(shop).Inherit(shop)
	startUntilReady(m, shop)
	wantLeftOut(t, backUp(t, m), "shop-claviger-maps")
}

func TestIndexInFilesMigratesAtAStart(t *testing.T) {
	t.Parallel()
	site, shop := apptest.New(t), app.Config{Name: "shop"}
	m := site.Machine("m")
	running := startUntilReady(m, shop)
	appendToMap(t, running.App, "orders", "kept")
	wantLeftOut(t, backUp(t, m))
	running.Stop()

	shop.Table = new(persisttest.Table)
	appendToMap(t, startUntilReady(m, shop).App, "orders", "")
	other := site.Machine("other")
	startUntilReady(other, shop)
	wantLeftOut(t, backUp(t, other))
}

// The index is open, and migrates within the migration of the first map.
func TestIndexInFilesMovesWhileTheAppServes(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	url := postgrestest.Start(t).URL()
	m := apptest.New(t).Machine("m")
	a := startUntilReady(m, app.Config{Name: "shop"}).App
	appendToMap(t, a, "books", "kept")
	wantLeftOut(t, backUp(t, m))
	appendToMap(t, a, "added", "kept")

	if news := orderMove(t.Context(), m, url); !news.Ended || news.Moved != news.Of || news.Reason != "" {
		t.Fatalf("migration = %+v, want it finished with all stores", news)
	}
	wantLeftOut(t, backUp(t, m))
}
