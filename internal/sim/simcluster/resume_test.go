package simcluster

import (
	"errors"
	"log/slog"
	"path/filepath"
	"testing"

	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/node"
	"github.com/claviger/claviger/kds/state"
	"github.com/claviger/claviger/raftstore"
)

var quiet = slog.New(slog.DiscardHandler)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// testCluster is a cluster that a test stops and resumes.
type testCluster struct {
	*Cluster
	t     *testing.T
	slots []string
	swaps uint64 // of its register
}

func newTestCluster(t *testing.T, slots []string) *testCluster {
	dir := t.TempDir()
	p := &testCluster{Cluster: must(Start(t.Context(), must(sim.CreateWorld(filepath.Join(dir, "world.json"))), dir, slots, quiet)), t: t, slots: slots}
	t.Cleanup(func() { p.Close() })
	return p
}

// useAndStop advances a register, and returns all that a resumed cluster must keep.
func (p *testCluster) useAndStop() (kept struct {
	key, ca string
	epoch   uint64
}) {
	ctx, app := p.t.Context(), sim.App("app")
	c := must(p.Client(must(must(p.World.Machine("laptop")).Launch(app))))
	key, _, err := c.Key(ctx, api.KeyRequest{Constraint: app.Constraint(), Name: "db", Purpose: "aes-256", Newest: true})
	register := must(c.Register(app.Constraint(), "store"))
	if version, _, failed := register.Read(ctx); errors.Join(err, failed) != nil || version != p.swaps {
		p.t.Fatalf("after %d swaps the register is at %d: %v", p.swaps, version, errors.Join(err, failed))
	}
	p.swaps++
	kept.key, kept.ca, kept.epoch = string(key.Reveal()), string(must(c.Bundle(ctx))[0].Raw), must(c.Cluster(ctx)).Epoch
	if err := errors.Join(register.Swap(ctx, p.swaps, [32]byte{1}), c.Close(), p.Close()); err != nil {
		p.t.Fatal(err)
	}
	return kept
}

func (p *testCluster) resumeCluster() {
	p.Cluster = must(Resume(p.t.Context(), p.World, p.dir, p.slots, p.Memory(), quiet))
	if archives, wrapped, err := p.findRecoveryFiles(); err != nil || len(archives) != len(p.slots) || len(wrapped) != len(p.slots) {
		p.t.Fatalf("%d archives, %d files with roots, %v", len(archives), len(wrapped), err)
	}
}

// loseThePower simulates power failures during several starts of the first node. Its disk fails after 0 records, then after 1, and so
// on. Every start must fail, so starts must not exceed the number of records that a start writes. The node starts as in Resume if
// resumes is set, and otherwise as in Restart.
func (p *testCluster) loseThePower(resumes bool, starts int) {
	for records := range starts {
		early := New(p.World, p.dir, quiet)
		early.resumes, early.archive = resumes, func(dir string, id raftstore.ServerID) (raftstore.Archive, error) {
			a, err := BoltArchive(dir, id)
			return &shortArchive{a, records}, err
		}
		if _, err := early.restart(p.t.Context(), p.slots[:1], p.Memory(), false); !errors.Is(err, errPower) {
			p.t.Fatalf("after %d records: %v; want errPower", records, err)
		}
	}
}

// Resume keeps the epoch, keys, CA and registers, even after interrupted starts. Restart is a recovery, which opens a new epoch,
// and a later Resume continues that one.
func TestResumeKeepsEpochKeysAndRegisters(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	p := newTestCluster(t, Slots)
	first := p.useAndStop()
	for _, resumes := range []bool{true, false} { // releases up to 0.8.0 made a recovery at each start
		p.loseThePower(resumes, map[bool]int{true: 8, false: 6}[resumes]) // interrupt 8 resumptions, or 6 recoveries
		p.resumeCluster()
		if got := p.useAndStop(); got != first {
			t.Errorf("epoch %d; the same key: %t, the same CA: %t; want epoch %d with the same key and CA", got.epoch, got.key == first.key, got.ca == first.ca, first.epoch)
		}
	}
	p.Cluster = must(Restart(t.Context(), p.World, p.dir, p.slots, p.Memory(), quiet))
	recovered := p.useAndStop()
	p.resumeCluster()
	if got := p.useAndStop(); got != recovered || got.epoch == first.epoch {
		t.Errorf("epochs %d, %d and %d; the same key: %t", first.epoch, recovered.epoch, got.epoch, got.key == recovered.key)
	}
}

// A cluster still resumes after more starts than its state has room for root generations or former boots.
func TestResumeHasNoLimit(t *testing.T) {
	testtier.Release(t)
	p := newTestCluster(t, Slots[:1])
	first := p.useAndStop()
	for start := range max(state.MaxGenerations, state.MaxFormer) + 50 {
		p.resumeCluster()
		if p.useAndStop() != first {
			t.Fatalf("start %d has another epoch, key or CA", start)
		}
	}
}

// A node refuses to resume a cluster that runs on real hardware, even if it is given a simulated cluster's manifest.
func TestOnlyASimulatedClusterResumes(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	p := newTestCluster(t, Slots[:1])
	p.useAndStop()
	manifest := must(api.ParseManifest(p.Pins.Manifest))
	manifest.Root.Simulated = false
	config, o := must(p.baseConfig("a")), &operator{cluster: p.Cluster}
	config.Recovery = &node.Recovery{Manifest: must(manifest.Marshal()), IdentityKey: p.Pins.IdentityKey, Shares: o.returnShare, Approve: o.approve}
	config.Recovery.Archives, config.Recovery.Wrapped, _ = p.findRecoveryFiles()
	config.ClusterID = must(api.ClusterID(config.Recovery.Manifest, p.Pins.IdentityKey))
	must(node.New(config)).Close() // the configuration is valid for an ordinary recovery
	if _, err := node.NewResumingUnsafe(config); !errors.Is(err, node.ErrConfig) {
		t.Errorf("a cluster on hardware: %v; want ErrConfig", err)
	}
	config.Recovery.Manifest = p.Pins.Manifest
	if _, err := node.NewResumingUnsafe(config); !errors.Is(err, node.ErrConfig) {
		t.Errorf("a cluster on hardware, with the manifest of a simulated one: %v; want ErrConfig", err)
	}
}
