// Package sealing implements the module's root package, which documents its behaviour.
//
// It is a separate package so that tests can supply a pin and an environment at run time. The public API must not offer that, because
// a pin that is not compiled in is chosen by the host.
package sealing

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"

	"github.com/claviger/claviger/internal/lifecycle/blobs"
	"github.com/claviger/claviger/internal/lifecycle/holder"
	"github.com/claviger/claviger/internal/lifecycle/workloadkeys"
	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/internal/redact"
	"github.com/claviger/claviger/internal/refusal"
	"github.com/claviger/claviger/internal/startup"
	"github.com/claviger/claviger/kds/client"
)

// Config has the inputs of Open. All fields are required.
type Config struct {
	Pin    []byte // the content of the pin's file
	Name   string
	Getenv func(name string) string
	Log    *slog.Logger
}

// Keys is the underlying type of claviger.Keys, so an exported field would become public.
type Keys struct {
	name       string
	place      *platform.Place
	cluster    *client.Client
	policyKeys *workloadkeys.Keys
	ring       *blobs.Ring
	closed     atomic.Bool
}

// Open connects to the pinned cluster, and checks that the policy allows this build.
func Open(ctx context.Context, cfg Config) (*Keys, error) {
	getenv := startup.CleanSettings(cfg.Getenv)
	program := &startup.Program{
		Getenv:         getenv,
		Log:            cfg.Log,
		Build:          startup.SimulatedBuild{Name: cfg.Name, Version: getenv("CLAVIGER_SIM_VERSION")},
		ErrConfig:      ErrConfig,
		ClusterSource:  "the pin",
		MinEpochSource: "the pin's min_epoch",
	}
	k, err := newKeys(program, cfg)
	if err != nil {
		return nil, redact.Error(withKind(ErrConfig, err), getenv("CLAVIGER_ENDPOINTS"))
	}
	if k.place.Root.Simulated {
		cfg.Log.Warn("claviger: the pinned cluster is simulated, so sealed data is NOT protected")
	}
	if err := k.awaitAdmission(ctx, program); err != nil {
		err = redact.Error(k.explainOpenError(ctx, err), getenv("CLAVIGER_ENDPOINTS"))
		return nil, errors.Join(err, k.disconnect())
	}
	prefetchCtx, cancel := context.WithTimeout(ctx, startup.RequestTimeout)
	defer cancel()
	k.ring.Prefetch(prefetchCtx)
	return k, nil
}

// newKeys does the part of Open that needs no answer from the cluster.
func newKeys(program *startup.Program, cfg Config) (*Keys, error) {
	if !startup.ValidName(cfg.Name) {
		return nil, fmt.Errorf("the name %.80q: use 1 to 64 characters from a-z, 0-9, - and _", cfg.Name)
	}
	pin, err := ParsePin(cfg.Pin)
	if err != nil {
		return nil, err
	}
	if err := program.OverrideEndpoints(pin); err != nil {
		return nil, err
	}
	const noDataDir = ""
	place, err := program.OpenPlace(pin, noDataDir)
	if err != nil {
		return nil, err
	}
	cluster, err := holder.Client(place)
	if err != nil {
		return nil, errors.Join(err, place.Close())
	}

	k := &Keys{name: cfg.Name, place: place, cluster: cluster}
	if err := k.bindToPolicy(pin.Policy, cfg.Log); err != nil {
		return nil, errors.Join(err, cluster.Close(), place.Close())
	}
	return k, nil
}

func (k *Keys) bindToPolicy(constraint string, log *slog.Logger) (err error) {
	k.policyKeys = workloadkeys.New(k.cluster, constraint)
	k.ring, err = blobs.New(blobs.Config{
		Cluster:    k.cluster,
		Keys:       k.policyKeys,
		Name:       k.blobKeyName(),
		Log:        log,
		AddHint:    k.addAdmissionHint,
		RecordHold: recordHold,
	})
	return err
}

// awaitAdmission waits until a quorum has accepted this build, and has named the live key versions. It creates no hold, because a
// program that only calls Key has no blobs to protect.
func (k *Keys) awaitAdmission(ctx context.Context, program *startup.Program) error {
	err := program.AwaitCluster(ctx, k.place.Cluster, k.ring.Connect)
	if k.place.Root.Simulated && refusal.KindOf(err) == refusal.ShutOut {
		return fmt.Errorf("the simulator measures the name %s instead of the code, and %w", k.name, err)
	}
	return err
}

// Close implements claviger.Keys.Close.
func (k *Keys) Close() error {
	if k.closed.Swap(true) {
		return nil
	}
	return k.disconnect()
}

func (k *Keys) disconnect() error {
	k.ring.Close()
	return errors.Join(k.cluster.Close(), k.place.Close())
}
