package fnd

import (
	"encoding/json"
	"errors"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/cmd/internal/daemon"
	"github.com/claviger/claviger/enclave/functions"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/internal/backup"
	"github.com/claviger/claviger/internal/workload/stores"
	"github.com/claviger/claviger/internal/workload/workloadkeys/workloadkeystest"
	"github.com/claviger/claviger/kds/api"
)

// After a migration, a note in the data directory names the database. The host uses that database, and refuses a damaged note.
// Settings in the configuration take precedence over the note.
func TestStartAfterAMove(t *testing.T) {
	t.Parallel()
	const database, address = "postgres://role:secret@db/x", "http://10.0.0.7:7401"
	data := t.TempDir()
	resolve := func(change func(*Config)) (*Config, error) {
		c := validConfig()
		c.Data = data
		change(&c)
		return &c, c.Resolve("/x")
	}
	if err := (stores.Note{Store: database, Address: address}).Write(data); err != nil {
		t.Fatal(err)
	}
	if c, err := resolve(func(c *Config) { c.Limits.StoreMiB = 1 }); err != nil || c.Store != database || c.Address != address {
		t.Errorf("with the note: %q at %q, %v; want the note's store and address", c.Store, c.Address, err)
	}
	if c, err := resolve(func(c *Config) { c.Address = "http://new:1" }); err != nil || c.Store != database || c.Address != "http://new:1" {
		t.Errorf("with an address: %q at %q, %v; want the note's store at http://new:1", c.Store, c.Address, err)
	}
	for _, damaged := range []string{"", "{}", `{"store": "` + database, `{"store": "secret"}`, strings.Repeat(" ", 32<<10+1)} {
		if err := os.WriteFile(filepath.Join(data, stores.NoteFile), []byte(damaged), 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := resolve(func(*Config) {}); !errors.Is(err, daemon.ErrConfig) || strings.Contains(err.Error(), "secret") {
			t.Errorf("with the note %.40q: %v; want ErrConfig without the password", damaged, err)
		}
	}
	if c, err := resolve(func(c *Config) { c.Store, c.Address = "postgres://new/x", address }); err != nil || c.Store != "postgres://new/x" {
		t.Errorf("with a store: %q, %v; want postgres://new/x", c.Store, err)
	}

	// If the note was deleted but migrated files remain, the host logs an error.
	if err := os.Rename(filepath.Join(data, stores.NoteFile), filepath.Join(data, "moved-project-"+strings.Repeat("ab", 32)+".a")); err != nil {
		t.Fatal(err)
	}
	c, err := resolve(func(*Config) {})
	var log strings.Builder
	c.logStoreLocation(slog.New(slog.NewTextHandler(&log, nil)))
	if err != nil || !strings.Contains(log.String(), "level=ERROR") {
		t.Errorf("without the note: %v, and the log has %q; want success and a logged error", err, log.String())
	}
}

// A backup must not contain the migration note, or it could choose the database that receives the host's password and projects.
func TestBackupCannotContainDatabaseNote(t *testing.T) {
	t.Parallel()
	for name, want := range map[string]error{runtimeFile: nil, stores.NoteFile: backup.ErrDamaged} {
		raw, err := json.Marshal(backup.Manifest{Cluster: api.ID{1}, Constraint: "any", Files: []backup.File{{Name: name, Content: []byte("{}")}}})
		if err == nil {
			_, err = backup.ParseManifest(raw)
		}
		if !errors.Is(err, want) {
			t.Errorf("a backup with the file %s: %v; want %v", name, err, want)
		}
	}
}

// idleRunner is a Runner for tests that load no code.
type idleRunner struct{ functions.Runner }

func (idleRunner) Concurrency() int { return 1 }
func (idleRunner) Largest() int64   { return 1 }

// The shared store is encrypted under a key version that is disabled, or that a recovery has lost. The host waits for the approvers,
// and tells callers and operators which command helps.
func TestHostOfADatabaseWaitsForApprovers(t *testing.T) {
	for command, lost := range map[string]bool{"'claviger key enable p'": false, "'claviger repair'": true} {
		synctest.Test(t, func(t *testing.T) {
			policy := workloadkeystest.NewPolicy("p")
			cfg := functions.Config{
				Keys: policy.Keys(), Runtime: "C:x", Runner: idleRunner{}, Files: persisttest.NewFiles(), NoFreshnessUnsafe: true,
				Table: new(persisttest.Table), Address: "http://host",
			}
			host, err := newHost(t.Context(), nil, cfg)
			if err != nil {
				t.Fatal(err)
			}
			policy.Rotate()
			time.Sleep(time.Minute)
			if err := host.Close(); err != nil {
				t.Fatal(err)
			}
			sign := policy.Enable
			policy.Rotate()
			if lost {
				policy = workloadkeystest.NewPolicy("p")
				sign = policy.Rotate
			}
			policy.Disable()
			cfg.Keys = policy.Keys()

			f := newFrontend(nil, nil, slog.New(slog.DiscardHandler))
			time.AfterFunc(time.Hour, func() {
				answer := httptest.NewRecorder()
				f.ServeHTTP(answer, httptest.NewRequest(http.MethodGet, "/v1/runtime", nil))
				if err := f.checkReady(t.Context()); !strings.Contains(answer.Body.String(), command) || !strings.Contains(err.Error(), command) {
					t.Errorf("callers read %s, and operators %v; want %s in both", answer.Body, err, command)
				}
				sign()
			})
			start := time.Now()
			if host, err = newHost(t.Context(), f.reportWaiting, cfg); err != nil || time.Since(start) < time.Hour || host.Close() != nil {
				t.Errorf("newHost returned after %v with %v; want a working host after the approval at one hour", time.Since(start), err)
			}
		})
	}
}
