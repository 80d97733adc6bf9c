package node

import (
	"context"
	"errors"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/kds/node/internal/frame"
	"github.com/claviger/claviger/raftstore"
)

const probeTimeout = 5 * time.Second

// peers opens channels to other members.
type peers struct {
	replica  *replica
	boot     *boot
	prover   *prover
	gate     *gate
	tune     *tuning
	channels *raftChannels // raft/1, in both directions
	clocks   peerClocks
}

var _ raftstore.Dialer = (*peers)(nil)

// Dial opens a raft/1 channel. It fails unless the server at addr has the given id.
func (p *peers) Dial(ctx context.Context, id raftstore.ServerID, addr string) (net.Conn, error) {
	c, err := p.openChannel(ctx, protocolRaft, id, addr)
	if err != nil {
		return nil, err
	}
	p.clocks.recordClock(id, c.Peer().Clock)
	return p.channels.trackChannel(id, c, p.tune.channelAge), nil
}

// openChannel opens a channel on which both ends prove their membership.
func (p *peers) openChannel(ctx context.Context, protocol string, id raftstore.ServerID, addr string) (*ratls.Conn, error) {
	m := p.replica.member.Load()
	if m == nil {
		return nil, errNotJoined
	}
	key := [32]byte(id)
	const noTimeout = 0
	conn, err := p.prover.cfg.dial(ctx, addr, noTimeout)
	if err != nil {
		return nil, err
	}
	return ratls.Client(ctx, conn, &ratls.Config{
		Protocols: []string{protocol},
		ClusterID: m.clusterID,
		Epoch:     m.Epoch,
		Key:       p.boot.key,
		PeerKey:   &key,
		Attest:    p.prover.proveWithPriority(forMembers),
		Boot:      p.prover.boot,
		Clock:     p.prover.cfg.Clock,
		Verify:    p.gate.verifyDialled,
	})
}

// serveRaft passes an incoming channel to the store.
func (p *peers) serveRaft(c *ratls.Conn) {
	key := c.Peer().Key
	p.clocks.recordClock(key, c.Peer().Clock)
	if s := p.replica.store.Load(); s != nil {
		s.Serve(p.channels.trackChannel(key, c, p.tune.channelAge), raftstore.ServerID(key))
	}
}

// probeServer returns nil if the server answers, and authenticates with its own key.
func (p *peers) probeServer(ctx context.Context, id raftstore.ServerID, addr string) error {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	c, err := p.Dial(ctx, id, addr)
	if err == nil {
		c.Close()
	}
	return err
}

// askAboutVote sends one request of vote/1, and waits for the answer.
func (p *peers) askAboutVote(ctx context.Context, id raftstore.ServerID, addr string, req voteRequest) error {
	dialCtx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	c, err := p.openChannel(dialCtx, protocolVote, id, addr)
	if err != nil {
		return err
	}
	defer c.Close()
	defer context.AfterFunc(ctx, func() { c.Close() })()
	if err := frame.Send(c, kindRequest, req); err != nil {
		return err
	}
	return frame.Expect(c, kindAck, &joinIndex{})
}

// countAnswering probes the servers concurrently, and returns how many answer. This node counts without a probe.
func (p *peers) countAnswering(ctx context.Context, list []raftstore.Member) int {
	var asked sync.WaitGroup
	answers := make([]bool, len(list))
	for i, m := range list {
		if m.ID == p.replica.id {
			answers[i] = true
			continue
		}
		asked.Go(func() { answers[i] = p.probeServer(ctx, m.ID, m.Address) == nil })
	}
	asked.Wait()
	count := 0
	for _, yes := range answers {
		if yes {
			count++
		}
	}
	return count
}

// errMinority means that too few reachable holders of the root secrets would remain after a change.
var errMinority = errors.New("too few of the remaining servers are reachable and satisfy the node policy; " +
	"wait until the other nodes are healthy")

// pendingRemoval is a server that must leave the configuration.
type pendingRemoval struct {
	raftstore.Member
	reason   string
	lostSlot bool // its slot (the node's name) was removed, or passed to a newer process; false if only its code is no longer accepted
}

// checkRemoval refuses a removal after which the cluster could not commit, or would have too few holders of its root
// secrets. due lists all servers that must leave.
//
// It probes the remaining voters on authenticated channels. Raft uses a new configuration as soon as it is in the log. So
// the cluster would stop if the remaining voters could not commit the change.
//
// If the server has lost its slot, a majority of the remaining voters must answer. An expulsion by the node policy needs
// more, because no operator has named the server. The remaining voters that answer and satisfy the policy must then be a
// majority of the current voters. If a policy would expel most holders of the root secrets, the cluster keeps them, warns, and
// waits for nodes that the policy accepts.
func (p *peers) checkRemoval(ctx context.Context, members []raftstore.Member, due []pendingRemoval, removal pendingRemoval) error {
	if !removal.Voter && removal.lostSlot { // a nonvoter with a slot may be a demoted holder of the root secrets
		return nil
	}
	var stay []raftstore.Member
	voters := 0
	for _, m := range members {
		if m.Voter {
			voters++
		}
		// For an expulsion, the other servers that are due for removal do not count as remaining.
		alsoLeaves := !removal.lostSlot && slices.ContainsFunc(due, func(l pendingRemoval) bool { return l.ID == m.ID })
		if m.Voter && m.ID != removal.ID && !alsoLeaves {
			stay = append(stay, m)
		}
	}
	need := voters/2 + 1 // a majority of the current voters
	if removal.lostSlot {
		need = (voters-1)/2 + 1 // a majority of the voters after the removal
	}
	if p.countAnswering(ctx, stay) < need {
		return errMinority
	}
	return nil
}
