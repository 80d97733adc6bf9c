package functions

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/claviger/claviger/enclave/functions/internal/catalog"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/internal/backup"
	"github.com/claviger/claviger/kds/api"
)

// backupOf makes a backup at a host, and reads it.
func backupOf(t *testing.T, h *Host) *backup.Backup {
	t.Helper()
	var out bytes.Buffer
	w, file := backup.NewWriter(&out, backup.Manifest{Cluster: api.ID{1}, Constraint: testRuntime}), filepath.Join(t.TempDir(), "b")
	if err := h.Backup(t.Context(), w); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(w.Close(ed25519.NewKeyFromSeed(make([]byte, 32)), 1), os.WriteFile(file, out.Bytes(), 0o600)); err != nil {
		t.Fatal(err)
	}
	b, err := backup.Open(file)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { b.Close() })
	return b
}

// inFiles returns a host that has had a project in files, and has ended.
func (s *testSite) inFiles(project string) *world {
	s.t.Helper()
	cfg := s.cfg
	cfg.Files, cfg.Table, cfg.Address = persisttest.NewFiles(), nil, ""
	w := &world{t: s.t, cfg: cfg, runner: s.runner, owner: s.owner, target: s.target}
	w.start()
	w.deploy(project, "v1", 1)
	call(s.t, w.client(project, "v1"), "put", "k", project)
	if err := w.host.Close(); err != nil {
		s.t.Fatal(err)
	}
	w.cfg.Table, w.cfg.Address = s.cfg.Table, "http://with-files"
	return w
}

// One host backs up the projects of all: also one that came from files and was never used since, and one that began anew. One register stands for all
// of them after a restore.
func TestBackupOfASite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, registers := newCountedSite(t, 2)
		call(t, s.deploys("plain", "v1", Settings{}), "put", "k", "plain")
		s.inFiles("anew") // and that host is lost
		c := s.balanced("anew", "v1")
		if _, err := c.DeployAnew(t.Context(), s.owner, "anew", []byte("v1"), 2, Settings{}); err != nil {
			t.Fatal(err)
		}
		call(t, c, "put", "k", "anew")
		moved := s.inFiles("moved")
		moved.start()
		synctest.Wait()

		b := backupOf(t, s.hosts[1].host)
		if b.Database.Stores != 4 || len(b.Left) != 0 || len(b.Stores) != 1 || b.Stores[0].Register != "functions/store/"+hostsID.String() {
			t.Fatalf("%d stores, with registers %+v, left out %+v", b.Database.Stores, b.Stores, b.Left)
		}
		projects := []string{"plain", "anew", "moved"}
		for _, project := range projects {
			call(t, s.balanced(project, "v1"), "put", "k", "lost")
		}
		s.deploys("later", "v1", Settings{})
		for _, w := range append(s.hosts, moved) {
			if err := w.host.Close(); err != nil {
				t.Fatal(err)
			}
		}
		table := new(persisttest.Table)
		n, _, err := registers.register(hostsID).Read(t.Context())
		if err := errors.Join(err, b.Fill(t.Context(), table, "b"), registers.register(hostsID).Swap(t.Context(), n+1, b.Stores[0].State)); err != nil {
			t.Fatal(err)
		}
		s.cfg.Table, s.hosts = table, nil
		s.join()
		for _, project := range projects {
			if got := call(t, s.balanced(project, "v1"), "get", "k"); got != `"`+project+`"` {
				t.Errorf("%s has %s", project, got)
			}
			call(t, s.balanced(project, "v1"), "put", "k", "goes on")
		}
		c = s.balanced("later", "v1")
		if _, err := c.DeployWith(t.Context(), s.owner, "later", []byte("v1"), 2, Settings{}); !errors.Is(err, ErrElsewhere) {
			t.Errorf("a project from after the backup: %v", err)
		}
		if _, err := c.DeployAnew(t.Context(), s.owner, "later", []byte("v1"), 2, Settings{}); err != nil {
			t.Error(err)
		}
	})
}

