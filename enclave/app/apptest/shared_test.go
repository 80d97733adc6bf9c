package apptest_test

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/claviger/claviger/enclave/app"
	"github.com/claviger/claviger/enclave/app/apptest"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// An app migrates from files to a database, and several instances then serve the same client without an interruption.
func TestInstancesShareADatabase(t *testing.T) {
	t.Parallel()
	site := apptest.New(t)
	old := site.Machine("old")
	running := old.Start(journal)
	door := apptest.NewDoor(running)
	ada := running.ClientAt(door)
	appendToJournal(t, ada, "one", "one")
	running.Stop()

	shared := journal
	shared.Table = new(persisttest.Table)
	if err := site.Machine("early").Refused(shared); !errors.Is(err, persist.ErrRolledBack) || !strings.Contains(err.Error(), "If another instance has it in files, start that instance first") {
		t.Errorf("an instance that comes before the data: %v", err)
	}
	copied := old.Clone("copied")
	var starting sync.WaitGroup // two instances have the same directory
	instances := make([]*apptest.Running, 2, 4)
	for i := range instances {
		starting.Go(func() { instances[i] = old.Start(shared) })
	}
	starting.Wait()
	instances = append(instances, site.Machine("new").Start(shared), copied.Start(shared))
	door.Balance(instances...)
	want := "one"
	for i := range 8 {
		if i == 3 {
			door.LoseAnswers(1)
		}
		want += fmt.Sprint(" ", i)
		appendToJournal(t, ada, fmt.Sprint(i), want)
	}
	for _, m := range []*apptest.Machine{old, copied} {
		if _, err := os.Stat(filepath.Join(m.Dir(), "moved-journal.a")); err != nil {
			t.Error(err)
		}
		if _, err := os.Stat(filepath.Join(m.Dir(), "journal.a")); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("the old file: %v", err)
		}
	}
	if res, err := http.Get(instances[2].App.URL + "/enclave/readyz"); err != nil || res.StatusCode != http.StatusOK || res.Body.Close() != nil {
		t.Errorf("readyz: %v, %v", res, err)
	}
	if _, err := instances[2].App.Files(t.Context(), ""); !errors.Is(err, app.ErrConfig) {
		t.Errorf("files: %v", err)
	}
	instances[0].Stop()
	door.Balance(instances[1:]...)
	appendToJournal(t, ada, "end", want+" end")
	if err := old.Refused(journal); !errors.Is(err, persist.ErrRolledBack) {
		t.Errorf("without the database: %v", err)
	}
}

// An instance fails while it migrates its map, and the next start migrates it again. A migration never replaces another app's
// store of the same name.
func TestInterruptedMigrationToADatabaseStartsAgain(t *testing.T) {
	t.Parallel()
	site, table := apptest.New(t), new(persisttest.Table)
	m := site.Machine("m")
	running := m.Start(journal)
	appendToJournal(t, running.Client(), "one", "one")
	running.Stop()
	shared := journal
	shared.Table = &failingCommitTable{table, 2}
	if err := m.Refused(shared); !strings.Contains(err.Error(), "no answer") {
		t.Errorf("a move that fails: %v", err)
	}
	shared.Table = table
	if err := site.Machine("other").Refused(shared); !errors.Is(err, persist.ErrRolledBack) || !strings.Contains(err.Error(), "restart that instance") {
		t.Errorf("half a copy: %v", err)
	}
	appendToJournal(t, m.Start(shared).Client(), "two", "one two")

	other := journal
	other.Version = "2"
	n := site.Machine("n")
	running = n.Start(other)
	appendToJournal(t, running.Client(), "mine", "mine")
	running.Stop()
	other.Table = table
	if err := n.Refused(other); !errors.Is(err, persist.ErrWrongKey) {
		t.Errorf("a name that another app has in the database: %v", err)
	}
	appendToJournal(t, site.Machine("third").Start(shared).Client(), "three", "one two three")
	other.Table = nil
	appendToJournal(t, n.Start(other).Client(), "too", "mine too")
}

