package apptest

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/claviger/claviger/enclave/app"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/internal/backup"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

// A backup of a running app includes a map that the app has not opened since its start. Restored on another machine, the app
// waits until the operators accept the backup, and then has the data from the time of the backup.
func TestBackupOfAnApp(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	backUpAndRestore(t, app.Config{Name: "diary"}) // without a web host
}

func TestBackupOfAnAppSealedToItsSigner(t *testing.T) {
	t.Parallel()
	backUpAndRestore(t, app.Config{Name: "diary", SealToSigner: true})
}

func backUpAndRestore(t *testing.T, diary app.Config) {
	site := New(t)
	old := site.Machine("old")
	note := func(a *app.App, name, text string) {
		t.Helper()
		m, err := a.Map(t.Context(), name)
		if err == nil {
			err = m.Update(t.Context(), func(tx *persist.Tx) error { return tx.Put([]byte("text"), []byte(text)) })
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	running := old.Start(diary)
	note(running.App, "", "one")
	note(running.App, "archive", "long ago")
	running.Stop()
	again, serves := diary, make(chan struct{}) // Start returns a moment before the app takes backups
	again.Logger = slog.New(slog.NewTextHandler(onText{"msg=ready", func() { close(serves) }}, nil))
	running = old.Start(again)
	note(running.App, "", "two")
	<-serves

	name := filepath.Join(t.TempDir(), "b")
	f, err := os.Create(name)
	if err != nil {
		t.Fatal(err)
	}
	asked := backup.Request{Stores: []string{"diary", "diary-archive", "diary-none", "other"}}
	if err := errors.Join(backup.Fetch(t.Context(), old.Dir(), "", asked, f), f.Close()); err != nil {
		t.Fatal(err)
	}
	note(running.App, "", "three")
	running.Stop()
	if there, err := persist.Exists(persist.Dir(old.Dir()), "diary-none"); there || err != nil {
		t.Errorf("asking for a map has made it: %v", err)
	}

	b, err := backup.Open(name)
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	if err := b.Check(t.Context()); err != nil || len(b.Stores) != 3 || len(b.Left) != 0 { // with the index
		t.Fatalf("%d maps, left out %+v, %v", len(b.Stores), b.Left, err)
	}
	// Restore on another machine. The app waits for the operators, and can be stopped meanwhile.
	next := site.Machine("next")
	list, err := json.Marshal(b.Manifest)
	if err := errors.Join(err, b.Restore(t.Context(), next.Dir()), os.WriteFile(filepath.Join(next.Dir(), backup.ListName), list, 0o600)); err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	interrupted := diary
	interrupted.Cluster, interrupted.Getenv = site.ClusterFile(), next.Getenv
	interrupted.Logger = slog.New(slog.NewTextHandler(onText{"the data is from a backup", stop}, nil))
	if err := app.Run(ctx, interrupted); err != nil || ctx.Err() == nil {
		t.Errorf("asked to end while it waits: %v", err)
	}
	// Start it again, and accept the backup while it waits.
	var ready *Running
	started := make(chan struct{})
	go func() {
		defer close(started)
		ready, err = next.tryStart(diary)
	}()
	accepted := site.withClient(func(ctx context.Context, c *client.Client) error {
		key, err := c.PublicKey(ctx, b.KeyRequest())
		if err := errors.Join(err, b.Verify(key.PublicKey)); err != nil {
			return err
		}
		return site.submitAsOperator(ctx, c, func(api.Cluster) api.AdminBody {
			s := b.Stores[0]
			return &api.RegistersConfirmation{Constraint: b.Constraint, Name: s.Register, Accept: s.State, Version: s.Version + 1}
		})
	})
	if accepted != nil {
		t.Errorf("accept the backup as an operator: %v", accepted)
	}
	<-started
	if err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]string{"": "two", "archive": "long ago"} {
		m, err := ready.App.Map(t.Context(), name)
		if err != nil {
			t.Fatal(err)
		}
		err = m.View(t.Context(), func(tx *persist.Tx) error {
			if got, _, err := tx.Get([]byte("text")); string(got) != want || err != nil {
				t.Errorf("map %q has %q, %v, want %q", name, got, err, want)
			}
			return nil
		})
		if err != nil {
			t.Error(err)
		}
	}
}

// onText calls a function when a text is written.
type onText struct {
	text string
	then func()
}

func (o onText) Write(p []byte) (int, error) {
	if bytes.Contains(p, []byte(o.text)) {
		o.then()
	}
	return len(p), nil
}

// An app that cannot create the access file for backups still starts and opens its maps.
func TestAppWithoutBackups(t *testing.T) {
	t.Parallel()
	site := New(t)
	for name, cfg := range map[string]app.Config{
		"without": {Name: "diary"},
		"web":     {Name: "diary", Routes: func(_ *app.App, mux *http.ServeMux) { mux.Handle("/", http.NotFoundHandler()) }},
	} {
		m := site.Machine(name)
		if err := os.MkdirAll(filepath.Join(m.Dir(), "backup-access.json", "in the way"), 0o700); err != nil {
			t.Fatal(err)
		}
		running := m.Start(cfg)
		if _, err := running.App.Map(t.Context(), name); err != nil {
			t.Errorf("%s: %v", name, err)
		}
		running.Stop()
	}
}

// A backup through one instance includes the maps of all instances in the database. It lists two stores as left out: a file
// system in the instance's directory, and the map of another app.
func TestBackupOfAnAppInADatabase(t *testing.T) {
	t.Parallel()
	site, table := New(t), new(persisttest.Table)
	asked := site.Machine("asked")
	running := asked.Start(app.Config{Name: "diary"})
	disk, err := running.App.Files(t.Context(), "photos")
	if err == nil {
		err = disk.WriteFile("cat", []byte("meow"), 0o600)
	}
	if _, merr := running.App.Map(t.Context(), "in-files"); err != nil || merr != nil {
		t.Fatalf("write a file: %v; open a map: %v", err, merr)
	}
	running.Stop()
	for name, only := range map[string]string{"diary": "elsewhere", "diary-admin": ""} {
		if _, err := site.Machine(name).Start(app.Config{Name: name, Table: table}).App.Map(t.Context(), only); err != nil {
			t.Fatal(err)
		}
	}
	serves := make(chan struct{})
	asked.Start(app.Config{Name: "diary", Table: table, Logger: slog.New(slog.NewTextHandler(onText{"msg=ready", func() { close(serves) }}, nil))})
	<-serves

	name := filepath.Join(t.TempDir(), "b")
	f, err := os.Create(name)
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(backup.Fetch(t.Context(), asked.Dir(), "", backup.Request{Stores: []string{"diary-photos", "diary-in-files"}}, f), f.Close()); err != nil {
		t.Fatal(err)
	}
	b, err := backup.Open(name)
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	var registers []string
	for _, s := range b.Stores {
		registers = append(registers, s.Register)
	}
	if err := b.Check(t.Context()); err != nil || !slices.Equal(registers, []string{"diary/store/claviger-maps", "diary/store/elsewhere", "diary/store/in-files"}) {
		t.Errorf("it has %q: %v", registers, err)
	}
	if len(b.Left) != 1 || b.Left[0].Name != "diary-photos" || !slices.Equal(b.Database.Others, []string{"diary-admin"}) {
		t.Errorf("left out %+v, of others %q", b.Left, b.Database.Others)
	}
}
