package fnd

import (
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/daemon"
	"github.com/claviger/claviger/internal/platform"
)

// Check implements claviger-fn --check. It prints the problems that Start would find, and also works outside an enclave.
func Check(s *cli.Streams, file string, pin Pin) error {
	return daemon.Check(s, file, func(c *Config) daemon.Log { return c.Log }, func(c *Config, f *daemon.Faults) {
		root := attest.IntelRoot()
		pinned, err := pin()
		f.Add("", err)
		f.Collateral(&c.Collateral, root, time.Now())
		c.Check(f, Platform{Place: &platform.Place{Root: root}, Pin: pinned})
	})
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
	file, err := readClusterFile(c.Cluster, p.Pin)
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
