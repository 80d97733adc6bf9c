package kdsd

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/daemon"
	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/kds/api"
)

// Check implements clavigerd --check. It prints the faults that Start would find, and does not need a TEE.
func Check(s *cli.Streams, file string, pinned api.ID, mode Mode) error {
	return daemon.Check(s, file, func(c *Config) daemon.Log { return c.Log }, func(c *Config, f *daemon.Faults) {
		root := attest.IntelRoot()
		f.Collateral(&c.Collateral, root, time.Now())
		c.Check(f, Platform{Place: &platform.Place{Root: root}, Pinned: pinned}, mode)
	})
}

// Check adds to f the faults that a start in the given mode would find. It needs no open TEE: p.Place has to contain
// only the root of trust.
func (c *Config) Check(f *daemon.Faults, p Platform, mode Mode) {
	f.Listen("listen.peer", c.Listen.Peer)
	f.Listen("listen.api", c.Listen.API)
	f.Listen("listen.admin", c.Listen.Admin)
	f.Listen("listen.ego", c.Listen.EGo)
	f.ListenLater("listen.public", c.Listen.Public)
	if c.Public.Certificate != "" {
		f.Certificate("public.certificate", c.Public.Certificate, c.Public.Key, time.Now())
	}
	f.Directory("data", c.Data)
	if c.JoinKey != "" {
		_, err := c.readJoinKey()
		f.AddTolerated("join_key", err)
	}
	switch mode {
	case Found, FoundDoomed: // a bootstrap, with or without a recovery key
		if _, err := os.Stat(filepath.Dir(c.Cluster)); err != nil { // a start does not create the directory of the cluster file
			f.Add("cluster", fmt.Errorf("the cluster file could not be written: %w", err))
		} else {
			f.Directory("cluster", filepath.Dir(c.Cluster))
		}
		f.Add("genesis", c.checkGenesis(p, mode))
		return
	case Recover, Rehearse:
		_, _, err := c.planRecovery(p, mode)
		f.Add("recovery", err)
	default:
		if len(c.Join) == 0 {
			f.Add("join", errors.New("join is missing: a node that joins a cluster needs the peer address of at least one member"))
		}
		if _, err := c.clusterToJoin(p.Pinned); err != nil {
			f.Add("cluster", err)
			return
		}
	}
	if file, err := clusterfile.Read(c.Cluster); err == nil {
		f.Add("cluster", p.Join(file)) // Join only checks that the cluster has this platform's root of trust
	}
}

// checkGenesis validates the genesis section without writing anything.
func (c *Config) checkGenesis(p Platform, mode Mode) error {
	g, err := c.planGenesis(p, mode, slog.New(slog.DiscardHandler))
	if err != nil {
		return err
	}
	return g.Check(p.Root)
}
