//go:build !ego && !nosim

package startup

import (
	"cmp"
	"fmt"

	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/internal/sim/simworld"
)

func (p *Program) openSimulator() (*platform.Place, error) {
	image := sim.App(p.Build.Name)
	image.Version = cmp.Or(p.Build.Version, image.Version)
	image.Signer = p.Build.Signer
	image.ProdID = p.Build.Product
	image.SVN = p.Build.SVN
	place, err := simworld.FromEnvironment(p.Getenv, image)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", p.ErrConfig, err)
	}
	return place, nil
}
