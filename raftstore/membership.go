package raftstore

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"
)

// Members returns the last configuration that was committed and applied here, and its index. Pass that index as prevIndex to
// the next change.
func (s *Store) Members() (list []Member, configIndex uint64) {
	list, index, _ := s.trans.members.list()
	return list, index
}

// MembersChanged returns a channel that is closed when the result of Members changes.
func (s *Store) MembersChanged() <-chan struct{} {
	_, _, changed := s.trans.members.list()
	return changed
}

const (
	opAddNonvoter = "add nonvoter"
	opAddVoter    = "add voter"
	opDemote      = "demote"
	opRemove      = "remove"
)

// AddNonvoter adds a server that receives the log but does not vote. The change is rejected if prevIndex is 0, or is
// not the index of the latest configuration. It returns the index of the new configuration once that is committed and
// applied here. Errors have type *MembershipError.
func (s *Store) AddNonvoter(ctx context.Context, id ServerID, addr string, prevIndex uint64) (uint64, error) {
	return s.changeMembership(ctx, opAddNonvoter, id, addr, prevIndex, func() raft.IndexFuture {
		return s.raft.AddNonvoter(id.raftID(), raftAddress(id, addr), prevIndex, enqueueTimeoutFor(ctx))
	})
}

// AddVoter adds a voter or promotes a nonvoter, under the rules of AddNonvoter. It fails with ErrNoQuorum unless a
// quorum of the resulting voters responds promptly. If the quorum grows, it must also store an entry.
func (s *Store) AddVoter(ctx context.Context, id ServerID, addr string, prevIndex uint64) (uint64, error) {
	return s.changeMembership(ctx, opAddVoter, id, addr, prevIndex, func() raft.IndexFuture {
		f := s.raft.AddVoter(id.raftID(), raftAddress(id, addr), prevIndex, enqueueTimeoutFor(ctx))
		time.AfterFunc(s.cfg.Timeouts.Heartbeat, func() { s.unblockPromotion(prevIndex) })
		return f
	})
}

// unblockPromotion appends an empty entry if the committed configuration is still the one at prevIndex.
//
// Raft sends a promotion to the followers before it counts the new voter. It ignores an acknowledgement that arrives in between,
// and heartbeats do not repeat it. If the quorum depends on that voter, the promotion only commits with the next entry. Until
// then raft accepts no other change of the configuration, so the entry is needed even if the caller has stopped waiting.
func (s *Store) unblockPromotion(prevIndex uint64) {
	if _, index := s.Members(); index == prevIndex {
		s.raft.Barrier(enqueueTimeout) // raft rejects it if this server no longer leads
	}
}

// unusedAddress stands for the address in a change that has none. It only has to pass the check of the address.
const unusedAddress = "unused"

// Demote makes a voter a nonvoter, which still receives the log, and which AddVoter can promote again. The rules of
// AddNonvoter apply. It fails with ErrNoQuorum unless a quorum of the remaining voters promptly stores an entry.
func (s *Store) Demote(ctx context.Context, id ServerID, prevIndex uint64) (uint64, error) {
	return s.changeMembership(ctx, opDemote, id, unusedAddress, prevIndex, func() raft.IndexFuture {
		return s.raft.DemoteVoter(id.raftID(), prevIndex, enqueueTimeoutFor(ctx))
	})
}

// Remove removes a server permanently: its identity can never be added again. The rules of AddNonvoter apply. Removing
// a voter fails with ErrNoQuorum unless a quorum of the remaining voters promptly stores an entry.
func (s *Store) Remove(ctx context.Context, id ServerID, prevIndex uint64) (uint64, error) {
	return s.changeMembership(ctx, opRemove, id, unusedAddress, prevIndex, func() raft.IndexFuture {
		return s.raft.RemoveServer(id.raftID(), prevIndex, enqueueTimeoutFor(ctx))
	})
}