// Another app's store of the same name is kept, even if the database fails while an instance inspects it.
func TestNameTakenWhileTheDatabaseFails(t *testing.T) {
	t.Parallel()
	site, table := apptest.New(t), new(persisttest.Table)
	shared, other := journal, journal
	shared.Table, other.Version = table, "2"
	appendToJournal(t, site.Machine("m").Start(shared).Client(), "one", "one")
	n := site.Machine("n")
	running := n.Start(other)
	appendToJournal(t, running.Client(), "mine", "mine")
	running.Stop()
	other.Table = &unreadableTable{table}
	if err := n.Refused(other); !errors.Is(err, errUnreadable) {
		t.Errorf("a name that another app has in the database: %v", err)
	}
	appendToJournal(t, site.Machine("third").Start(shared).Client(), "two", "one two")
}

// unreadableTable is a table that accepts commits, but fails to read heads.
type unreadableTable struct{ *persisttest.Table }

var errUnreadable = errors.New("no answer")

func (*unreadableTable) Head(context.Context, string, uint64) (persist.Head, error) {
	return persist.Head{}, errUnreadable
}

// An instance whose Start fails releases the messages that it has claimed.
func TestFailedStartReleasesClaimedMessages(t *testing.T) {
	t.Parallel()
	cfg := app.Config{Name: "later", Table: new(persisttest.Table), Topics: map[string]app.Topic{"later": {}}}
	site := apptest.New(t)
	running := site.Machine("m").Start(cfg)
	if _, err := running.Client().Send(t.Context(), "later", []byte("x")); err != nil {
		t.Fatal(err)
	}
	cfg.Start = func(ctx context.Context, a *app.App) error {
		l, err := a.Box.Next(ctx)
		return errors.Join(err, fmt.Errorf("no work for %s", l.Body))
	}
	if err := site.Machine("n").Refused(cfg); !strings.Contains(err.Error(), "no work for x") {
		t.Fatalf("start = %v, want the error of Start about message x", err)
	}
	m, err := running.App.Map(t.Context(), "")
	if err == nil {
		err = m.View(t.Context(), func(tx *persist.Tx) error {
			for key := range tx.Keys([]byte("mailbox/hand/")) {
				t.Errorf("%q is left", key)
			}
			return nil
		})
	}
	if err != nil {
		t.Error(err)
	}
}

// failingCommitTable is a table whose nth commit fails.
type failingCommitTable struct {
	*persisttest.Table
	after int
}

func (i *failingCommitTable) Commit(ctx context.Context, store string, c *persist.Commit) error {
	if i.after--; i.after == 0 {
		return errors.New("no answer")
	}
	return i.Table.Commit(ctx, store, c)
}

// A file system can have only one writer process, so it is not migrated to a database. It remains usable after the refusal.
func TestFileStoreIsNotMigratedToADatabase(t *testing.T) {
	t.Parallel()
	cfg := app.Config{Name: "files", Start: func(ctx context.Context, a *app.App) error {
		disk, err := a.Files(ctx, "")
		if err != nil {
			return err
		}
		return disk.WriteFile("a", []byte("a"), 0o600)
	}}
	m := apptest.New(t).Machine("m")
	m.Start(cfg).Stop()
	shared := cfg
	shared.Table = new(persisttest.Table)
	shared.Start = func(ctx context.Context, a *app.App) error { _, err := a.Map(ctx, ""); return err }
	if err := m.Refused(shared); !errors.Is(err, app.ErrConfig) || !strings.Contains(err.Error(), "cannot be shared between instances") {
		t.Errorf("a map with files: %v", err)
	}
	m.Start(cfg)
}

// A build without a policy has its data in a database, and hands it over.
func TestPolicyInheritsADatabase(t *testing.T) {
	t.Parallel()
	site := apptest.New(t)
	m := site.Machine("m")
	first := journal
	first.Table = new(persisttest.Table)
	running := m.Start(first)
	appendToJournal(t, running.Client(), "one", "one")
	running.Stop()
	next := first
	next.Version = "2"
	p := site.Policy(first, next)
	next.Policy = p.Constraint()
	if err := m.Refused(next); !errors.Is(err, persist.ErrWrongKey) {
		t.Errorf("the next build before the handover: %v, want ErrWrongKey", err)
	}
	p.Inherit(first)
	running = m.Start(first)
	appendToJournal(t, running.Client(), "two", "one two")
	appendToJournal(t, site.Machine("n").Start(next).Client(), "three", "one two three")
	appendToJournal(t, running.Client(), "four", "one two three four")
}
