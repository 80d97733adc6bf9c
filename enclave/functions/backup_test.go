package functions

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/internal/catalog"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/internal/backup"
	"github.com/claviger/claviger/kds/api"
)

// A backup is a consistent snapshot of all projects, even while callers write and there are more projects than MaxOpen. Callers
// write each order to project 0 and then to project 1, so the backup must have no order that is only in project 1. A project with
// damaged files is left out, and does not affect the others.
func TestBackupIsConsistentDuringCalls(t *testing.T) {
	t.Parallel()
	const projects, callers = 6, 3
	registers, mu := map[client.ProjectID]*persisttest.Register{}, sync.Mutex{}
	w := newTestHost(t, func(c *Config) {
		c.MaxOpen, c.NoFreshnessUnsafe = 3, false
		c.Registers = func(id client.ProjectID) persist.Register {
			mu.Lock()
			defer mu.Unlock()
			if registers[id] == nil {
				registers[id] = new(persisttest.Register)
			}
			return registers[id]
		}
	})
	name := func(i int) string { return fmt.Sprint("p", i) }
	for i := range projects {
		w.deploy(name(i), "v1", 1)
		mustCall(t, w.client(name(i), "v1"), "put", "first", name(i))
	}
	// Damage the files of the last project.
	damaged := storeName(w.projectID(name(projects - 1)))
	disk := w.cfg.Files.(*persisttest.Files)
	raw := disk.Bytes(damaged + ".a")
	for at := 4 * 4096; at < len(raw); at += 4096 {
		raw[at] ^= 1
	}
	mustCall(t, w.client(name(0), "v1"), "get", "first") // opening three other projects closes the damaged one
	mustCall(t, w.client(name(1), "v1"), "get", "first")
	mustCall(t, w.client(name(2), "v1"), "get", "first")
	disk.Set(damaged+".a", raw)

	// Take the backup while the callers write.
	ctx, stop := context.WithCancel(t.Context())
	var running, begun sync.WaitGroup
	begun.Add(callers)
	for caller := range callers {
		first, second := w.client(name(0), "v1"), w.client(name(1), "v1")
		running.Go(func() {
			for n := 0; ctx.Err() == nil; n++ {
				key := fmt.Sprintf("order/%d/%d", caller, n)
				for _, c := range []*client.Client{first, second} {
					if _, err := c.Call(context.WithoutCancel(ctx), "put", args(key, "1")); err != nil {
						t.Errorf("a call beside the backup: %v", err)
						return
					}
				}
				if n == 0 {
					begun.Done()
				}
			}
		})
	}
	begun.Wait()
	var out bytes.Buffer
	b := backup.NewWriter(&out, backup.Manifest{Cluster: api.ID{1}, Constraint: testRuntime})
	err := w.host.Backup(t.Context(), b)
	stop()
	running.Wait()
	if err == nil {
		err = b.Close(ed25519.NewKeyFromSeed(make([]byte, 32)), 1)
	}
	if err != nil {
		t.Fatal(err)
	}
	if len(b.Stores) != projects-1 || len(b.Left) != 1 || b.Left[0].Name != damaged || !strings.Contains(b.Left[0].Reason, "damaged") {
		t.Fatalf("the backup has %d stores and omits %+v, want only the damaged project omitted", len(b.Stores), b.Left)
	}

	// Restore it on another machine.
	file, dir := filepath.Join(t.TempDir(), "b"), t.TempDir()
	if err := os.WriteFile(file, out.Bytes(), 0o600); err != nil {
		t.Fatal(err)
	}
	read, err := backup.Open(file)
	if err != nil {
		t.Fatal(err)
	}
	defer read.Close()
	if err := read.Restore(t.Context(), dir); err != nil {
		t.Fatal(err)
	}
	accepted := map[client.ProjectID]*persisttest.Register{} // as if operators had accepted each restored state
	for _, s := range read.Stores {
		id, err := client.ParseProjectID(strings.TrimPrefix(s.Register, "functions/store/"))
		if err != nil {
			t.Fatal(err)
		}
		accepted[id] = new(persisttest.Register)
		if err := accepted[id].Swap(t.Context(), 1, s.State); err != nil {
			t.Fatal(err)
		}
	}
	mu.Lock()
	registers = accepted
	mu.Unlock()
	w.cfg.Files, w.cfg.MaxOpen = persist.Dir(dir), 64
	w.restart()
	for i := range projects - 1 {
		if got := mustCall(t, w.client(name(i), "v1"), "get", "first"); got != `"`+name(i)+`"` {
			t.Errorf("restored project %d has the value %s, want its own name", i, got)
		}
	}
	hasOrder := func(project, caller, n int) bool {
		return mustCall(t, w.client(name(project), "v1"), "get", fmt.Sprintf("order/%d/%d", caller, n)) != "null"
	}
	for caller := range callers {
		n := 0
		for ; hasOrder(1, caller, n); n++ {
			if !hasOrder(0, caller, n) {
				t.Errorf("order %d of caller %d is in the second project only", n, caller)
			}
		}
		if n == 0 {
			t.Errorf("the orders of caller %d are not there", caller)
		}
	}
	expectRefusal(t, w.client(name(projects-1), "v1"), client.CodeProjectNotFound, "get", "first")
}