// changeMembership checks a change of the configuration, passes it to raft by calling submit, and waits for the result.
func (s *Store) changeMembership(ctx context.Context, op string, id ServerID, addr string, prevIndex uint64, submit func() raft.IndexFuture) (uint64, error) {
	fail := func(err error) (uint64, error) { return 0, &MembershipError{Op: op, Server: id, Err: err} }
	switch {
	case id.IsZero():
		return fail(fmt.Errorf("%w: the server id is zero", ErrPeer))
	case addr == "" || len(addr) > MaxAddress:
		return fail(fmt.Errorf("%w: an address must have 1 to %d bytes", ErrPeer, MaxAddress))
	case prevIndex == 0:
		return fail(fmt.Errorf("%w: a change needs the index of the configuration it is based on", ErrPeer))
	case op != opRemove && s.trans.members.wasRemoved(id):
		return fail(fmt.Errorf("%w: the server was removed, and its id cannot be added again", ErrPeer))
	}
	list, _ := s.Members()
	isMember := slices.ContainsFunc(list, func(m Member) bool { return m.ID == id })
	if op != opRemove && !isMember && len(list) >= MaxServers {
		return fail(fmt.Errorf("%w: the configuration has %d servers already", ErrPeer, MaxServers))
	}
	if err := s.checkLeader(ctx); err != nil {
		return fail(err)
	}
	if err := s.checkNewQuorum(ctx, op, id); err != nil {
		return fail(err)
	}
	f := submit()
	if err := s.awaitFuture(ctx, f); err != nil {
		return fail(err)
	}
	return f.Index(), nil
}

// checkNewQuorum rejects a change of the voters unless a quorum of the resulting voters has just stored an
// entry. A configuration takes effect when it is appended, and needs its own quorum to commit. Without that quorum the
// cluster would be stuck permanently. This can happen with only one of three voters down, if the leader removes the
// server that it has itself replaced after a restart.
func (s *Store) checkNewQuorum(ctx context.Context, op string, id ServerID) error {
	// Build the resulting configuration from all servers except id, which is added again below if it becomes a voter.
	var next raft.Configuration
	votersChange := op == opAddVoter
	for _, m := range s.latestConfiguration().Servers {
		switch {
		case m.ID != id.raftID():
			next.Servers = append(next.Servers, m)
		case op != opAddNonvoter && m.Suffrage == raft.Voter:
			votersChange = true
		}
	}
	if !votersChange {
		return nil
	}
	if op == opAddVoter {
		next.Servers = append(next.Servers, raft.Server{ID: id.raftID(), Suffrage: raft.Voter})
	}
	term, ok := s.leaderTerm()
	if !ok {
		return s.translateError(raft.ErrNotLeader)
	}
	// The leader and a follower write one after the other, so slow disks need longer than one request may take.
	limit := time.NewTimer(min(max(s.cfg.Timeouts.RPC, s.cfg.Timeouts.Disk), enqueueTimeoutFor(ctx)))
	defer limit.Stop()
	// A promotion to an odd number of voters leaves the quorum's size unchanged, so it cannot take a quorum away. It may even
	// restore one, and the new voter would then get no entry beforehand; see holdBackFrom.
	if op == opAddVoter && len(votingServers(next))%2 == 1 {
		return s.awaitQuorumAcks(term, limit.C, func() raft.Configuration { return next })
	}
	return s.awaitQuorumWrites(ctx, term, limit.C, votingServers(next))
}

func votingServers(c raft.Configuration) []raft.Server {
	return slices.DeleteFunc(slices.Clone(c.Servers), func(v raft.Server) bool { return v.Suffrage != raft.Voter })
}

// awaitQuorumWrites appends an empty entry, and waits until a quorum of the voters has stored it. A reply to a heartbeat would
// not show that. A broken disk is noticed only at the next write, and raft sends no entries for up to ten seconds after a
// server's outage.
func (s *Store) awaitQuorumWrites(ctx context.Context, term uint64, limit <-chan time.Time, voters []raft.Server) error {
	index := s.raft.LastIndex() + 1
	s.raft.Barrier(enqueueTimeoutFor(ctx)) // if raft does not append it, the wait below fails
	for {
		matchIndex := s.trans.matched.indexesInTerm(term)
		matchIndex[s.cfg.ID] = s.raft.LastIndex()
		stored := 0
		for _, v := range voters {
			if id, err := ParseServerID(string(v.ID)); err == nil && matchIndex[id] >= index {
				stored++
			}
		}
		if stored > len(voters)/2 {
			return nil
		}
		if err := waitWhileLeader(s, term, time.After(commitPoll), limit); err != nil {
			return err
		}
	}
}
