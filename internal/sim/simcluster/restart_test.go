package simcluster

import (
	"encoding/json"
	"errors"
	"log/slog"
	"path/filepath"
	"testing"

	"github.com/claviger/claviger/internal/testing/testtier"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/raftstore"
)

// shortArchive fails after some records; those before it are on disk.
type shortArchive struct {
	raftstore.Archive
	left int
}

var errPower = errors.New("the power is gone")

func (a *shortArchive) Append(record []byte) error {
	if a.left--; a.left < 0 {
		return errPower
	}
	return a.Archive.Append(record)
}

// A killed cluster restarts with its id, keys and confirmed registers, even after interrupted recoveries. Its files do not
// accumulate.
func TestRestart(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	dir := t.TempDir()
	world, err := sim.CreateWorld(filepath.Join(dir, "world.json"))
	if err != nil {
		t.Fatal(err)
	}
	log := slog.New(slog.DiscardHandler)
	c, err := Start(t.Context(), world, dir, Slots, log)
	if err != nil {
		t.Fatal(err)
	}
	app := sim.App("app")
	id, first := c.Pins.ClusterID, ""
	for run := range 3 {
		machine, err := world.Machine("laptop")
		if err != nil {
			t.Fatal(err)
		}
		tee, err := machine.Launch(app)
		if err != nil {
			t.Fatal(err)
		}
		cl, err := c.Client(tee)
		if err != nil {
			t.Fatal(err)
		}
		key, _, err := cl.Key(t.Context(), api.KeyRequest{Constraint: app.Constraint(), Name: "db", Purpose: "aes-256", Version: api.Version{Generation: api.FirstGeneration, Counter: 1}})
		if err != nil {
			t.Fatal(err)
		}
		if run == 0 {
			first = string(key.Reveal())
		}
		register, err := cl.Register(app.Constraint(), "store")
		if err != nil {
			t.Fatal(err)
		}
		var r persist.Register = register
		if n, _, err := r.Read(t.Context()); err != nil || n != uint64(run) || string(key.Reveal()) != first || c.Pins.ClusterID != id {
			t.Errorf("run %d: register at %d, %v; the same key: %t", run, n, err, string(key.Reveal()) == first)
		}
		if err := r.Swap(t.Context(), uint64(run)+1, [32]byte{byte(run)}); err != nil {
			t.Errorf("run %d: %v", run, err)
		}
		if err := cl.Close(); err != nil {
			t.Error(err)
		}
		for _, slot := range Slots {
			if err := c.Kill(slot); err != nil {
				t.Fatal(err)
			}
		}
		archives, wrapped, err := c.findRecoveryFiles()
		if err != nil || len(archives) != len(Slots) || len(wrapped) != len(Slots) {
			t.Errorf("run %d: %d archives, %d files with roots, %v", run, len(archives), len(wrapped), err)
		}
		raw, err := json.Marshal(c.Memory())
		if err != nil {
			t.Fatal(err)
		}
		var m Memory
		if err := json.Unmarshal(raw, &m); err != nil {
			t.Fatal(err)
		}
		for records := range 6 { // files left by interrupted starts must not block the next one
			early := New(world, dir, log)
			early.archive = func(dir string, id raftstore.ServerID) (raftstore.Archive, error) {
				a, err := BoltArchive(dir, id)
				return &shortArchive{a, records}, err
			}
			if _, err := early.restart(t.Context(), Slots[:1], &m, false); !errors.Is(err, errPower) {
				t.Fatalf("after %d records: %v; want errPower", records, err)
			}
		}
		if c, err = Restart(t.Context(), world, dir, Slots, &m, log); err != nil {
			t.Fatal(err)
		}
	}
	if err := c.Close(); err != nil {
		t.Error(err)
	}
}
