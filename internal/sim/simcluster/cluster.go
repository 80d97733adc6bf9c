// Package simcluster runs simulated key nodes in this process, for the commands that show something and for tests of apps.
package simcluster

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"path/filepath"
	"slices"
	"time"

	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/pause"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/internal/sim/simworld"
	"github.com/claviger/claviger/kds"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
	"github.com/claviger/claviger/kds/node"
	"github.com/claviger/claviger/raftstore"
)

// Slots are the places of a cluster; each node runs on a machine of its own, called kds-<slot>.
var Slots = []string{"a", "b", "c"}

// bootTimeout bounds the start of one node until it is a voter.
const bootTimeout = time.Minute

// ErrCluster says that the cluster did not do what it must.
var ErrCluster = errors.New("simulated cluster")

// Cluster is some simulated key nodes in this process. It is not safe for concurrent use.
type Cluster struct {
	World *sim.World
	Pins  node.Pins

	image  sim.Image // of the nodes
	dir    string
	log    *slog.Logger
	nodes  map[string]*Boot
	places map[string]Place // by slot; they outlive a boot, so that the next one is found

	archive func(dir string, id raftstore.ServerID) (raftstore.Archive, error)
	resumes bool // a restart goes on in the same epoch

	// Operator is the one whose word counts.
	Operator ed25519.PrivateKey
	share    []byte // the only one of the recovery key
}

// Boot is one run of one node.
type Boot struct {
	*node.Node
	Ended chan struct{} // closed when Run has returned
	Err   error         // the result of Run, from then until Kill

	cancel context.CancelFunc
}

// New returns a cluster without nodes. Archives go below dir.
func New(world *sim.World, dir string, log *slog.Logger) *Cluster {
	return &Cluster{World: world, image: simworld.NodeImage, dir: dir, log: log, nodes: map[string]*Boot{}, places: map[string]Place{}, archive: BoltArchive}
}

// Start founds a cluster on simulated machines, one for each slot, and waits until all nodes vote. Archives go below dir.
func Start(ctx context.Context, world *sim.World, dir string, slots []string, log *slog.Logger) (*Cluster, error) {
	return StartAt(ctx, world, dir, slots, nil, log)
}

// StartOnAWS is Start for nodes on instances with NitroTPM. Such a cluster allows AWS from its founding on.
func StartOnAWS(ctx context.Context, world *sim.World, dir string, slots []string, log *slog.Logger) (*Cluster, error) {
	c := New(world, dir, log)
	c.image.Kind = enclave.NitroTPM
	return c.startAll(ctx, slots)
}

// StartAt is Start for nodes that listen at places of an earlier cluster, if they can: who looks for that finds out what has happened.
func StartAt(ctx context.Context, world *sim.World, dir string, slots []string, places map[string]Place, log *slog.Logger) (*Cluster, error) {
	c := New(world, dir, log)
	maps.Copy(c.places, places)
	return c.startAll(ctx, slots)
}

// startAll starts nodes one after the other, or ends all of them.
func (c *Cluster) startAll(ctx context.Context, slots []string) (*Cluster, error) {
	for _, slot := range slots {
		if err := c.Start(ctx, slot); err != nil {
			return nil, errors.Join(err, c.Close())
		}
	}
	return c, nil
}

// Start boots the node of a slot: the very first one founds the cluster, all others join it.
func (c *Cluster) Start(ctx context.Context, slot string) error {
	config, err := c.Config(slot)
	if err != nil {
		return err
	}
	return c.boot(ctx, config)
}

// Config returns the configuration that Start would use. A test can change it, and give it to Launch.
func (c *Cluster) Config(slot string) (node.Config, error) {
	config, err := c.baseConfig(slot)
	if err == nil && c.Pins.ClusterID.IsZero() {
		config.Genesis, err = c.genesis()
		return config, err
	}
	for name := range c.nodes {
		if name != slot {
			config.Join = append(config.Join, c.places[name].Peer)
		}
	}
	slices.Sort(config.Join)
	return config, err
}

// anyPort is for a node that has no place yet.
const anyPort = "127.0.0.1:0"

// baseConfig is what all boots of a slot have in common.
func (c *Cluster) baseConfig(slot string) (node.Config, error) {
	place, err := simworld.At(c.World, "kds-"+slot, false)
	if err != nil {
		return node.Config{}, err
	}
	tee, err := place.Machine.Launch(c.image)
	if err != nil {
		return node.Config{}, err
	}
	before := c.places[slot]
	return node.Config{
		TEE: tee, Root: c.World.Root(), Collateral: c.World.Collateral, EarlyCollateral: c.World.EarlyCollateral, Slot: slot, ClusterID: c.Pins.ClusterID,
		PeerListen: cmp.Or(before.Peer, anyPort), APIListen: cmp.Or(before.API, anyPort), AdminListen: anyPort,
		DataDir: c.dataOf(slot), Archive: c.archive,
		Clock: c.World.Now, Logger: c.log,
	}, nil
}

func (c *Cluster) dataOf(slot string) string { return filepath.Join(c.dir, "kds-"+slot) }

