// Package holder lets a process ask a cluster for keys. It returns the constraint of the running code, and a client of the cluster.
// The package is separate from package platform, because key nodes need neither the constraint nor the client.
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

// Client returns a client of the cluster in p. The client refuses epochs below minEpoch. The caller closes it.
func Client(p *platform.Place, minEpoch uint64) (*client.Client, error) {
	cfg := client.Config{ClusterID: p.Cluster.ClusterID, Endpoints: p.Cluster.Endpoints, Root: p.Root, MinEpoch: minEpoch, Attest: p.Evidence, Clock: p.Clock, Net: p.Dial}
	if p.Data != "" {
		cfg.MembersFile = filepath.Join(p.Data, addressbook.MembersFile)
	}
	return client.New(cfg)
}