// takeBackup makes a backup at a host, and reads it.
func takeBackup(t *testing.T, h *Host) *backup.Backup {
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

// newStoppedFileHost deploys a project on a host that uses files, and stops that host. At its next start, the host joins the site.
func (s *testSite) newStoppedFileHost(project string) *testHost {
	s.t.Helper()
	cfg := s.cfg
	cfg.Files, cfg.Table, cfg.Address = persisttest.NewFiles(), nil, ""
	w := &testHost{t: s.t, cfg: cfg, runner: s.runner, owner: s.owner, target: s.target}
	w.startHost()
	w.deploy(project, "v1", 1)
	mustCall(s.t, w.client(project, "v1"), "put", "k", project)
	if err := w.host.Close(); err != nil {
		s.t.Fatal(err)
	}
	w.cfg.Table, w.cfg.Address = s.cfg.Table, "http://with-files"
	return w
}

// One host backs up all projects of a site. That includes a project that was migrated from files and not used since, and one that
// was created with DeployAnew. After a restore, a single rollback register covers them all.
func TestBackupOfASite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, registers := newCountedSite(t, 2)
		mustCall(t, s.deployNext("plain", "v1", client.Settings{}), "put", "k", "plain")
		s.newStoppedFileHost("anew") // this host never starts again
		c := s.balancedClient("anew", "v1")
		if _, err := c.DeployAnew(t.Context(), s.owner, "anew", []byte("v1"), 2, client.Settings{}); err != nil {
			t.Fatal(err)
		}
		mustCall(t, c, "put", "k", "anew")
		moved := s.newStoppedFileHost("moved")
		moved.startHost()
		synctest.Wait()

		b := takeBackup(t, s.hosts[1].host)
		if b.Database.Stores != 4 || len(b.Left) != 0 || len(b.Stores) != 1 || b.Stores[0].Register != "functions/store/"+hostsID.String() {
			t.Fatalf("the backup has %d stores and the registers %+v, and omits %+v; want 4 stores, the hosts' register and no omission", b.Database.Stores, b.Stores, b.Left)
		}
		// Make changes that the backup lacks, stop all hosts, and restore into an empty table.
		projects := []string{"plain", "anew", "moved"}
		for _, project := range projects {
			mustCall(t, s.balancedClient(project, "v1"), "put", "k", "lost")
		}
		s.deployNext("later", "v1", client.Settings{})
		for _, w := range append(s.hosts, moved) {
			if err := w.host.Close(); err != nil {
				t.Fatal(err)
			}
		}
		table := new(persisttest.Table)
		n, _, err := registers.registerFor(hostsID).Read(t.Context())
		if err := errors.Join(err, b.Fill(t.Context(), table, "b"), registers.registerFor(hostsID).Swap(t.Context(), n+1, b.Stores[0].State)); err != nil {
			t.Fatal(err)
		}
		s.cfg.Table, s.hosts = table, nil
		s.addHost()
		for _, project := range projects {
			if got := mustCall(t, s.balancedClient(project, "v1"), "get", "k"); got != `"`+project+`"` {
				t.Errorf("restored project %s has the value %s, want its own name", project, got)
			}
			mustCall(t, s.balancedClient(project, "v1"), "put", "k", "goes on")
		}
		c = s.balancedClient("later", "v1")
		if _, err := c.DeployWith(t.Context(), s.owner, "later", []byte("v1"), 2, client.Settings{}); !errors.Is(err, client.ErrElsewhere) {
			t.Errorf("a project from after the backup: %v, want ErrElsewhere", err)
		}
		if _, err := c.DeployAnew(t.Context(), s.owner, "later", []byte("v1"), 2, client.Settings{}); err != nil {
			t.Error(err)
		}
	})
}

// On any host, a backup lists the projects that it omits: here one that is missing from the database, and one whose files cannot
// be migrated.
func TestBackupOfASiteNamesWhatItLacks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 1)
		s.deployNext("whole", "v1", client.Settings{})
		s.deployNext("hidden", "v1", client.Settings{})
		hidden, stuck := storeName(s.projectID("hidden")), storeName(s.projectID("stuck"))
		if err := s.cfg.Table.Remove(t.Context(), hidden); err != nil {
			t.Fatal(err)
		}
		w := s.newStoppedFileHost("stuck")
		disk := w.cfg.Files.(*persisttest.Files)
		whole := disk.Bytes(stuck + ".a")
		disk.Set(stuck+".a", whole[:100])
		w.startHost()
		synctest.Wait()
		checkOmissions := func(h *Host, want map[string]string) {
			t.Helper()
			b := takeBackup(t, h)
			for _, l := range b.Left {
				if want[l.Name] == "" || !strings.Contains(l.Reason, want[l.Name]) {
					t.Errorf("the backup omits %+v, want only the omissions %v", l, want)
				}
			}
			if len(b.Left) != len(want) || b.Database.Stores+len(b.Left) != 4 {
				t.Errorf("the backup has %d stores and omits %+v, want 4 in total with the omissions %v", b.Database.Stores, b.Left, want)
			}
		}
		checkOmissions(s.firstHost(), map[string]string{hidden: "missing in the database", stuck: "files of the host at http://with-files"})
		checkOmissions(w.host, map[string]string{hidden: "missing in the database", stuck: "this host's files"})
		disk.Set(stuck+".a", whole)
		checkOmissions(w.host, map[string]string{hidden: "missing in the database"})
		checkOmissions(s.firstHost(), map[string]string{hidden: "missing in the database"})
	})
}

