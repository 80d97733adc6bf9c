package fnd

import (
	"context"
	"errors"
	"log/slog"
	"path/filepath"
	"testing"

	"github.com/claviger/claviger/cmd/internal/daemon"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/internal/sim/simcluster"
)

// realAfterQuote makes a simulated place count as real hardware, once the client has taken its root of trust.
type realAfterQuote struct {
	enclave.TEE
	place *platform.Place
}

func (r realAfterQuote) Quote(ctx context.Context, data [enclave.ReportDataSize]byte) ([]byte, error) {
	if r.place.Root.Simulated {
		r.place.Root.Simulated = false
	}
	return r.TEE.Quote(ctx, data)
}

func TestHostWithoutRuntimeStartsOnlyForExistingProjects(t *testing.T) {
	t.Parallel()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	dir := t.TempDir()
	log := slog.New(slog.DiscardHandler)
	world, err := sim.CreateWorld(filepath.Join(dir, "world.json"))
	check(err)
	cluster, err := simcluster.Start(t.Context(), world, dir, []string{"a"}, log)
	check(err)
	defer cluster.Close()
	machine, err := world.Machine("host")
	check(err)
	image := sim.Image{Kind: enclave.SGX, Name: "functions", Version: "1"}
	tee, err := machine.Launch(image)
	check(err)
	start := func() error {
		place := &platform.Place{Root: world.Root(), Cluster: cluster.File()}
		place.TEE = realAfterQuote{tee, place}
		s, err := Open(t.Context(), Params{Platform: Platform{Place: place}, Data: t.TempDir(), Mode: engine.Interpreter, Log: log})
		if err != nil {
			return err
		}
		return s.Close()
	}

	if err := start(); !errors.Is(err, daemon.ErrConfig) {
		t.Fatalf("a new host without a runtime: %v, want ErrConfig", err)
	}

	c, err := cluster.Client(tee)
	check(err)
	defer c.Close()
	r, err := c.Register(image.Constraint(), "functions/store/"+client.ProjectID{1}.String())
	check(err)
	check(r.Swap(t.Context(), 1, [32]byte{1}))
	if err := start(); err != nil {
		t.Errorf("a host whose build has a project: %v, want it to start", err)
	}
}
