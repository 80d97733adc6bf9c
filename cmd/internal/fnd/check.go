package fnd

import (
	"errors"
	"fmt"
	"io/fs"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/daemon"
	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/kds/api"
)

// Check implements claviger-fn --check. It prints the problems that Start would find, and also works outside an enclave.
func Check(s *cli.Streams, file, pinned string) error {
	return daemon.Check(s, file, func(c *Config) daemon.Log { return c.Log }, func(c *Config, f *daemon.Faults) {
		root := attest.IntelRoot()
		id, err := parsePinnedClusterID(pinned)
		f.Add("", err)
		f.Collateral(&c.Collateral, root, time.Now())
		c.Check(f, Platform{Place: &platform.Place{Root: root}, Pinned: id})
	})
}

// parsePinnedClusterID parses the cluster id that was compiled into the binary.
func parsePinnedClusterID(text string) (api.ID, error) {
	id, err := api.ParseID(text)
	if err != nil {
		return id, fmt.Errorf("%w (%w): build it with -ldflags \"-X main.clusterID=<64 hex digits>\"", daemon.ErrNoCluster, err)
	}
	return id, nil
}

// Check adds the problems that a start would find to f. In the description of the machine (p.Place), only the root of trust
// has to be set.
func (c *Config) Check(f *daemon.Faults, p Platform) {
	f.Listen("listen.api", c.Listen.API)
	f.Listen("listen.admin", c.Listen.Admin)
	f.Directory("data", c.Data)
	f.Add("cluster", c.checkClusterFile(p))
}

func (c *Config) checkClusterFile(p Platform) error {
	file, err := clusterfile.ReadPinned(c.Cluster, p.Pinned)
	if errors.Is(err, fs.ErrNotExist) {
		return missingClusterFileError(c.Cluster)
	}
	if err != nil {
		return err
	}
	if file.Policy != "" {
		if _, err := configuredRuntime(c.Runtime, c.Data, file); err != nil {
			return err
		}
	}
	return p.Join(file)
}

func missingClusterFileError(name string) error {
	return cli.Usagef("%s does not exist; copy the cluster file here, or bootstrap a cluster with clavigerd --genesis", name)
}