// A host is lost with a project in its files. Backups name the project until another host takes that address.
func TestBackupAfterTheLossOfAHostWithFiles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 1)
		w := s.newStoppedFileHost("lost")
		w.cfg.Files.(*persisttest.Files).Set(storeName(s.projectID("lost"))+".a", []byte("damaged"))
		// left is the expected number of omitted projects. The second round starts a host with an empty disk at the same address.
		for _, left := range []int{1, 0} {
			w.startHost()
			synctest.Wait()
			if err := w.host.Close(); err != nil {
				t.Fatal(err)
			}
			if b := takeBackup(t, s.firstHost()); len(b.Left) != left {
				t.Errorf("left out %+v, want %d", b.Left, left)
			}
			w.cfg.Files = persisttest.NewFiles()
		}
	})
}

// A running host has joined a database, but has not migrated its project yet. A backup on another host lists the project as
// omitted. A backup on the host itself migrates the project, which stays available.
func TestBackupDuringAMove(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 1)
		w := s.newStoppedFileHost("p")
		w.cfg.Table, w.cfg.Address = nil, ""
		w.startHost()
		mustCall(t, w.client("p", "v1"), "get", "k")
		next, err := w.host.MoveTo(t.Context(), s.cfg.Table, "http://with-files", func() error { return nil })
		if err != nil {
			t.Fatal(err)
		}
		defer next.Close()
		synctest.Wait()
		if b := takeBackup(t, s.firstHost()); len(b.Left) != 1 || b.Database.Stores != 1 {
			t.Errorf("at another host: %d stores, left out %+v, want 1 store and 1 omission", b.Database.Stores, b.Left)
		}
		if b := takeBackup(t, next); len(b.Left) != 0 || b.Database.Stores != 2 {
			t.Errorf("at the host: %d stores, left out %+v, want 2 stores and no omission", b.Database.Stores, b.Left)
		}
		w.host = next
		if got := mustCall(t, w.client("p", "v1"), "get", "k"); got != `"p"` {
			t.Errorf(`value after the backup = %s, want "p"`, got)
		}
	})
}

// A deployment is refused because the project lives on a host outside the site. Backups must not report that project as omitted,
// or any owner could make all backups of the site fail.
func TestBackupAfterARefusedDeployment(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 1)
		s.newStoppedFileHost("apart")
		if _, err := s.balancedClient("apart", "v1").DeployWith(t.Context(), s.owner, "apart", []byte("v1"), 2, client.Settings{}); !errors.Is(err, client.ErrElsewhere) {
			t.Fatalf("deploy a project that lives on another host: %v, want ErrElsewhere", err)
		}
		if b := takeBackup(t, s.firstHost()); len(b.Left) != 0 {
			t.Errorf("the backup omits %+v, want no omission", b.Left)
		}

		// A real project with an equally empty catalog entry is still reported, because the head of its store is recorded.
		s.deployNext("hidden", "v1", client.Settings{})
		id := s.projectID("hidden")
		if err := errors.Join(s.firstHost().pool.Site().Write(wire.ProjectID(id), &catalog.Entry{}), s.cfg.Table.Remove(t.Context(), storeName(id))); err != nil {
			t.Fatal(err)
		}
		if b := takeBackup(t, s.firstHost()); len(b.Left) != 1 || b.Left[0].Name != storeName(id) {
			t.Errorf("the backup omits %+v, want exactly the hidden project", b.Left)
		}
	})
}

// After a cancelled migration, the host is not part of the site, so the site's backups do not report its projects as omitted.
func TestBackupAfterAMoveWasCalledOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 1)
		w := s.newStoppedFileHost("p")
		w.cfg.Table, w.cfg.Address = nil, ""
		w.startHost()
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		_, err := w.host.MoveTo(ctx, s.cfg.Table, "http://with-files", func() error {
			cancel() // the cleanup must work without the context
			return errUnavailable
		})
		if !errors.Is(err, errUnavailable) {
			t.Fatalf("cancelled MoveTo: %v, want the callback's error", err)
		}
		if b := takeBackup(t, s.firstHost()); len(b.Left) != 0 {
			t.Errorf("the backup omits %+v, want no omission", b.Left)
		}
	})
}
