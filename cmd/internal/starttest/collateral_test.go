//go:build linux

package starttest

import (
	"context"
	"fmt"
	"log/slog"
	"sync/atomic"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/internal/refusal"
	"github.com/claviger/claviger/internal/sealing"
	"github.com/claviger/claviger/internal/sim/simcluster"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/internal/workload/holder"
	"github.com/claviger/claviger/kds/api"
)

// offlineSite is a node whose source answers only what it had when the cluster began.
type offlineSite struct {
	t       *testing.T
	world   *sim.World
	cluster *simcluster.Cluster
	ahead   atomic.Int64
}

func newOfflineSite(t *testing.T) *offlineSite {
	s := &offlineSite{t: t}
	s.ahead.Store(int64(-96 * time.Hour))
	s.world = sim.NewWorld([32]byte{2}, func() time.Time { return time.Now().Add(time.Duration(s.ahead.Load())) })
	s.ahead.Store(0)
	s.cluster = simcluster.New(s.world, t.TempDir(), slog.New(slog.DiscardHandler))
	t.Cleanup(func() { s.cluster.Close() })
	config, err := s.cluster.Config("a")
	s.check(err)
	delivered := time.Now().Add(-48 * time.Hour)
	config.EarlyCollateral = nil
	config.Collateral = func(ctx context.Context, quote []byte) (*attest.Collateral, error) {
		return s.world.CollateralAt(ctx, quote, delivered)
	}
	boot, err := s.cluster.Launch(t.Context(), config)
	s.check(err)
	select {
	case <-boot.Ready():
	case <-boot.Ended:
		t.Fatalf("the node has ended: %v", boot.Err)
	}
	return s
}

func (s *offlineSite) check(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

func (s *offlineSite) place(name string, image sim.Image, source platform.Source) (*sim.Machine, *platform.Place) {
	machine, err := s.world.Machine(name)
	s.check(err)
	tee, err := machine.Launch(image)
	s.check(err)
	return machine, &platform.Place{TEE: tee, Root: s.world.Root(), Collateral: source, Cluster: s.cluster.File(), Clock: s.world.Now}
}

func (s *offlineSite) revokeYesterday(m *sim.Machine) {
	s.world.PKI().Revoke(m.Platform(), time.Now().Add(-25*time.Hour))
}

// A workload that reaches the vendor brings its revocations to a cluster that does not, also if it ends after its first key.
func TestStartingWorkloadsBringRevocationsToAnOfflineCluster(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	s := newOfflineSite(t)
	image := sim.App("orders")
	start := func(p *platform.Place) error {
		c, err := holder.Client(p)
		s.check(err)
		defer c.Close()
		_, _, err = c.Key(t.Context(), api.KeyRequest{Constraint: image.Constraint(), Name: "db/main", Purpose: "aes-256", Newest: true})
		return err
	}
	broken, withoutSource := s.place("broken", image, nil)
	s.check(start(withoutSource))
	s.revokeYesterday(broken)
	for i := range 3 { // one would do, unless the machine is so busy that the source takes a second
		_, honest := s.place(fmt.Sprint("honest-", i), image, s.world.Collateral)
		s.check(start(honest))
	}
	if err := start(withoutSource); refusal.KindOf(err) != refusal.ShutOut {
		t.Errorf("the revoked machine's error is %v, want a final refusal", err)
	}
}

// A cluster that lacks collateral for a platform must still issue its tokens.
func TestTokenBringsCollateralAfterARefusal(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	s := newSite(t, outage{service: collateral}, []string{"never logged"})
	s.log.noteSeen()
	machine := s.machine
	machine.Collateral = &platform.Collateral{URL: s.vendors, AMDURL: s.vendors, InMemory: true}
	place, err := platform.Open(machine)
	s.check(err)
	defer place.Close()
	s.check(place.Join(s.file))
	c, err := holder.Client(place)
	s.check(err)
	defer c.Close()
	conn := sealing.NewConnection(sealing.ConnectionConfig{
		Place: place, Cluster: c, Policy: s.policy, Log: slog.New(slog.DiscardHandler),
		AddHint: func(_ context.Context, err error) error { return err },
	})
	_, err = conn.Token(t.Context(), "audience", "0123456789abcdef", nil)
	s.check(err)
}
