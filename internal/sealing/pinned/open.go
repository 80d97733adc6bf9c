// Package pinned opens the keys of a Go program from its pin. It is separate from package sealing because it links the simulator,
// which the agent must not.
//
// It is separate from the root package so that tests can supply a pin and an environment at run time. The public API must not offer that,
// because a pin that is not compiled in is chosen by the host.
package pinned

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/claviger/claviger/internal/await"
	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/internal/redact"
	"github.com/claviger/claviger/internal/refusal"
	"github.com/claviger/claviger/internal/sealing"
	"github.com/claviger/claviger/internal/workload/holder"
	"github.com/claviger/claviger/internal/workload/startup"
	"github.com/claviger/claviger/kds/client"
)

// Config has the inputs of Open. All fields are required.
type Config struct {
	Pin    []byte // the content of the pin's file
	Name   string
	Getenv func(name string) string
	Log    *slog.Logger
}

// Open connects to the pinned cluster, and checks that the policy allows this build.
func Open(ctx context.Context, cfg Config) (*sealing.Keys, error) {
	getenv := startup.CleanSettings(cfg.Getenv)
	program := &startup.Program{
		Getenv:         getenv,
		Log:            cfg.Log,
		Build:          startup.SimulatedBuild{Name: cfg.Name, Version: getenv("CLAVIGER_SIM_VERSION")},
		ErrConfig:      sealing.ErrConfig,
		ClusterSource:  "the pin",
		MinEpochSource: "the pin's min_epoch",
	}
	conn, err := connect(ctx, program, cfg)
	if err != nil {
		if !errors.Is(err, sealing.ErrConfig) {
			err = fmt.Errorf("%w: %w", sealing.ErrConfig, err)
		}
		return nil, redact.Error(err, getenv("CLAVIGER_ENDPOINTS"))
	}
	k, err := conn.OwningKeys(cfg.Name)
	if err != nil {
		return nil, err
	}
	if conn.Place.Root.Simulated {
		cfg.Log.Warn("claviger: the pinned cluster is simulated, so sealed data is NOT protected")
	}
	if err := awaitAdmission(ctx, program, conn, k); err != nil {
		return nil, errors.Join(redact.Error(err, getenv("CLAVIGER_ENDPOINTS")), k.Close())
	}
	prefetchCtx, cancel := context.WithTimeout(ctx, await.FirstTimeout)
	defer cancel()
	k.Prefetch(prefetchCtx)
	return k, nil
}

// connect does the part of Open that needs no answer from the cluster.
func connect(ctx context.Context, program *startup.Program, cfg Config) (*sealing.Connection, error) {
	if err := sealing.CheckName(cfg.Name); err != nil {
		return nil, err
	}
	pin, err := ParsePin(cfg.Pin)
	if err != nil {
		return nil, err
	}
	if err := program.OverrideEndpoints(pin); err != nil {
		return nil, err
	}
	const noDataDir = ""
	place, err := program.OpenPlace(ctx, pin, noDataDir)
	if err != nil {
		return nil, err
	}
	cluster, err := holder.Client(place)
	if err != nil {
		return nil, errors.Join(err, place.Close())
	}
	sealOffline, _ := sealOfflineOf(pin) // ParsePin has checked it
	return newConnection(place, cluster, pin.Policy, sealOffline, cfg.Log), nil
}

func newConnection(place *platform.Place, cluster *client.Client, policy string, sealOffline time.Duration, log *slog.Logger) *sealing.Connection {
	return sealing.NewConnection(sealing.ConnectionConfig{
		Place:        place,
		Cluster:      cluster,
		Policy:       policy,
		Log:          log,
		SealOffline:  sealOffline,
		NewAddresses: "set CLAVIGER_ENDPOINTS",
		AddHint:      startup.NewExplainer(place, cluster, policy).Explain,
	})
}

// awaitAdmission waits until a quorum has accepted this build, and has named the live key versions. It creates no hold, because a
// program that only calls Key has no blobs to protect.
func awaitAdmission(ctx context.Context, program *startup.Program, conn *sealing.Connection, k *sealing.Keys) error {
	// The quote comes first, so that its time does not count against the lease of the answer.
	_, err := program.AwaitQuote(ctx, conn.Place.TEE, conn.Cluster)
	if err == nil {
		err = program.AwaitCluster(ctx, conn.Place.Cluster, k.Connect)
	}
	if err == nil {
		return nil
	}
	if conn.Place.Root.Simulated && refusal.KindOf(err) == refusal.ShutOut {
		err = fmt.Errorf("the simulator measures the name %s instead of the code, and %w", program.Build.Name, err)
	}
	return conn.ExplainOpenError(ctx, err)
}
