package node

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/internal/pause"
	"github.com/claviger/claviger/kds/node/internal/frame"
	"github.com/claviger/claviger/kds/state"
	"github.com/claviger/claviger/raftstore"
)

// demotionSilence is how long a voter must not have answered the leader before it can be demoted without its consent.
const demotionSilence = time.Second

// stoppingBoots holds the boots (runs of a node's process) that have begun a clean stop. That is final for a boot.
type stoppingBoots struct {
	replica *replica

	mu  sync.Mutex
	ids map[raftstore.ServerID]bool // guarded by mu
}

// add records a boot, and forgets those that have left the Raft configuration.
func (b *stoppingBoots) add(id raftstore.ServerID) {
	b.mu.Lock()
	defer b.mu.Unlock()
	maps.DeleteFunc(b.ids, func(old raftstore.ServerID, _ bool) bool {
		return old != b.replica.id && !b.replica.inConfiguration(old)
	})
	b.ids[id] = true
}

func (b *stoppingBoots) has(id raftstore.ServerID) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.ids[id]
}

// demotions answers vote/1. While this node is the leader, it takes the votes of stopping boots. It also returns the vote of
// a boot that it took for crashed. ownVote is the other side.
type demotions struct {
	life       *lifecycle
	replica    *replica
	checks     *memberChecks
	departure  *departure
	admissions *admissions
	stopping   *stoppingBoots
	configLock contextLock
	log        *slog.Logger
}

// serveVote answers one channel from a member. A request names no server, so it concerns only the authenticated peer.
func (d *demotions) serveVote(c *ratls.Conn) {
	ctx, cancel := context.WithTimeout(d.life.ctx, leaveTimeout)
	defer cancel()
	peer := raftstore.ServerID(c.Peer().Key)
	kind, body, err := frame.Receive(c)
	if err == nil {
		err = d.handleRequest(ctx, peer, kind, body)
	}
	if err != nil {
		d.log.Warn("vote: refused", "server", peer, "reason", err)
		frame.Refuse(c, &frame.Refusal{Retry: true, Text: err.Error()})
		return
	}
	frame.Send(c, kindDone, voteMessage{})
	if kind == kindStopping {
		d.demoteWhenLeader(ctx, peer)
	}
}

func (d *demotions) handleRequest(ctx context.Context, peer raftstore.ServerID, kind frame.Kind, body []byte) error {
	if kind == kindReclaim {
		if err := frame.Decode(kind, body, kindReclaim, &voteMessage{}); err != nil {
			return err
		}
		return d.returnVote(ctx, peer)
	}
	if err := frame.Decode(kind, body, kindStopping, &voteMessage{}); err != nil {
		return err
	}
	d.stopping.add(peer)
	// A promotion of the peer may be in progress. It must end before the peer concludes that it has no vote.
	if err := d.configLock.lock(ctx); err != nil {
		return err
	}
	d.configLock.unlock()
	return nil
}

// demoteWhenLeader returns when the stopping boot has no vote, or when ctx ends. Every member runs it, so that a new leader
// continues the work.
func (d *demotions) demoteWhenLeader(ctx context.Context, stopping raftstore.ServerID) {
	var err error
	for isVoter(d.replica.members(), stopping) {
		if d.mayDemote() {
			err = d.demoteOne(ctx, stopping)
		}
		if pause.For(ctx, leavePoll) == nil {
			continue
		}
		if err != nil {
			d.log.Warn("could not take the vote of a stopping node", "server", stopping, "reason", err)
		}
		return
	}
}

// mayDemote reports whether this node leads and will stay. That ensures that a fit voter remains.
func (d *demotions) mayDemote() bool {
	if !d.replica.isLeader() || d.stopping.has(d.replica.id) || d.departure.reasonToLeave() != nil {
		return false
	}
	return d.replica.view().LeaveOnStop
}

// demoteOne demotes the stopping voter. If the other voters that answer would be no quorum, it demotes a silent voter
// instead, while the stopping one still helps to commit that.
func (d *demotions) demoteOne(ctx context.Context, stopping raftstore.ServerID) error {
	if err := d.configLock.lock(ctx); err != nil {
		return err
	}
	defer d.configLock.unlock()
	s := d.replica.store.Load()
	if err := s.SafeRead(ctx); err != nil {
		return err
	}
	members, index := s.Members()
	if !isVoter(members, stopping) || !d.mayDemote() {
		return nil
	}
	err := d.demote(ctx, stopping, index, "it is stopping")
	if !errors.Is(err, raftstore.ErrNoQuorum) {
		return err
	}
	answering := s.Answering(demotionSilence)
	silent := slices.IndexFunc(members, func(m raftstore.Member) bool {
		return m.Voter && m.ID != d.replica.id && !answering[m.ID]
	})
	if answering == nil || silent < 0 { // nil means that this node leads no more
		return err
	}
	return d.demote(ctx, members[silent].ID, index, "it does not answer, and another node is stopping")
}

func (d *demotions) demote(ctx context.Context, id raftstore.ServerID, index uint64, reason string) error {
	if _, err := d.replica.store.Load().Demote(ctx, id, index); err != nil {
		return err
	}
	d.log.Info("demoted", "server", id, "reason", reason)
	if !slices.ContainsFunc(d.replica.members(), func(m raftstore.Member) bool { return m.Voter && m.ID != d.replica.id }) {
		d.log.Warn("THIS NODE IS THE ONLY VOTER: until another node returns, its disk has the only copy of new writes; do not stop it")
	}
	return nil
}

// returnVote promotes a demoted boot again, under the rules of an admission's last step.
func (d *demotions) returnVote(ctx context.Context, id raftstore.ServerID) error {
	view := d.replica.view()
	at := slices.IndexFunc(view.Members, func(m state.Member) bool { return m.ServerID == id })
	if at < 0 || !d.replica.inConfiguration(id) || d.checks.isExpelled(id) {
		return ErrNotMember
	}
	return d.admissions.promoteToVoter(ctx, view.Members[at], view.NodePolicy)
}
