package functions

import (
	"io"
	"os"
	"path/filepath"
	"sync"
	"testing"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/internal/catalog"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/internal/backup"
)

// A project that was copied into the directory is not in the host's list until its first use.
func TestBackupFindsAnUnlistedProject(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	w := newTestHost(t, func(c *Config) { c.Files = persist.Dir(dir) })
	w.deploy("p", "v1", 1)
	if err := os.Remove(filepath.Join(dir, catalog.ListFile)); err != nil {
		t.Fatal(err)
	}
	w.restart()
	if b := takeBackup(t, w.host); len(b.Stores) != 1 {
		t.Errorf("the backup has %+v and leaves out %+v, want the project", b.Stores, b.Left)
	}
}

// A clone has advanced the register of a project that is open here.
func TestBackupLeavesOutAnOutdatedProject(t *testing.T) {
	t.Parallel()
	var registers sync.Map
	registerOf := func(id client.ProjectID) persist.Register {
		r, _ := registers.LoadOrStore(id, new(persisttest.Register))
		return r.(persist.Register)
	}
	w := newTestHost(t, func(c *Config) {
		c.NoFreshnessUnsafe = false
		c.Registers = registerOf
	})
	w.deploy("p", "v1", 1)
	mustCall(t, w.client("p", "v1"), "put", "password", "old")
	register := registerOf(w.projectID("p"))
	version, _, err := register.Read(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if err := register.Swap(t.Context(), version+1, [32]byte{1}); err != nil {
		t.Fatal(err)
	}

	for range 2 { // the second backup finds the store stopped
		b := backup.NewWriter(io.Discard, backup.Manifest{})
		if err := w.host.Backup(t.Context(), b); err != nil {
			t.Fatal(err)
		}
		if len(b.Stores) != 0 || len(b.Left) != 1 {
			t.Errorf("the backup has %+v and leaves out %+v, want the project left out", b.Stores, b.Left)
		}
	}
}
