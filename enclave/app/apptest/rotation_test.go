package apptest_test

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"

	"github.com/claviger/claviger/enclave/app"
	"github.com/claviger/claviger/enclave/app/apptest"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/enclave/persist/postgres/postgrestest"
	"github.com/claviger/claviger/internal/backup"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/internal/workload/stores"
)

// logWatch reports each line of a log that has a text.
type logWatch struct {
	text string
	seen chan struct{}
}

func watchLog(cfg *app.Config, text string) <-chan struct{} {
	w := logWatch{text, make(chan struct{}, 8)}
	cfg.Logger = slog.New(slog.NewTextHandler(w, nil))
	return w.seen
}

func (w logWatch) Write(line []byte) (int, error) {
	if bytes.Contains(line, []byte(w.text)) {
		w.seen <- struct{}{}
	}
	return len(line), nil
}

func appendToMap(t *testing.T, a *app.App, name, put string) (value string) {
	t.Helper()
	m, err := a.Map(t.Context(), name)
	if err == nil {
		err = m.Update(t.Context(), func(tx *persist.Tx) error {
			raw, _, err := tx.Get([]byte("k"))
			value = string(raw) + put
			return errors.Join(err, tx.Put([]byte("k"), []byte(value)))
		})
	}
	if err != nil {
		t.Fatal(err)
	}
	return value
}

// After a rotation, the app re-encrypts all its maps, including "closed", which it has not opened, and version 1 can then be retired. The
// store of the app "journal-admin", whose name looks like one of these maps, must not prevent that.
func TestMapsFollowARotation(t *testing.T) {
	t.Parallel()
	for place, table := range map[string]persist.Table{"files": nil, "table": new(persisttest.Table)} {
		t.Run(place, func(t *testing.T) {
			t.Parallel()
			site, cfg := apptest.New(t), journal
			m, p := site.Machine("m"), site.Policy(journal)
			appendToMap(t, m.Start(app.Config{Name: "journal-admin", Table: table}).App, "", "other")
			cfg.Policy, cfg.Table = p.Constraint(), table
			running := m.Start(cfg)
			appendToJournal(t, running.Client(), "one", "one")
			appendToMap(t, running.App, "closed", "kept")
			running.Stop()

			p.Rotate()
			if err := p.Retire(); err == nil || !strings.Contains(err.Error(), "app/journal") {
				t.Fatalf("a retirement before the app has moved: %v", err)
			}
			moved := watchLog(&cfg, "all stores have moved")
			running = m.Start(cfg)
			<-moved
			if err := p.Retire(); err != nil {
				t.Fatal(err)
			}
			running.Stop()
			running = m.Start(cfg)
			appendToJournal(t, running.Client(), "two", "one two")
			if got := appendToMap(t, running.App, "closed", ""); got != "kept" {
				t.Errorf("the closed map has %q after the retirement, want \"kept\"", got)
			}
		})
	}
}

// After a rotation, the app starts on an empty disk, and so finds no map to re-encrypt. It must not release the key version that the map on
// its real disk still needs.
func TestAppWithoutItsDiskKeepsTheVersionOfItsMaps(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	site, cfg := apptest.New(t), app.Config{Name: "vault"}
	m, p := site.Machine("m"), site.Policy(cfg)
	cfg.Policy = p.Constraint()
	p.Rotate() // after a rotation, the app logs when it has recorded its holder, so the test can wait for that
	moved := watchLog(&cfg, "all stores have moved")
	running := m.Start(cfg)
	appendToMap(t, running.App, "accounts", "kept")
	<-moved
	running.Stop()

	p.Rotate()
	looked := watchLog(&cfg, "stores")
	site.Machine("empty").Start(cfg)
	<-looked
	if err := p.Retire(); err == nil || !strings.Contains(err.Error(), "app/vault") {
		t.Fatalf("a retirement before the map has moved: %v", err)
	}
}

