package raftstore

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"
)

// This file implements leadership transfer instead of using raft's, which has two faults. First, raft waits for the target to
// catch up in a goroutine. If the network delays the target's replies until leadership ends for another reason, that goroutine
// waits forever. The server can then be elected again and send heartbeats, but rejects every entry because a transfer seems
// to be in progress. Second, raft stops accepting entries without checking that the target is alive.

// errTransferInProgress is returned if a transfer is requested while another is running.
var errTransferInProgress = errors.New("raftstore: a leadership transfer is already in progress; wait for it to finish")

// TransferLeadership transfers leadership to the first voter that responds and has the whole log. The election takes a
// few round trips. If no voter qualifies within the election timeout, the error is ErrNoQuorum.
//
// Proposals are accepted as usual until a target is found. They are then rejected as on a follower until the transfer
// ends, for at most two election timeouts. The call also succeeds if leadership is lost meanwhile for another reason.
func (s *Store) TransferLeadership(ctx context.Context) error {
	if err := s.checkLeader(ctx); err != nil {
		return err
	}
	return s.transferLeadership(ctx, func(raft.Server) bool { return true })
}

// TransferLeadershipTo is like TransferLeadership with a given target. It fails if id is this server, a nonvoter, or
// not a member.
func (s *Store) TransferLeadershipTo(ctx context.Context, id ServerID) error {
	if err := s.checkLeader(ctx); err != nil {
		return err
	}
	isTarget := func(v raft.Server) bool { return v.ID == id.raftID() }
	if !slices.ContainsFunc(s.otherVoters(), isTarget) {
		return fmt.Errorf("%w: %s is not another voter of the configuration", ErrPeer, id)
	}
	return s.transferLeadership(ctx, isTarget)
}

// otherVoters returns the other voters of the latest configuration, committed or not.
func (s *Store) otherVoters() (list []raft.Server) {
	for _, v := range s.latestConfiguration().Servers {
		if v.Suffrage == raft.Voter && v.ID != s.cfg.ID.raftID() {
			list = append(list, v)
		}
	}
	return list
}

// transferLeadership transfers leadership to an eligible voter, even if the state machine has halted.
func (s *Store) transferLeadership(ctx context.Context, eligible func(raft.Server) bool) error {
	term, ok := s.leaderTerm()
	if !ok {
		return s.translateError(raft.ErrNotLeader)
	}
	err := s.transferInTerm(ctx, term, eligible)
	if err != nil && !s.isStopped() && !s.stillLeads(term) {
		return nil // leadership has ended anyway, which is what the caller wanted
	}
	return err
}

// transferInTerm picks a successor, stops accepting proposals, waits until the successor has caught up, and tells it to campaign.
func (s *Store) transferInTerm(ctx context.Context, term uint64, eligible func(raft.Server) bool) error {
	electionTimeout := s.raft.ReloadableConfig().ElectionTimeout
	successor, err := s.awaitSuccessor(ctx, term, electionTimeout, s.raft.LastIndex(), eligible)
	if err != nil {
		return err
	}
	if !s.transferring.CompareAndSwap(false, true) {
		return errTransferInProgress
	}
	defer s.transferring.Store(false)
	limited, cancel := context.WithTimeout(ctx, electionTimeout)
	defer cancel()
	// After the barrier, every entry that raft accepted earlier is committed.
	if err := s.awaitRaft(limited, s.raft.Barrier(enqueueTimeoutFor(limited))); err != nil {
		return s.transferError(ctx, err)
	}
	isChosen := func(v raft.Server) bool { return v.ID == successor.ID }
	successor, err = s.awaitSuccessor(limited, term, electionTimeout, s.raft.LastIndex(), isChosen)
	if err != nil {
		return s.transferError(ctx, err)
	}
	return s.sendTimeoutNow(ctx, term, electionTimeout, successor)
}

// transferError translates the error of a transfer that failed before it changed anything.
func (s *Store) transferError(ctx context.Context, err error) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	if errors.Is(err, context.DeadlineExceeded) || errors.Is(err, raft.ErrEnqueueTimeout) {
		return ErrNoQuorum
	}
	return s.translateError(err)
}

// awaitSuccessor waits for an eligible voter that has the log up to the given index, and has acknowledged a request that was
// sent after this call, in the given term.
func (s *Store) awaitSuccessor(ctx context.Context, term uint64, timeout time.Duration, index uint64, eligible func(raft.Server) bool) (raft.Server, error) {
	round := s.trans.acks.beginRound(term)
	defer round.stopCounting()
	limit := time.NewTimer(min(timeout, enqueueTimeoutFor(ctx))) // ctx is not watched below, so its deadline must shorten the timer
	defer limit.Stop()
	s.triggerHeartbeats()
	for {
		matchIndex := s.trans.matched.indexesInTerm(term)
		for _, v := range s.otherVoters() {
			id, err := ParseServerID(string(v.ID))
			if err != nil || !eligible(v) {
				continue
			}
			if round.hasAckFrom(v.ID) && matchIndex[id] >= index {
				return v, nil
			}
		}
		if err := waitWhileLeader(s, term, round.acked, limit.C); err != nil {
			return raft.Server{}, err
		}
	}
}

// sendTimeoutNow tells the successor to campaign, and waits until this server is no longer the leader. The request may arrive
// after this server has lost leadership. This is harmless, because a server accepts TimeoutNow only from its current leader.
func (s *Store) sendTimeoutNow(ctx context.Context, term uint64, timeout time.Duration, successor raft.Server) error {
	sent := make(chan error, 1)
	go func() { // ends with the request's own deadline, or with the transport
		request := &raft.TimeoutNowRequest{RPCHeader: s.trans.rpcHeader()}
		sent <- s.trans.TimeoutNow(successor.ID, successor.Address, request, &raft.TimeoutNowResponse{})
	}()
	limit := time.NewTimer(timeout)
	defer limit.Stop()
	for {
		leaderChanged := s.leaders.nextChange()
		if !s.stillLeads(term) {
			return nil
		}
		select {
		case <-leaderChanged:
		case err := <-sent:
			if err != nil {
				return s.translateError(err)
			}
			sent = nil // the request was delivered; keep waiting for the leader to change
		case <-limit.C:
			return ErrNoQuorum
		case <-ctx.Done():
			return ctx.Err()
		case <-s.trans.ctx.Done():
			return s.translateError(raft.ErrRaftShutdown)
		}
	}
}