// A backup names the projects that it lacks: one that the database hides, and one whose files do not move, at whichever host it is made.
func TestBackupOfASiteNamesWhatItLacks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 1)
		s.deploys("whole", "v1", Settings{})
		s.deploys("hidden", "v1", Settings{})
		hidden, stuck := storeName(s.project("hidden")), storeName(s.project("stuck"))
		if err := s.cfg.Table.Remove(t.Context(), hidden); err != nil {
			t.Fatal(err)
		}
		w := s.inFiles("stuck")
		disk := w.cfg.Files.(*persisttest.Files)
		whole := disk.Bytes(stuck + ".a")
		disk.Set(stuck+".a", whole[:100])
		w.start()
		synctest.Wait()
		lacks := func(h *Host, want map[string]string) {
			t.Helper()
			b := backupOf(t, h)
			for _, l := range b.Left {
				if want[l.Name] == "" || !strings.Contains(l.Reason, want[l.Name]) {
					t.Errorf("left out: %+v", l)
				}
			}
			if len(b.Left) != len(want) || b.Database.Stores+len(b.Left) != 4 {
				t.Errorf("%d stores, left out %+v", b.Database.Stores, b.Left)
			}
		}
		lacks(s.host0(), map[string]string{hidden: "missing in the database", stuck: "files of the host at http://with-files"})
		lacks(w.host, map[string]string{hidden: "missing in the database", stuck: "files of this host"})
		disk.Set(stuck+".a", whole)
		lacks(w.host, map[string]string{hidden: "missing in the database"})
		lacks(s.host0(), map[string]string{hidden: "missing in the database"})
	})
}

// A host is lost with a project in its files. Backups name the project until another host takes that address.
func TestBackupAfterTheLossOfAHostWithFiles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 1)
		w := s.inFiles("lost")
		w.cfg.Files.(*persisttest.Files).Set(storeName(s.project("lost"))+".a", []byte("damaged"))
		for _, left := range []int{1, 0} {
			w.start()
			synctest.Wait()
			if err := w.host.Close(); err != nil {
				t.Fatal(err)
			}
			if b := backupOf(t, s.host0()); len(b.Left) != left {
				t.Errorf("left out %+v, want %d", b.Left, left)
			}
			w.cfg.Files = persisttest.NewFiles()
		}
	})
}

// A host has got a database while it serves, and its project has not moved yet. Another host names it. The host itself moves it, and goes on to serve it.
func TestBackupDuringAMove(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 1)
		w := s.inFiles("p")
		w.cfg.Table, w.cfg.Address = nil, ""
		w.start()
		call(t, w.client("p", "v1"), "get", "k")
		next, err := w.host.MoveTo(t.Context(), s.cfg.Table, "http://with-files", func() error { return nil })
		if err != nil {
			t.Fatal(err)
		}
		defer next.Close()
		synctest.Wait()
		if b := backupOf(t, s.host0()); len(b.Left) != 1 || b.Database.Stores != 1 {
			t.Errorf("at another host: %d stores, left out %+v", b.Database.Stores, b.Left)
		}
		if b := backupOf(t, next); len(b.Left) != 0 || b.Database.Stores != 2 {
			t.Errorf("at the host: %d stores, left out %+v", b.Database.Stores, b.Left)
		}
		w.host = next
		if got := call(t, w.client("p", "v1"), "get", "k"); got != `"p"` {
			t.Errorf("it has %s", got)
		}
	})
}

// A deployment is refused, because the project is at a host that does not belong to the site. The site lacks nothing then. Otherwise any owner could
// let all its backups fail.
func TestBackupAfterARefusedDeployment(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 1)
		s.inFiles("apart")
		if _, err := s.balanced("apart", "v1").DeployWith(t.Context(), s.owner, "apart", []byte("v1"), 2, Settings{}); !errors.Is(err, ErrElsewhere) {
			t.Fatal(err)
		}
		if b := backupOf(t, s.host0()); len(b.Left) != 0 {
			t.Errorf("left out %+v", b.Left)
		}

		// A project whose card is as empty is still missed, because the heads know it.
		s.deploys("hidden", "v1", Settings{})
		id := s.project("hidden")
		if err := errors.Join(s.host0().pool.Site().Write(wire.ProjectID(id), &catalog.Entry{}), s.cfg.Table.Remove(t.Context(), storeName(id))); err != nil {
			t.Fatal(err)
		}
		if b := backupOf(t, s.host0()); len(b.Left) != 1 || b.Left[0].Name != storeName(id) {
			t.Errorf("left out %+v", b.Left)
		}
	})
}

// A move that is called off leaves the host outside of the site. The site's backups do not miss its projects.
func TestBackupAfterAMoveWasCalledOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 1)
		w := s.inFiles("p")
		w.cfg.Table, w.cfg.Address = nil, ""
		w.start()
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		_, err := w.host.MoveTo(ctx, s.cfg.Table, "http://with-files", func() error {
			cancel() // its time is up, too
			return errAway
		})
		if !errors.Is(err, errAway) {
			t.Fatal(err)
		}
		if b := backupOf(t, s.host0()); len(b.Left) != 0 {
			t.Errorf("left out %+v", b.Left)
		}
	})
}
