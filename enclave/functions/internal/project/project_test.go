package project

import (
	"context"
	"crypto/ed25519"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/enclave/functions/internal/catalog"
	"github.com/claviger/claviger/enclave/functions/internal/keyring"
	"github.com/claviger/claviger/enclave/functions/internal/records"
	"github.com/claviger/claviger/enclave/functions/internal/site"
	"github.com/claviger/claviger/enclave/functions/internal/status"
	"github.com/claviger/claviger/enclave/functions/internal/transfer"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
)

// These tests delay work at points that no request can control. Package functions tests the rest through a host.

// stub is a key source, a Runner, and a Program whose functions do nothing.
type stub struct{}

func (stub) Key(_ context.Context, name, purpose string) (secret.Key, error) {
	return must(secret.New(make([]byte, 32))).Derive(purpose+" "+name, 32)
}

func (stub) Largest() int64            { return 1 }
func (stub) Concurrency() int          { return 2 }
func (stub) Trim(context.Context) bool { return false }
func (stub) Exports() []string         { return nil }
func (stub) Size() int64               { return 1 }
func (stub) Close(context.Context)     {}

func (stub) Call(context.Context, string, []byte, engine.Host) (engine.Result, error) {
	return engine.Result{}, nil
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

var testOwner = ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))

// testProject returns a project of a host with files, whose worker does nothing.
func testProject(t *testing.T) *Project {
	t.Helper()
	source := workloadkeys.Of(stub{})
	keys := must(keyring.Open(t.Context(), source))
	files := must(catalog.OpenFiles(catalog.Config{
		Files: persisttest.NewFiles(), Keys: source, Clock: time.Now, Logger: slog.New(slog.DiscardHandler), MaxProjects: 1, ProjectBytes: 16 << 20, DiskBytes: 1 << 30,
	}, keys))
	pl := NewPool(Config{
		Runtime: "test", Runner: stub{}, Evaluate: func(context.Context, []byte) (Program, error) { return stub{}, nil },
		Budget: engine.NewBudget(128 << 20), MaxOpen: 1, Keys: keys, Local: &site.Single{Files: files}, Calls: status.NewCalls(), Opened: func(string, uint64) {},
	})
	pl.Worker.Close()
	t.Cleanup(func() {
		if err := pl.Close(); err != nil {
			t.Error(err)
		}
	})
	return must(pl.Acquire(t.Context(), must(wire.ProjectIDOf(testOwner.Public().(ed25519.PublicKey), "p")), 1))
}

// deployCode deploys code, and returns the project's new current deployment.
func deployCode(t *testing.T, p *Project, code string, sequence uint64, s wire.Settings) *deployed {
	t.Helper()
	d := must(client.SignDeploymentWith(testOwner, "p", "test", []byte(code), sequence, s))
	if reply := p.Deploy(t.Context(), &wire.DeployMessage{Deployment: d, Code: []byte(code)}, nil); reply.Code != "" {
		t.Fatalf("the deployment was refused: %+v", reply)
	}
	return p.current
}

// Replaced code neither discards nor takes over data, however long its host was stalled.
func TestReplacedCodeDiscardsNoData(t *testing.T) {
	t.Parallel()
	p := testProject(t)
	old := deployCode(t, p, "v2", 1, wire.Settings{Data: wire.DataCode, Discards: []wire.CodeHash{wire.HashCode([]byte("v1"))}})
	key := []byte(deployCode(t, p, "v1", 2, wire.Settings{Data: wire.DataCode}).keyPrefix + "k")
	if err := p.store.Update(t.Context(), func(tx *persist.Tx) error { return tx.Put(key, nil) }); err != nil {
		t.Fatal(err)
	}
	old.dataTakenOver = false // as if its takeover had stalled until now
	if err := old.takeOverData(t.Context()); !errors.Is(err, errRedeployed) {
		t.Errorf("takeOverData of replaced code: %v, want errRedeployed", err)
	}
	if !must(records.Read(t.Context(), p.store.Map, func(tx *persist.Tx) (bool, error) { return tx.Has(key) })) {
		t.Error("replaced code discarded the data of the current code")
	}
}