// A rotation does not change the result of App.Key. The old version cannot be retired until the app has called MoveKey and MoveSealed.
func TestKeysOfAnAppStayUntilItMovesThem(t *testing.T) {
	t.Parallel()
	site, cfg, ctx := apptest.New(t), app.Config{Name: "vault"}, t.Context()
	m, p := site.Machine("m"), site.Policy(cfg)
	cfg.Policy = p.Constraint()
	running := m.Start(cfg)
	first, err := running.App.Key(ctx, "db", "aes-256")
	blob, serr := running.App.Seal(ctx, []byte("text"), nil)
	if err != nil || serr != nil {
		t.Fatalf("Key: %v; Seal: %v", err, serr)
	}
	running.Stop()
	p.Rotate()
	a := m.Start(cfg).App

	if again, err := a.Key(ctx, "db", "aes-256"); err != nil || !again.Equal(first) {
		t.Errorf("another key after a rotation: %v", err)
	}
	if err := p.Retire(); err == nil || !strings.Contains(err.Error(), "vault/key/db") || !strings.Contains(err.Error(), "vault/seal") {
		t.Fatalf("a retirement while both are needed: %v", err)
	}
	current, newest, err := a.KeyVersions(ctx, "db")
	second, kerr := a.KeyAt(ctx, "db", "aes-256", newest)
	text, uerr := a.Unseal(ctx, blob, nil)
	if err := errors.Join(err, kerr, uerr); err != nil || current != 1 || newest != 2 || second.Equal(first) {
		t.Fatalf("versions %d and %d: %v", current, newest, err)
	}
	if blob, err = a.Seal(ctx, text, nil); err != nil || a.MoveKey(ctx, "db", 3) == nil {
		t.Fatalf("version 3 does not exist: %v", err)
	}
	if err := errors.Join(a.MoveKey(ctx, "db", newest), a.MoveSealed(ctx, newest), p.Retire()); err != nil {
		t.Fatal(err)
	}
	a = site.Machine("n").Start(cfg).App
	now, err := a.Key(ctx, "db", "aes-256")
	text, uerr = a.Unseal(ctx, blob, nil)
	if err != nil || uerr != nil || !now.Equal(second) || string(text) != "text" {
		t.Errorf("after the retirement: %q, %v, %v", text, err, uerr)
	}
}

// The app migrates to a database while it holds an unacknowledged message. Then a second instance joins.
func TestAppMovesWhileItServes(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	url := postgrestest.Start(t).URL()
	site, cfg := apptest.New(t), journal
	cfg.Topics = map[string]app.Topic{"lines": journal.Topics["lines"], "later": {}}
	m, ready := site.Machine("m"), watchLog(&cfg, "msg=ready")
	running := m.Start(cfg)
	<-ready
	ada := running.Client()
	appendToJournal(t, ada, "one", "one")
	appendToMap(t, running.App, "other", "a")
	if _, err := ada.Send(t.Context(), "later", []byte("x")); err != nil {
		t.Fatal(err)
	}
	inHand, err := running.App.Box.Next(t.Context())
	if err != nil {
		t.Fatal(err)
	}

	if news := orderMove(t.Context(), m, url); !news.Ended || news.Moved != 2 || news.Reason != "" {
		t.Fatalf("migration = %+v, want it finished with 2 stores and no error", news)
	}
	if err := inHand.Acknowledge(t.Context(), nil); err != nil {
		t.Errorf("the message from before the move: %v", err)
	}
	appendToJournal(t, ada, "two", "one two")
	n := site.Machine("n")
	n.Setenv("CLAVIGER_STORE", url)
	second := n.Start(cfg)
	appendToJournal(t, second.Client(), "three", "one two three")
	appendToMap(t, second.App, "other", "b")
	if got := appendToMap(t, running.App, "other", ""); got != "ab" {
		t.Errorf("the map has %q, want \"ab\" from both instances", got)
	}
	running.Stop()
	appendToJournal(t, m.Start(cfg).Client(), "four", "one two three four") // without CLAVIGER_STORE
}

func TestAppWithFilesRefusesToMove(t *testing.T) {
	t.Parallel()
	cfg := app.Config{Name: "files", Start: func(ctx context.Context, a *app.App) error {
		disk, err := a.Files(ctx, "photos")
		if err != nil {
			return err
		}
		return disk.WriteFile("a", []byte("a"), 0o600)
	}}
	m, ready := apptest.New(t).Machine("m"), watchLog(&cfg, "msg=ready")
	m.Start(cfg)
	<-ready
	if news := orderMove(t.Context(), m, "postgres://app@127.0.0.1:1/app"); news.Begun || !strings.Contains(news.Reason, "cannot be shared between instances") {
		t.Errorf("migration = %+v, want a refusal because files cannot be shared", news)
	}
	if note, err := stores.ReadNote(m.Dir()); err != nil || note.Store != "" {
		t.Errorf("ReadNote after the refusal = %+v, %v; want no database", note, err)
	}
}

func orderMove(ctx context.Context, m *apptest.Machine, url string) (last stores.MoveNews) {
	if err := backup.Give(ctx, m.Dir(), "", stores.MovePath, &stores.MoveOrder{Store: url}, func(news stores.MoveNews) { last = news }); err != nil {
		last.Reason = err.Error()
	}
	return last
}

// An app may end right after its first write. The cluster must know of the map by then.
func TestShortFirstRunPreventsRetiringItsKeyVersion(t *testing.T) {
	t.Parallel()
	site, cfg := apptest.New(t), journal
	p := site.Policy(cfg)
	cfg.Policy, cfg.Topics = p.Constraint(), nil
	running := site.Machine("m").Start(cfg)
	appendToMap(t, running.App, "", "a")
	running.Stop()

	p.Rotate()
	if err := p.Retire(); err == nil || !strings.Contains(err.Error(), "app/journal") {
		t.Errorf("a retirement: %v", err)
	}
}
