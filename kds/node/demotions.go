package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/internal/pause"
	"github.com/claviger/claviger/kds/node/internal/frame"
	"github.com/claviger/claviger/kds/state"
	"github.com/claviger/claviger/raftstore"
)

const (
	demotionSilence = time.Second     // a voter that has not answered the leader this long may have crashed
	witnessTimeout  = 2 * time.Second // for that voter's machine to accept another voter's connection
	demotionPause   = 100 * time.Millisecond
)

var errMayBeRunning = errors.New("a voter that the leader cannot reach may still be running, so it keeps its vote")

// demotions answers vote/1. While this node is the leader, it takes the votes of stopping boots. It also returns the vote of
// a boot that it took for crashed. ownVote is the other side.
type demotions struct {
	life       *lifecycle
	replica    *replica
	peers      *peers
	checks     *memberChecks
	departure  *departure
	admissions *admissions
	stopping   *stoppingBoots
	wait       *successorWait // of this node's own stop
	wakeup     wakeup         // a boot has announced its stop
	configLock contextLock
	log        *slog.Logger
}

// serveVote answers one channel from a member. A request about a vote names no server, so it concerns only the
// authenticated peer.
func (d *demotions) serveVote(c *ratls.Conn) {
	ctx, cancel := context.WithTimeout(d.life.ctx, leaveTimeout)
	defer cancel()
	peer := raftstore.ServerID(c.Peer().Key)
	var req voteRequest
	err := frame.Expect(c, kindRequest, &req)
	if err == nil {
		err = d.handleRequest(ctx, peer, req)
	}
	if err != nil {
		d.log.Info("vote: refused", "server", peer, "reason", err)
		frame.Refuse(c, &frame.Refusal{Retry: true, Text: err.Error()})
		return
	}
	frame.Send(c, kindAck, joinIndex{})
}

func (d *demotions) handleRequest(ctx context.Context, peer raftstore.ServerID, req voteRequest) error {
	switch req {
	case voteRequest{Action: actionStop}:
		return d.recordStop(ctx, peer)
	case voteRequest{Action: actionReclaim}:
		return d.returnVote(ctx, peer)
	case voteRequest{Action: actionWitness}: // older builds refuse this, because no member has the id zero
		return d.confirmBrokenDisk()
	case voteRequest{Action: actionWitness, Silent: req.Silent}:
		return d.witnessSilence(ctx, req.Silent)
	}
	return fmt.Errorf("%w: unknown request", frame.ErrProtocol)
}

func (d *demotions) recordStop(ctx context.Context, id raftstore.ServerID) error {
	d.stopping.add(id)
	d.wakeup.notify()
	// A promotion of that boot may be in progress. It must end before the boot concludes that it has no vote.
	if err := d.configLock.lock(ctx); err != nil {
		return err
	}
	d.configLock.unlock()
	return nil
}

// run demotes stopping voters until ctx ends. Every member runs it, so that a new leader continues the work.
func (d *demotions) run(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-d.wakeup:
		}
		var err error
		for d.stopping.anyMayWait() {
			err = d.demoteAll(ctx)
			if pause.For(ctx, demotionPause) != nil {
				return
			}
		}
		if err != nil {
			d.log.Warn("could not take the vote of a stopping node", "reason", err)
		}
	}
}

// demoteAll returns nil when no stopping boot has a vote, or when this node may not demote.
func (d *demotions) demoteAll(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, leaveTimeout)
	defer cancel()
	for d.mayDemote() {
		members := d.replica.members()
		at := slices.IndexFunc(members, func(m raftstore.Member) bool { return m.Voter && m.ID != d.replica.id && d.stopping.has(m.ID) })
		if at < 0 {
			return nil
		}
		if err := d.demoteOne(ctx, members[at].ID); err != nil {
			return err
		}
	}
	return nil
}

// mayDemote reports whether this node leads and will stay, so that a voter remains. A stopping leader stays while it waits for a
// successor. It lets the other stopping nodes go, because they cannot return before they have stopped.
func (d *demotions) mayDemote() bool {
	isAboutToStop := d.stopping.has(d.replica.id) && d.wait.isOver()
	if !d.replica.isLeader() || isAboutToStop || d.departure.reasonToLeave() != nil {
		return false
	}
	return d.replica.view().LeaveOnStop
}

