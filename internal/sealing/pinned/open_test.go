package pinned

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/internal/sealing"
	"github.com/claviger/claviger/internal/sim/simcluster"
	"github.com/claviger/claviger/internal/workload/startup"
	"github.com/claviger/claviger/kds/client"
)

// Expired collateral and a failing quote service pass by themselves, so Open waits, and then does not blame the pin.
func TestOpenDoesNotCallTemporaryFailuresInvalid(t *testing.T) {
	t.Parallel()
	quiet := slog.New(slog.DiscardHandler)
	world := sim.NewWorld([32]byte{1}, time.Now)
	slots := simcluster.Slots[:1]
	places, reservation, err := simcluster.ReservePlaces(slots)
	if err != nil {
		t.Fatal(err)
	}
	defer reservation.Close()
	nodes, err := simcluster.StartAt(t.Context(), world, t.TempDir(), slots, places, quiet)
	if err != nil {
		t.Fatal(err)
	}
	defer nodes.Close()
	machine, err := world.Machine("m")
	if err != nil {
		t.Fatal(err)
	}
	tee, err := machine.Launch(sim.App("orders"))
	if err != nil {
		t.Fatal(err)
	}
	place := &platform.Place{TEE: tee, Collateral: world.Collateral, Cluster: nodes.File()}

	for name, change := range map[string]func(*client.Config){
		"the nodes' collateral has expired": func(c *client.Config) {
			c.Clock = func() time.Time { return time.Now().AddDate(0, 3, 0) }
		},
		"the quote service has not started yet": func(c *client.Config) {
			c.Attest = func(context.Context, [64]byte) (ratls.Evidence, error) {
				return ratls.Evidence{}, errors.New("the quote service does not answer")
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			cfg := client.Config{ClusterID: place.Cluster.ClusterID, Endpoints: place.Cluster.Endpoints, Root: world.Root(), Attest: place.Evidence}
			change(&cfg)
			cluster, err := client.New(cfg)
			if err != nil {
				t.Fatal(err)
			}
			defer cluster.Close()
			conn := newConnection(place, cluster, "POLICY:"+strings.Repeat("5e", 32), 0, quiet)
			k, err := conn.Keys("orders")
			if err != nil {
				t.Fatal(err)
			}
			defer k.Close()
			program := &startup.Program{Getenv: func(string) string { return "" }, Log: quiet, ErrConfig: sealing.ErrConfig, ClusterSource: "the pin"}
			ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
			defer cancel()
			err = awaitAdmission(ctx, program, conn, k)
			if !errors.Is(err, sealing.ErrUnavailable) || errors.Is(err, sealing.ErrConfig) || !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("got %v; want only ErrUnavailable, at the deadline", err)
			}
		})
	}
}
