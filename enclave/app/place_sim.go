//go:build !ego && !nosim

package app

import (
	"cmp"
	"fmt"

	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/internal/sim/simworld"
)

func openSimulatedPlace(c *Config) (*platform.Place, error) {
	image := sim.App(c.Name)
	image.Version = cmp.Or(c.Version, image.Version)
	image.Signer = c.SimSigner
	image.ProdID = c.SimProduct
	image.SVN = c.SimSVN
	p, err := simworld.FromEnvironment(c.Getenv, image)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrConfig, err)
	}
	return p, nil
}
