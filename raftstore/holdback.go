package raftstore

import (
	"slices"
	"time"

	"github.com/hashicorp/raft"
)

// A server without a vote never campaigns. But a candidate with an older configuration may need its vote, which it refuses
// to a shorter log. If it alone had the newest entry when the leader died, nobody could be elected. So it gets only committed
// entries, which a voter of every quorum has too. No commit waits for such a server, so this delays nothing else.

// holdBackFrom waits until the entries of args may go to peer: they are committed, or peer has a vote.
func (s *Store) holdBackFrom(peer raft.ServerID, args *raft.AppendEntriesRequest) error {
	if len(args.Entries) == 0 || s.raft == nil { // tests of the transport start no raft
		return nil
	}
	last := args.Entries[len(args.Entries)-1]
	for {
		maySend := s.raft.CommitIndex() >= last.Index || s.isVoterAfter(last, peer)
		// The next leader's entries can change both answers, so they count only if this server still leads afterwards.
		if maySend && s.stillLeads(args.Term) {
			return nil
		}
		if err := waitWhileLeader(s, args.Term, time.After(commitPoll), nil); err != nil {
			return err
		}
	}
}

// isVoterAfter reports whether peer votes in the latest configuration of a log that has the given entry.
func (s *Store) isVoterAfter(entry *raft.Log, peer raft.ServerID) bool {
	isPeer := func(v raft.Server) bool { return v.ID == peer && v.Suffrage == raft.Voter }
	// Raft begins to replicate a configuration before it reports it as the latest, but appends nothing in between.
	if entry.Type == raft.LogConfiguration && entry.Index == s.raft.LastIndex() {
		return slices.ContainsFunc(raft.DecodeConfiguration(entry.Data).Servers, isPeer)
	}
	return slices.ContainsFunc(s.latestConfiguration().Servers, isPeer)
}
