package app_test

import (
	"context"
	"errors"
	"os"
	"strings"
	"testing"

	"github.com/claviger/claviger/enclave/app"
	"github.com/claviger/claviger/enclave/app/apptest"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// newStartCountingApp returns an app that counts its starts in a map.
func newStartCountingApp(site *apptest.Site, table persist.Table, name, mapName string, starts *int) app.Config {
	return app.Config{Name: name, Cluster: site.ClusterFile(), Table: table, Start: func(ctx context.Context, a *app.App) error {
		m, err := a.Map(ctx, mapName)
		if err != nil {
			return err
		}
		return m.Update(ctx, func(tx *persist.Tx) error {
			marks, _, err := tx.Get([]byte("starts"))
			*starts = len(marks) + 1
			return errors.Join(err, tx.Put([]byte("starts"), make([]byte, *starts)))
		})
	}}
}

// Two apps share a directory or database, and their app and map names join to the same store name. Each must keep its own data.
func TestStoreNameConflictBetweenApps(t *testing.T) {
	t.Parallel()
	site := apptest.New(t)
	for _, c := range []struct {
		table         persist.Table
		first, second [2]string // app and map
	}{
		{nil, [2]string{"shop", "orders"}, [2]string{"shop-orders", ""}},
		{nil, [2]string{"mail-in", ""}, [2]string{"mail", "in"}},
		{new(persisttest.Table), [2]string{"a-b", "c"}, [2]string{"a", "b-c"}},
	} {
		m := site.Machine(c.first[0])
		var first, second int
		one, other := newStartCountingApp(site, c.table, c.first[0], c.first[1], &first), newStartCountingApp(site, c.table, c.second[0], c.second[1], &second)
		m.Start(one).Stop()
		running := m.Start(one)
		m.Start(other).Stop()
		running.Stop()
		m.Start(other).Stop()
		m.Start(one).Stop()
		if first != 3 || second != 2 {
			t.Errorf("%v has counted %d starts of 3, and %v %d of 2", c.first, first, c.second, second)
		}
		one.Version = "next" // another build of the same app must not begin anew under the fallback name
		if err := m.Refused(one); !errors.Is(err, persist.ErrWrongKey) {
			t.Errorf("another build of %v: %v", c.first, err)
		}
	}
}

func TestMissingDataNamesItsFolder(t *testing.T) {
	t.Parallel()
	site := apptest.New(t)
	m, cfg := site.Machine("m"), newStartCountingApp(site, nil, "notes", "", new(int))
	m.Start(cfg).Stop()
	if err := os.RemoveAll(m.Dir()); err != nil {
		t.Fatal(err)
	}
	if err := m.Refused(cfg); !strings.Contains(err.Error(), "CLAVIGER_DATA") || !strings.Contains(err.Error(), m.Dir()) {
		t.Errorf("the error does not say where the app has looked: %v", err)
	}
}