// demoteOne demotes the stopping voter. If the other voters that answer would be no quorum, it demotes a silent voter
// instead, while the stopping one still helps to commit that.
func (d *demotions) demoteOne(ctx context.Context, stopping raftstore.ServerID) error {
	s := d.replica.store.Load()
	if err := s.SafeRead(ctx); err != nil {
		return err
	}
	members, index := s.Members()
	if !isVoter(members, stopping) { // that may have changed meanwhile
		return nil
	}
	voters := slices.DeleteFunc(members, func(m raftstore.Member) bool { return !m.Voter })
	answering := s.Answering(demotionSilence)
	silent := slices.DeleteFunc(slices.Clone(voters), func(m raftstore.Member) bool {
		return answering[m.ID] || m.ID == d.replica.id || m.ID == stopping
	})
	if remaining := len(voters) - 1; 2*len(silent) < remaining {
		return d.demote(ctx, stopping, index, "it is stopping")
	}
	for _, m := range silent {
		if d.stopping.has(m.ID) || d.confirmSilence(ctx, m.ID, voters) == nil {
			return d.demote(ctx, m.ID, index, "it does not answer, and another node is stopping")
		}
	}
	return errMayBeRunning
}

// confirmSilence returns nil if a majority of the voters cannot reach the silent one. The leader's own word is not enough:
// its host could cut the others off at any clean stop, and would then control the only voter.
func (d *demotions) confirmSilence(ctx context.Context, silent raftstore.ServerID, voters []raftstore.Member) error {
	ctx, cancel := context.WithTimeout(ctx, 2*witnessTimeout)
	defer cancel()
	witnesses := slices.DeleteFunc(slices.Clone(voters), func(m raftstore.Member) bool {
		return m.ID == d.replica.id || m.ID == silent
	})
	answers := make(chan error, len(witnesses))
	for _, m := range witnesses {
		go func() {
			answers <- d.peers.askAboutVote(ctx, m.ID, m.Address, voteRequest{Action: actionWitness, Silent: silent})
		}()
	}
	confirmed := 1 // this node
	for range witnesses {
		if <-answers == nil {
			confirmed++
		}
		if 2*confirmed > len(voters) {
			return nil
		}
	}
	return errMayBeRunning
}

// witnessSilence returns nil if nothing accepts a connection at the member's address, if a new boot answers there, or if
// the member itself says that it cannot store entries.
// A failed handshake would not show a crash: anybody can keep a listener busy, and this node refuses a running member
// whose TCB is outdated.
func (d *demotions) witnessSilence(ctx context.Context, id raftstore.ServerID) error {
	members := d.replica.members()
	at := slices.IndexFunc(members, func(m raftstore.Member) bool { return m.ID == id })
	if at < 0 {
		return ErrNotMember
	}
	dialCtx, cancel := context.WithTimeout(ctx, witnessTimeout)
	defer cancel()
	conn, err := d.peers.prover.cfg.dial(dialCtx, members[at].Address, witnessTimeout)
	if err != nil {
		return ctx.Err() // nil unless this node has cancelled the attempt
	}
	defer conn.Close()
	if errors.Is(checkKeyProof(dialCtx, conn, id, witnessLabel), errOtherJoiner) {
		return nil
	}
	for _, m := range members { // a boot that is already admitted answers only on an attested channel
		isSuccessor := m.ID != id && m.Address == members[at].Address
		if isSuccessor && d.peers.probeServer(ctx, m.ID, m.Address) == nil {
			return nil
		}
	}
	if d.peers.askAboutVote(dialCtx, id, members[at].Address, voteRequest{Action: actionWitness}) == nil {
		return nil
	}
	return errMayBeRunning
}

// confirmBrokenDisk returns nil if this boot cannot store entries. Its host gains nothing by that answer, because it could
// also kill the boot. If a stalled disk recovers, the boot reclaims its vote.
func (d *demotions) confirmBrokenDisk() error {
	if s := d.replica.store.Load(); s.Err() == nil && !s.DiskHangs() {
		return errMayBeRunning
	}
	return nil
}

// demote takes a vote, unless the configuration has changed since index.
func (d *demotions) demote(ctx context.Context, id raftstore.ServerID, index uint64, reason string) error {
	if err := d.configLock.lock(ctx); err != nil {
		return err
	}
	defer d.configLock.unlock()
	if !d.mayDemote() {
		return nil
	}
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
