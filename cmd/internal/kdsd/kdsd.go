// Package kdsd is the key node as a process: a configuration file on one side, kds/node on the other. What differs between
// hardware and simulator comes in as a Platform, so that the production binary and the simulated one run the same code.
package kdsd

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"path/filepath"
	"slices"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/kds"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/node"
	"github.com/claviger/claviger/raftstore"
)

// Platform is where a node runs, and what only some binaries offer there.
type Platform struct {
	*platform.Place
	// Approve gets the operators' signatures for a genesis.
	Approve func(ctx context.Context, s *node.Statement) ([]node.Approval, error)
	// Shares takes the shares of a new cluster's recovery key in the clear, where the configuration names no recipients: on
	// the simulator only.
	Shares func([]kds.Share) error
	// Records reads archives of the kinds that the binary offers besides "file".
	Records map[string]node.Records
	// Pinned is the cluster id in the measured binary. If it is set, the cluster file must agree.
	Pinned api.ID

	beforeAPI func() error                     // see node.Config.BeforeAPI
	awaits    func(file string, refused error) // hears which file a recovery waits for
	rehearsed func(cluster api.ID)             // hears that a rehearsal has succeeded
	managed   func(*node.Node)                 // gets the node before it runs
}

// Run runs the node until ctx ends.
func Run(ctx context.Context, c *Config, p Platform, mode Mode, log *slog.Logger) error {
	nc := node.Config{
		TEE: p.TEE, Root: p.Root, Collateral: p.Collateral, EarlyCollateral: p.Early, Slot: c.Slot, Join: c.Join, JoinKey: c.joinKey(log),
		PeerListen: c.Listen.Peer, APIListen: c.Listen.API, AdminListen: c.Listen.Admin, EGoListen: c.Listen.EGo,
		PeerAdvertise: c.Advertise.Peer, APIAdvertise: c.Advertise.API, BeforeAPI: p.beforeAPI, RefuseLinkLocalNames: p.managed != nil,
		DataDir: c.Data, Archive: c.makeArchive(), NoFsyncUnsafe: c.Fsync == fsyncRelaxed, Clock: p.Clock, Logger: log,
		Registry: prometheus.NewRegistry(), Timeouts: raftstore.Timeouts{Scale: uint8(c.TimeoutScale)}, ClassicalClientsUnsafe: c.ClassicalClientsUnsafe,
		Limits: c.Limits.forNode(),
	}
	nc.Registry.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	public := c.openCertificate(log)
	nc.Certificates = c.showCertificates(public, nc.Registry)
	if nc.NoFsyncUnsafe {
		log.Warn("fsync is relaxed: if a quorum of nodes is lost at once, a recovery may lose acknowledged writes")
	}
	var err error
	switch mode {
	case Found, FoundDoomed:
		nc.Join = nil
		nc.Genesis, err = c.found(p, mode, log)
	case Recover, Rehearse:
		nc.Join = nil
		nc.Recovery, nc.ClusterID, err = c.recover(p, mode, log)
		nc.MinEpoch, nc.MinNodePolicy = c.MinEpoch, c.MinNodePolicy // of survivors, and of what is recovered
	default:
		nc.ClusterID, err = c.pin(p.Pinned)
		nc.MinEpoch, nc.MinNodePolicy = c.MinEpoch, c.MinNodePolicy
	}
	if err != nil {
		return err
	}
	n, err := node.New(nc)
	if errors.Is(err, node.ErrConfig) {
		return &cli.UsageError{Err: err}
	}
	if err != nil {
		return err
	}
	if p.managed != nil {
		p.managed(n)
	}
	defer c.servePublic(ctx, n.PublicAPI(), public, log)()
	if err = n.Run(ctx); errors.Is(err, node.ErrRehearsed) {
		if p.rehearsed != nil {
			p.rehearsed(nc.ClusterID)
		}
		return nil
	}
	return cmp.Or(lasting(err), mode.unfinished(n.Ready()))
}