// Jobs and schedules that reach the store after a deletion write nothing.
func TestJobsAfterDeletionStoreNothing(t *testing.T) {
	t.Parallel()
	p := testProject(t)
	current := deployCode(t, p, "v1", 1, wire.Settings{Data: wire.DataSealed, Schedules: []wire.Schedule{{Every: time.Hour, Function: "f"}}})
	found := must(records.Read(t.Context(), p.store.Map, func(tx *persist.Tx) (*transfer.Copy, error) { return transfer.Read(tx, p.store.keyID) }))
	const sameRuntime = true
	deletion := &wire.OrderMessage{Move: &wire.MoveOrder{Copy: found.Describe(transfer.Seals{}, sameRuntime).Name}}
	if _, err := (order{OrderMessage: deletion, project: p, store: p.store}).deleteProject(t.Context()); err != nil {
		t.Fatal(err)
	}
	late := &records.Job{Function: "f", Code: current.CodeHash, ID: wire.NewInvocation(), TellOwner: true}
	if reply := acceptJob(t.Context(), current, late); reply.Code != wire.CodeHashMismatch {
		t.Errorf("acceptJob after the deletion: %+v, want CodeHashMismatch", reply)
	}
	r := &jobRunner{project: p, current: current, store: p.store, clock: time.Now}
	if err := r.runJob(t.Context(), late); !errors.Is(err, errJobTaken) {
		t.Errorf("runJob after the deletion: %v, want errJobTaken", err)
	}
	if _, err := r.enqueueSchedules(t.Context()); !errors.Is(err, errRedeployed) {
		t.Errorf("enqueueSchedules after the deletion: %v, want errRedeployed", err)
	}
	err := p.store.View(t.Context(), func(tx *persist.Tx) error {
		for key := range tx.Keys(nil) {
			if !strings.HasPrefix(string(key), "s/") || strings.HasPrefix(string(key), records.KeyCode) {
				t.Errorf("the key %q is in the store after the deletion", key)
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

// A store waits for its writer when it closes. So a call that has failed ends its transaction before it closes the store.
func TestFailedCallReleasesWriteLock(t *testing.T) {
	t.Parallel()
	p := testProject(t)
	tx := &transaction{execution: &execution{project: p, current: deployCode(t, p, "v1", 1, wire.Settings{})}, lastRun: true}
	defer tx.release()
	if _, err := tx.doStep(t.Context(), &step{key: "k"}); err != nil {
		t.Fatal(err)
	}
	tx.err = persist.ErrFailed
	tx.finish(t.Context(), &wire.ReplyMessage{}, nil)
	if _, _, err := tx.tx.Get([]byte("k")); !errors.Is(err, persist.ErrTxDone) {
		t.Errorf("Get after the failed call: %v, want ErrTxDone", err)
	}
}

func textBytes(entries ...wire.LogEntry) (n int) {
	for _, e := range entries {
		n += len(e.Name) + len(e.Message) + len(e.Stack)
		for _, line := range e.Logs {
			n += len(line.Level) + len(line.Text)
		}
	}
	return n
}

// The owner's log limits the size of one entry, of the entries that wait in memory, and of the stored log.
func TestOwnersLogIsBounded(t *testing.T) {
	t.Parallel()
	p := testProject(t)
	store := deployCode(t, p, "v1", 1, wire.Settings{Logs: wire.LogsOwner}).store
	reply := &wire.ReplyMessage{Message: strings.Repeat("ü", 10_000), Logs: slices.Repeat([]wire.LogMessage{{Level: "log", Text: strings.Repeat("x", 1000)}}, 100)}
	large := logEntry("f", wire.CodeHash{}, reply, time.Now(), 0, engine.Caller{})
	if n := textBytes(large); n > maxEntryText || !large.Truncated || strings.ContainsRune(large.Message, '\uFFFD') {
		t.Errorf("a large entry has %d bytes, want it truncated to maxEntryText at a character boundary", n)
	}
	for _, e := range []wire.LogEntry{large, {Function: "f"}} {
		for range 500 {
			p.log.add(e)
		}
		if waiting := p.log.takeEntries(); len(waiting) == 0 || textBytes(waiting...)+256*len(waiting) > maxUnwritten {
			t.Errorf("%d entries of %d bytes are buffered, want some, within maxUnwritten", len(waiting), textBytes(waiting...))
		}
		for range 8 {
			if err := store.Update(t.Context(), func(tx *persist.Tx) error { return records.AppendLog(tx, slices.Repeat([]wire.LogEntry{e}, 150)...) }); err != nil {
				t.Fatal(err)
			}
		}
		entries := must(records.Read(t.Context(), store.Map, func(tx *persist.Tx) ([]wire.LogEntry, error) { return records.ReadLog(tx, 0) }))
		if n := textBytes(entries...); len(entries) > records.MaxLogEntries || n > records.MaxLogBytes || len(entries) < 50 || entries[len(entries)-1].Number < 1200 {
			t.Errorf("the stored log has %d entries of %d bytes, want at least the newest 50, within both limits", len(entries), n)
		}
	}
}
