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
	"sync"
	"sync/atomic"

	"github.com/claviger/claviger/enclave/seal"
	"github.com/claviger/claviger/internal/lifecycle/blobs"
	"github.com/claviger/claviger/internal/lifecycle/holder"
	"github.com/claviger/claviger/internal/lifecycle/workloadkeys"
	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/internal/redact"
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
	sealers    *blobs.Sealers
	confirmed  atomic.Pointer[seal.Sealer] // the last Sealer for whose versions the policy was found confirmed

	stopWatcher context.CancelFunc
	watcher     sync.WaitGroup
	closed      atomic.Bool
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

	// Without the watcher, a program that only unseals would go on using a disabled version.
	watchCtx, stop := context.WithCancel(context.Background())
	k.stopWatcher = stop
	k.watcher.Go(func() { workloadkeys.Watch(watchCtx, k.policyKeys, func(workloadkeys.Span) {}) })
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
	if err := program.OverrideEndpoints(&pin.File); err != nil {
		return nil, err
	}
	const noDataDir = ""
	place, err := program.OpenPlace(&pin.File, noDataDir)
	if err != nil {
		return nil, err
	}
	cluster, err := holder.Client(place, pin.MinEpoch)
	if err != nil {
		return nil, errors.Join(err, place.Close())
	}

	k := &Keys{name: cfg.Name, place: place, cluster: cluster, policyKeys: workloadkeys.New(cluster, pin.Policy)}
	k.sealers = blobs.New(blobs.Config{Keys: k.policyKeys, Name: k.blobKeyName(), Source: blobKeySource{k}, RecordHold: k.recordHold})
	return k, nil
}

// awaitAdmission waits until a quorum has accepted this build, and has named the live key versions. It creates no hold, because a
// program that only calls Key has no blobs to protect.
func (k *Keys) awaitAdmission(ctx context.Context, program *startup.Program) error {
	return program.AwaitCluster(ctx, k.place.Cluster, func(ctx context.Context) error {
		if _, err := k.policyKeys.Name(ctx, k.blobKeyName()); err != nil {
			return err
		}
		_, err := k.policyKeys.Refresh(ctx)
		return err
	})
}

// Close implements claviger.Keys.Close.
func (k *Keys) Close() error {
	if k.closed.Swap(true) {
		return nil
	}
	k.stopWatcher()
	k.watcher.Wait()
	return k.disconnect()
}

// disconnect closes the client first, so that no key arrives after the cache was emptied.
func (k *Keys) disconnect() error {
	return errors.Join(k.cluster.Close(), k.sealers.Close(), k.place.Close())
}
