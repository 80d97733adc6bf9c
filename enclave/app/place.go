package app

import (
	"errors"
	"fmt"
	"path/filepath"

	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/internal/vsock"
	"github.com/claviger/claviger/kds/api"
)

// errWorldMismatch means that the simulator's world file does not belong to the embedded cluster.
var errWorldMismatch = fmt.Errorf(
	"%w: CLAVIGER_SIM: the world file does not belong to the embedded cluster: take both files from the same 'claviger dev' directory",
	ErrConfig)

// findPlace detects the platform that the app runs on, and connects it to the cluster. The embedded cluster file decides whether the app
// uses the simulator.
func (c *Config) findPlace(file *clusterfile.File, manifest *api.Manifest, dataDir string) (p *platform.Place, err error) {
	if manifest.Root.Simulated {
		p, err = openSimulatedPlace(c)
	} else {
		collateral := &platform.Collateral{
			Dir:     filepath.Join(dataDir, "collateral"),
			URL:     c.Getenv("CLAVIGER_PCCS"),
			Setting: "CLAVIGER_PCCS",
		}
		p, err = platform.Open(platform.Options{Log: c.Logger, Collateral: collateral})
	}
	if err != nil {
		return nil, err
	}
	p.Log = c.Logger

	err = p.Join(file)
	if errors.Is(err, platform.ErrOtherRoot) {
		err = errWorldMismatch
	}
	if err != nil {
		return nil, errors.Join(err, p.Close())
	}
	if err := routeOverVsock(p, c.Getenv("CLAVIGER_VSOCK")); err != nil {
		return nil, errors.Join(fmt.Errorf("%w: CLAVIGER_VSOCK: %w", ErrConfig, err), p.Close())
	}
	return p, nil
}

// routeOverVsock applies the setting CLAVIGER_VSOCK, through which a Nitro Enclave reaches the cluster's nodes.
func routeOverVsock(p *platform.Place, setting string) error {
	ports, err := vsock.ParsePorts(setting)
	if err != nil {
		return err
	}
	return ports.Route(p, nil)
}