// lasting marks the ends after which a node must not start again by itself. It would take its slot back from the newer boot, or be refused for
// its code. Everything else, such as a network, a disk or a cluster that is away, may pass.
func lasting(err error) error {
	for _, out := range []error{node.ErrSuperseded, node.ErrRemoved, node.ErrExpelled} {
		if errors.Is(err, out) {
			return &cli.FinalError{Err: err}
		}
	}
	return err
}

// pin reads the id of the cluster to join.
func (c *Config) pin(pinned api.ID) (api.ID, error) {
	file, err := clusterfile.ReadPinned(c.Cluster, pinned)
	if errors.Is(err, fs.ErrNotExist) && !pinned.IsZero() {
		return pinned, nil
	}
	if errors.Is(err, fs.ErrNotExist) {
		return api.ID{}, cli.Usagef("%s does not exist; start the first node with --genesis, or copy the cluster file here", c.Cluster)
	}
	if err != nil {
		return api.ID{}, err
	}
	return file.ClusterID, nil
}

// ApproveByFile leaves a genesis to people, who sign what lies below the node's data.
func (c *Config) ApproveByFile(log *slog.Logger) func(context.Context, *node.Statement) ([]node.Approval, error) {
	return c.approveByFile(log, func(string, error) {})
}

func (c *Config) approveByFile(log *slog.Logger, awaits func(string, error)) func(context.Context, *node.Statement) ([]node.Approval, error) {
	files := node.NewGenesisFiles(filepath.Join(c.Data, "genesis"), func(path string) {
		awaits(node.ApprovalsFile, nil)
		log.Info("bootstrap is waiting for the operators: claviger cluster approve", "statement", path, "await", filepath.Join(filepath.Dir(path), node.ApprovalsFile))
	})
	files.Waiting = func(reason error) {
		log.Warn("the operators' approvals are not sufficient yet; the node is waiting for more in the same file", "reason", reason)
	}
	return files.Approve
}

// found prepares the cluster to found.
func (c *Config) found(p Platform, mode Mode, log *slog.Logger) (*node.Genesis, error) {
	g, err := c.plan(p, mode, log)
	if err != nil {
		return nil, err
	}
	draft, err := durable.Begin(c.Cluster, 0o600) // before people come together for it
	if err != nil {
		return nil, cli.Usagef("cluster: the cluster file is not writable, and bootstrap must write it: %w", err)
	}
	draft.Drop()
	return g, nil
}

// plan describes the cluster to found, once: an existing cluster file means that it has been founded. It writes nothing.
func (c *Config) plan(p Platform, mode Mode, log *slog.Logger) (*node.Genesis, error) {
	if c.Genesis == nil {
		return nil, cli.Usagef("--genesis needs a genesis section in the configuration")
	}
	if _, err := clusterfile.Read(c.Cluster); !errors.Is(err, fs.ErrNotExist) {
		return nil, cli.Usagef("%s exists: this cluster is already bootstrapped; start without --genesis to join it, or move the file away", c.Cluster)
	}
	operators, err := c.Genesis.operators()
	if err != nil {
		return nil, &cli.UsageError{Err: err}
	}
	nodePolicy, err := c.Genesis.nodePolicy()
	if err != nil {
		return nil, &cli.UsageError{Err: err}
	}
	moves, err := c.Genesis.moves()
	if err != nil {
		return nil, &cli.UsageError{Err: err}
	}
	g := &node.Genesis{
		Name: c.Genesis.Name, NodePolicy: nodePolicy, Operators: operators, OpenSlots: c.Genesis.OpenSlots, Moves: moves, AWS: c.Genesis.AWS, Approve: p.Approve,
		Founded: func(pins node.Pins) error {
			endpoints := append([]string{pins.APIAddr}, c.Genesis.Endpoints...)
			slices.Sort(endpoints)
			file := &clusterfile.File{
				ClusterID: pins.ClusterID, Manifest: pins.Manifest, IdentityKey: pins.IdentityKey, Endpoints: slices.Compact(endpoints),
			}
			if err := file.Create(c.Cluster); err != nil {
				return err
			}
			log.Info("bootstrapped a cluster; clients must pin its id", "cluster", pins.ClusterID, "file", c.Cluster)
			return nil
		},
	}
	return g, c.shareOut(g, p, mode, log)
}
