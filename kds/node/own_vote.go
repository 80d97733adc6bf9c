package node

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/claviger/claviger/internal/pause"
	"github.com/claviger/claviger/raftstore"
)

const (
	// leaveTimeout is how long a stopping node waits for its demotion, and how long the leader works on it.
	leaveTimeout = 10 * time.Second
	leavePoll    = 20 * time.Millisecond

	// A member counts as gone after it has missed noticeAttempts notices.
	noticeAttempts = 3
	noticePause    = 100 * time.Millisecond

	reclaimPause = time.Second // between two requests of a demoted node for its vote
)

var errNobodyStays = errors.New("no other node answers and continues to run")

// ownVote gives up the vote of this boot (this run of the node) at a clean stop. A stopped boot never votes again, so its
// vote would only raise the quorum. ownVote also reclaims a vote that the leader has taken while this boot was unreachable.
// demotions is the other side of both.
type ownVote struct {
	replica  *replica
	peers    *peers
	stopping *stoppingBoots
	log      *slog.Logger
}

// giveUp returns when this boot has no vote any more, when no other member would continue, or after leaveTimeout. It does
// nothing unless the operators' setting api.LeaveOnStop is enabled.
func (v *ownVote) giveUp(ctx context.Context) {
	s := v.replica.store.Load()
	view := v.replica.view()
	if s == nil || isClosed(s.Done()) || view.Ended || !view.LeaveOnStop {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, leaveTimeout)
	defer cancel()
	v.stopping.add(v.replica.id)

	switch err := v.awaitDemotion(ctx); {
	case err == nil:
		v.log.Info("this node has given up its vote")
	case errors.Is(err, errNobodyStays):
		v.log.Warn("all other nodes are stopping or do not answer, so the cluster may need a restore. " +
			"Keep this node's disk, because it may have the only copy of the latest writes")
	default:
		v.log.Warn("this node stops without giving up its vote, so it counts as crashed until it returns", "reason", err)
	}
}

// awaitDemotion tells every member that this boot is stopping, because any of them may be the next leader. It then waits
// until the leader has demoted this boot.
func (v *ownVote) awaitDemotion(ctx context.Context) error {
	s := v.replica.store.Load()
	notices := map[raftstore.ServerID]*notice{}
	for {
		staying, allTold := v.tellMembers(ctx, notices)
		// A leader that has the notice promotes this boot no more. After a read, this boot knows of all earlier promotions.
		leader, _, _ := s.Leader()
		if !v.replica.isVoter() && notices[leader].hasArrived() && s.Read(ctx) == nil && !v.replica.isVoter() {
			return nil
		}
		if allTold && len(staying) == 0 {
			return errNobodyStays
		}
		v.handOverTo(ctx, staying)
		if err := pause.For(ctx, leavePoll); err != nil {
			return err
		}
	}
}

// tellMembers starts a notice for each member that has none yet. It returns the members that have received theirs and are
// not stopping, and whether all notices have ended. A nonvoter counts too, because it may be about to get its vote.
func (v *ownVote) tellMembers(ctx context.Context, notices map[raftstore.ServerID]*notice) (staying []raftstore.Member, allTold bool) {
	allTold = true
	for _, m := range v.replica.members() {
		isStopping := v.stopping.has(m.ID)
		if m.ID == v.replica.id || (isStopping && !m.Voter) {
			continue
		}
		if notices[m.ID] == nil {
			notices[m.ID] = v.startNotice(ctx, m)
		}
		allTold = allTold && isClosed(notices[m.ID].ended)
		if notices[m.ID].hasArrived() && !isStopping {
			staying = append(staying, m)
		}
	}
	return staying, allTold
}

// handOverTo transfers leadership to one of the voters, if this boot leads. A stopping leader demotes nobody.
func (v *ownVote) handOverTo(ctx context.Context, members []raftstore.Member) {
	for _, m := range members {
		if !m.Voter || !v.replica.isLeader() {
			continue
		}
		if err := v.replica.store.Load().TransferLeadershipTo(ctx, m.ID); err != nil {
			v.log.Info("could not transfer leadership", "to", m.ID, "reason", err)
		}
	}
}

// notice tells one member that this boot is stopping.
type notice struct {
	ended chan struct{}
	err   error // written before ended is closed
}

func (n *notice) hasArrived() bool { return n != nil && isClosed(n.ended) && n.err == nil }

func (v *ownVote) startNotice(ctx context.Context, to raftstore.Member) *notice {
	n := &notice{ended: make(chan struct{})}
	go func() { // ends with ctx at the latest
		defer close(n.ended)
		for attempt := 1; ; attempt++ {
			n.err = v.peers.askAboutVote(ctx, to.ID, to.Address, voteRequest{Action: actionStop})
			if n.err == nil || attempt == noticeAttempts || pause.For(ctx, noticePause) != nil {
				return
			}
		}
	}()
	return n
}

// reclaimWhenDemoted asks the leader for this boot's vote whenever the boot has none, until ctx ends or the boot stops.
func (v *ownVote) reclaimWhenDemoted(ctx context.Context) {
	s := v.replica.store.Load()
	for !v.stopping.has(v.replica.id) {
		if changed := s.MembersChanged(); v.replica.isVoter() {
			select {
			case <-ctx.Done():
				return
			case <-changed:
				continue
			}
		}
		if pause.For(ctx, reclaimPause) != nil {
			return
		}
		if err := v.reclaim(ctx); err != nil && ctx.Err() == nil {
			v.log.Warn("this node has lost its vote while it was unreachable, and has not got it back yet", "reason", err)
		}
	}
}

func (v *ownVote) reclaim(ctx context.Context) error {
	s := v.replica.store.Load()
	if err := s.Read(ctx); err != nil { // a boot must have caught up before it votes
		return err
	}
	leader, addr, ok := s.Leader()
	if !ok || v.replica.isVoter() || v.stopping.has(v.replica.id) {
		return nil
	}
	return v.peers.askAboutVote(ctx, leader, addr, voteRequest{Action: actionReclaim})
}
