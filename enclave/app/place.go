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

// errOtherWorld means that the simulator's world file does not belong to the embedded cluster.
var errOtherWorld = fmt.Errorf("%w: CLAVIGER_SIM: the world file does not belong to the embedded cluster: take both files from the same 'claviger dev' directory", ErrConfig)

// findPlace finds out where the app runs. The embedded cluster file decides whether the app uses the simulator.
func (c *Config) findPlace(file *clusterfile.File, manifest *api.Manifest, data string) (p *platform.Place, err error) {
	if manifest.Root.Simulated {
		p, err = openSimulatedPlace(c)
	} else {
		p, err = platform.Open(platform.Options{Log: c.Logger, Collateral: &platform.Collateral{
			Dir: filepath.Join(data, "collateral"), URL: c.Getenv("CLAVIGER_PCCS"), Setting: "CLAVIGER_PCCS",
		}})
	}
	if err != nil {
		return nil, err
	}
	p.Log = c.Logger
	if err := p.Join(file); errors.Is(err, platform.ErrOtherRoot) {
		return nil, errors.Join(errOtherWorld, p.Close())
	} else if err != nil {
		return nil, errors.Join(err, p.Close())
	}
	ports, err := vsock.ParsePorts(c.Getenv("CLAVIGER_VSOCK"))
	if err == nil {
		err = ports.Route(p, nil)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("%w: CLAVIGER_VSOCK: %w", ErrConfig, err), p.Close())
	}
	return p, nil
}