// Launch runs a node, and does not wait for it.
func (c *Cluster) Launch(ctx context.Context, config node.Config) (*Boot, error) {
	newNode := node.New
	if c.resumes && config.Recovery != nil {
		newNode = node.NewResumingUnsafe
	}
	n, err := newNode(config)
	if err != nil && config.PeerListen != anyPort { // somebody else has taken a port meanwhile
		config.PeerListen, config.APIListen = anyPort, anyPort
		n, err = newNode(config)
	}
	if err != nil {
		return nil, err
	}
	life, cancel := context.WithCancel(context.WithoutCancel(ctx))
	b := &Boot{Node: n, cancel: cancel, Ended: make(chan struct{})}
	c.nodes[config.Slot], c.places[config.Slot] = b, Place{Peer: n.PeerAddr(), API: n.APIAddr()}
	go func() {
		defer close(b.Ended)
		b.Err = n.Run(life)
	}()
	return b, nil
}

// boot runs a node and waits until it is a voter.
func (c *Cluster) boot(ctx context.Context, config node.Config) error {
	b, err := c.Launch(ctx, config)
	if err != nil {
		return err
	}
	limit, stop := context.WithTimeout(ctx, bootTimeout)
	defer stop()
	select {
	case <-b.Ready():
		return nil
	case <-b.Ended:
		return fmt.Errorf("%w: node %s did not start: %w", ErrCluster, config.Slot, b.Err)
	case <-limit.Done():
		return fmt.Errorf("%w: node %s is not a voter yet: %w", ErrCluster, config.Slot, limit.Err())
	}
}

// genesis describes the cluster: this very image on any machine, and one operator.
func (c *Cluster) genesis() (*node.Genesis, error) {
	public, private, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		return nil, err
	}
	c.Operator = private
	return &node.Genesis{
		Name: "story", NodePolicy: []string{c.image.Constraint()},
		Operators: api.Operators{Threshold: 1, Keys: [][]byte{public}},
		OpenSlots: api.MaxOpenSlots, // simulated machines join without people
		Approve:   node.ApproveWith(c.World.Root(), c.World.Now, private),
		Founded: func(pins node.Pins) error {
			c.Pins = pins
			return nil
		},
		Shares: func(shares []kds.Share) (err error) {
			c.share, err = shares[0].Reveal()
			return err
		},
	}, nil
}

// Node returns the running node of a slot.
func (c *Cluster) Node(slot string) *node.Node { return c.nodes[slot].Node }

// Kill ends the node of a slot at once, as a crash or kill -9 would.
func (c *Cluster) Kill(slot string) error {
	b := c.nodes[slot]
	err := b.Close()
	if <-b.Ended; !errors.Is(b.Err, node.ErrClosed) {
		err = errors.Join(err, b.Err)
	}
	b.cancel()
	b.Err = nil // Close must not report it again
	return err
}

// Endpoints returns the API addresses of all nodes.
func (c *Cluster) Endpoints() []string {
	var out []string
	for slot := range c.nodes {
		out = append(out, c.places[slot].API)
	}
	slices.Sort(out)
	return out
}

// Client returns a client that shows the evidence of tee, or none where tee is nil. The caller closes it.
func (c *Cluster) Client(tee enclave.TEE) (*client.Client, error) {
	config := client.Config{
		ClusterID: c.Pins.ClusterID, Endpoints: c.Endpoints(), Root: c.World.Root(), Clock: c.World.Now,
	}
	if tee != nil {
		config.Attest = simworld.Attest(c.World, tee)
	}
	return client.New(config)
}

// AwaitVoters asks until the cluster has exactly n members, all of them voters with distinct slots, and a leader. What one
// node believes may be a moment behind.
func (c *Cluster) AwaitVoters(ctx context.Context, n int) ([]api.Member, error) {
	return c.await(ctx, fmt.Sprintf("%d voters and a leader", n), func(s *api.Cluster) bool { return settled(s.Members, n) })
}

// await asks the cluster until its answer is as wanted, and returns its members.
func (c *Cluster) await(ctx context.Context, what string, wanted func(*api.Cluster) bool) ([]api.Member, error) {
	cl, err := c.Client(nil)
	if err != nil {
		return nil, err
	}
	defer cl.Close()
	ctx, cancel := context.WithTimeout(ctx, bootTimeout)
	defer cancel()
	for {
		reply, err := cl.Cluster(ctx)
		if err == nil && wanted(&reply) {
			return reply.Members, nil
		}
		if pause.For(ctx, pollInterval) != nil {
			return nil, errors.Join(fmt.Errorf("%w: it does not have %s, but %+v", ErrCluster, what, reply.Members), err)
		}
	}
}

// pollInterval is how often await asks.
const pollInterval = 50 * time.Millisecond

func settled(members []api.Member, n int) bool {
	if len(members) != n {
		return false
	}
	seen, leaders := map[string]bool{}, 0
	for _, m := range members {
		if !m.Voter || seen[m.Slot] {
			return false
		}
		seen[m.Slot] = true
		if m.Leader {
			leaders++
		}
	}
	return leaders == 1
}

// File returns the cluster file that clients pin.
func (c *Cluster) File() *clusterfile.File {
	return &clusterfile.File{
		ClusterID: c.Pins.ClusterID, Manifest: c.Pins.Manifest, IdentityKey: c.Pins.IdentityKey, Endpoints: c.Endpoints(),
	}
}

// Close ends all nodes at once. What they have acknowledged is on their disks. At a graceful stop, the leader would wait in vain for a successor.
func (c *Cluster) Close() error {
	var errs []error
	for slot := range c.nodes {
		errs = append(errs, c.Kill(slot))
	}
	return errors.Join(errs...)
}
