package backup

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/internal/durable"
)

func TestCreateRejectsPipesAndHidesPasswords(t *testing.T) {
	t.Parallel()
	if err := createBackup(t.Context(), nil, t.TempDir(), "-", "", nil); !isUsage(err) || !strings.Contains(err.Error(), "pipe") {
		t.Errorf("back up to standard output: got %v, want a usage error about pipes", err)
	}
	for _, arg := range []string{"host=db password=Hidden", "jdbc:postgresql://db/shop?password=Hidden", "POSTGRES://shop:Hidden@db/shop"} {
		if !isDatabase(arg) || strings.Contains(redactDatabaseURL(arg), "Hidden") {
			t.Errorf("%s is taken for a directory, or shown as %s", arg, redactDatabaseURL(arg))
		}
	}
}

func TestSweepRemovesOnlyAbandonedRestores(t *testing.T) {
	t.Parallel()
	dir, old := t.TempDir(), time.Now().Add(-2*durable.Abandoned)
	abandoned, recent := filepath.Join(dir, ".restoring-1"), filepath.Join(dir, ".restoring-2")
	if err := errors.Join(os.Mkdir(abandoned, 0o700), os.Mkdir(recent, 0o700), os.Chtimes(abandoned, old, old)); err != nil {
		t.Fatal(err)
	}
	if left := sweepRestores(dir); len(left) != 1 || left[0] != recent || listDirectory(t, dir) != ".restoring-2" {
		t.Errorf("sweepRestores = %q, and the directory contains %q; want only .restoring-2 in both", left, listDirectory(t, dir))
	}
}
