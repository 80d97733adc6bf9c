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

// Check is claviger-fn --check: it prints what Start would find wrong, wherever it runs.
func Check(s *cli.Streams, file, pinned string) error {
	return daemon.Check(s, file, func(c *Config) daemon.Log { return c.Log }, func(c *Config, f *daemon.Faults) {
		root := attest.IntelRoot()
		id, err := pin(pinned)
		f.Add("", err)
		f.Collateral(&c.Collateral, root, time.Now())
		c.Check(f, Platform{Place: &platform.Place{Root: root}, Pinned: id})
	})
}

// pin reads the cluster id that the binary has.
func pin(text string) (api.ID, error) {
	id, err := api.ParseID(text)
	if err != nil {
		return id, fmt.Errorf("%w (%w): build it with -ldflags \"-X main.clusterID=<64 hex digits>\"", daemon.ErrNoCluster, err)
	}
	return id, nil
}

// Check notes what a start would find wrong. Of the place only the root of trust counts.
func (c *Config) Check(f *daemon.Faults, p Platform) {
	f.Listen("listen.api", c.Listen.API)
	f.Listen("listen.admin", c.Listen.Admin)
	f.Directory("data", c.Data)
	file, err := clusterfile.ReadPinned(c.Cluster, p.Pinned)
	if errors.Is(err, fs.ErrNotExist) {
		err = errNoCluster(c.Cluster)
	}
	if err == nil {
		err = p.Join(file)
	}
	f.Add("cluster", err)
}

func errNoCluster(name string) error {
	return cli.Usagef("%s does not exist; copy the cluster file here, or bootstrap a cluster with clavigerd --genesis", name)
}
