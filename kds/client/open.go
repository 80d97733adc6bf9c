package client

import (
	"fmt"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/kds/api"
)

// Open is like New, but reads the cluster's id and addresses from a cluster file. The first node of a cluster and 'claviger dev'
// write such a file. If cfg has a ClusterID, a file of another cluster is refused. If the file has a minimum epoch or
// node policy, nodes must meet both that and the one in cfg.
//
// If cfg.Root is not set, Open uses Intel's root. A simulated cluster is accepted only if cfg.Root is the root of trust of that
// simulation; see sim.OpenWorld.
func Open(file string, cfg Config) (*Client, error) {
	f, err := clusterfile.ReadPinned(file, cfg.ClusterID)
	if err != nil {
		return nil, fmt.Errorf("%w: the cluster file: %w", ErrConfig, err)
	}
	m, err := f.ManifestOf()
	if err != nil {
		return nil, fmt.Errorf("%w: %s: %w", ErrConfig, file, err)
	}
	if cfg.Root == (attest.Root{}) {
		cfg.Root = attest.IntelRoot()
	}
	if m.Root.Simulated && !cfg.Root.Simulated {
		return nil, fmt.Errorf(
			"%w: %s describes a simulated cluster, which protects nothing; to use it anyway, set Root to the root in its world file (sim.OpenWorld)",
			ErrConfig, file)
	}
	cfg.ClusterID = f.ClusterID
	cfg.MinEpoch = max(cfg.MinEpoch, f.MinEpoch)
	if len(cfg.Endpoints) == 0 {
		cfg.Endpoints = f.Endpoints
	}
	c, err := New(cfg)
	if err != nil {
		return nil, err
	}
	c.minNodePolicies = append(c.minNodePolicies, api.NodePolicy{Epoch: f.MinNodePolicyEpoch, Version: f.MinNodePolicy})
	return c, nil
}
