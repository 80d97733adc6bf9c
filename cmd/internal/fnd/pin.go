package fnd

import (
	"cmp"
	"encoding/base64"
	"errors"
	"fmt"
	"io/fs"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/daemon"
	"github.com/claviger/claviger/internal/platform/clusterfile"
)

// Pin returns the cluster file that is part of the measured binary.
type Pin func() (*clusterfile.File, error)

// BuiltIn returns the Pin for a cluster file in Base64. That file must have both minimums. Without them, the host could
// direct this build to nodes that survived a restore, and serve old projects with valid rollback registers.
func BuiltIn(text string) Pin {
	return func() (*clusterfile.File, error) {
		pin, err := parsePin(text)
		if err != nil {
			return nil, fmt.Errorf("%w: %w. Save the output of 'claviger cluster status --pin' as pin.json, "+
				"and build it with CLUSTER_PIN=pin.json deploy/release", daemon.ErrNoCluster, err)
		}
		return pin, nil
	}
}

func parsePin(text string) (*clusterfile.File, error) {
	raw, err := base64.StdEncoding.DecodeString(text)
	if err != nil || len(raw) == 0 {
		return nil, errors.New("main.pin holds no file in Base64")
	}
	pin, err := clusterfile.Parse(raw)
	if err != nil {
		return nil, err
	}
	if !pin.HasMinimums() {
		return nil, errors.New("its cluster file lacks min_epoch or min_node_policy")
	}
	return pin, nil
}

// readClusterFile returns the pin with the addresses of the host's cluster file. That file can also restrict the pin, by a
// later epoch or a policy. A simulated host has no pin, and takes the file as it is.
func readClusterFile(name string, pin *clusterfile.File) (*clusterfile.File, error) {
	file, err := clusterfile.Read(name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, cli.Usagef("%s does not exist; copy the cluster file here, or bootstrap a cluster with clavigerd --genesis", name)
	}
	if err != nil || pin == nil {
		return file, err
	}
	if file.ClusterID != pin.ClusterID {
		return nil, fmt.Errorf("%w: %s and %s", clusterfile.ErrPinned, file.ClusterID, pin.ClusterID)
	}
	merged := *pin
	merged.Endpoints = file.Endpoints
	merged.MinEpoch = max(pin.MinEpoch, file.MinEpoch)
	merged.Policy = cmp.Or(pin.Policy, file.Policy)
	return &merged, nil
}
