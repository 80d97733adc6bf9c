// Package holder provides what a process needs to request keys from a cluster: the constraint that describes the running code,
// and a client. It is separate from package platform, because key nodes need neither.
package holder

import (
	"context"
	"path/filepath"

	"github.com/claviger/claviger/enclave/seal"
	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/internal/platform/addressbook"
	"github.com/claviger/claviger/kds/client"
)

// Constraint returns the constraint that only the running code satisfies.
func Constraint(ctx context.Context, p *platform.Place) (string, error) {
	own, err := seal.Unique(ctx, p.TEE)
	if err != nil {
		return "", err
	}
	return own[0], nil
}

// Client returns a client for the cluster that p describes. The client refuses epochs below minEpoch. The caller closes it.
func Client(p *platform.Place, minEpoch uint64) (*client.Client, error) {
	cfg := client.Config{
		ClusterID: p.Cluster.ClusterID,
		Endpoints: p.Cluster.Endpoints,
		Root:      p.Root,
		MinEpoch:  minEpoch,
		Attest:    p.Evidence,
		Clock:     p.Clock,
		Net:       p.Dial,
	}
	if p.Data != "" {
		cfg.MembersFile = filepath.Join(p.Data, addressbook.MembersFile)
	}
	return client.New(cfg)
}
