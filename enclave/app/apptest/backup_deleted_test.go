package apptest_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/claviger/claviger/enclave/app"
	"github.com/claviger/claviger/enclave/app/apptest"
)

// The app does not ask for its maps after the restart, so only the backup can notice that one is gone.
func TestBackupReportsDeletedFiles(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		deleted []string
		left    string
	}{
		"a named map":         {[]string{"shop-orders"}, "shop-orders"},
		"the app's own map":   {[]string{"shop"}, "shop"},
		"a map and the index": {[]string{"shop-orders", "shop-claviger-maps"}, "shop-claviger-maps"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			m, shop := apptest.New(t).Machine("m"), app.Config{Name: "shop"}
			running := startUntilReady(m, shop)
			for _, name := range []string{"", "orders", "stock"} {
				appendToMap(t, running.App, name, "data")
			}
			wantLeftOut(t, backUp(t, m))
			running.Stop()
			for _, store := range c.deleted {
				if err := os.Remove(filepath.Join(m.Dir(), store+".a")); err != nil {
					t.Fatal(err)
				}
			}

			startUntilReady(m, shop)
			for range 2 {
				b := backUp(t, m)
				wantLeftOut(t, b, c.left)
				if len(b.Left) == 1 && !strings.Contains(b.Left[0].Reason, "--accept") {
					t.Errorf("the reason is %q, want the command that gives the store up", b.Left[0].Reason)
				}
			}
		})
	}
}

// Only backups use the index of an app in files, so its loss must not stop the app.
func TestAppInFilesWorksWithoutItsIndex(t *testing.T) {
	t.Parallel()
	m, shop := apptest.New(t).Machine("m"), app.Config{Name: "shop"}
	running := startUntilReady(m, shop)
	appendToMap(t, running.App, "orders", "kept")
	backUp(t, m)
	running.Stop()
	if err := os.Remove(filepath.Join(m.Dir(), "shop-claviger-maps.a")); err != nil {
		t.Fatal(err)
	}

	a := startUntilReady(m, shop).App
	appendToMap(t, a, "new", "data")
	if got := appendToMap(t, a, "orders", ""); got != "kept" {
		t.Errorf("the existing map has %q, want kept", got)
	}
}
