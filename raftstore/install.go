package raftstore

import (
	"io"
	"slices"

	"github.com/hashicorp/raft"
)

// A snapshot can arrive long after it was sent, when its sender has already timed out and sent another. Raft installs
// any snapshot of the current term. That would roll back the state machine, discard entries that this server has
// acknowledged, and restore an old configuration with a possibly smaller quorum. A snapshot is therefore installed only
// if it contains something new, as in the Raft paper (§7, step 6: a log that has the snapshot's last entry is
// retained).

// installSnapshot passes raft a heartbeat from the snapshot's leader, and then the snapshot. If this server already has
// the snapshot's last entry, it has everything before it too, and the heartbeat's reply is returned instead. No entries
// are appended between that check and the installation.
//
// The heartbeat makes a candidate step down, which a snapshot does not. If the server becomes a candidate again in
// between, it rejects the snapshot with errCampaigning, and the sender retries.
func (t *transport) installSnapshot(req *raft.InstallSnapshotRequest, data io.Reader) (wireReply, error) {
	t.snapshotLock.Lock() // before appendLock, so that entries are not blocked while a local snapshot is archived
	defer t.snapshotLock.Unlock()
	t.appendLock.Lock()
	defer t.appendLock.Unlock()
	upToDate := t.store.hasLogUpTo(req.LastLogIndex, req.LastLogTerm)
	heartbeatReply, err := t.dispatchToRaft(&raft.AppendEntriesRequest{RPCHeader: req.RPCHeader, Term: req.Term, Leader: req.Leader}, nil)
	if upToDate || err != nil || !heartbeatReply.OK {
		return heartbeatReply, err
	}
	rep, err := t.dispatchToRaft(req, data)
	if err == nil && rep.OK {
		t.snapshotsIn.Add(1)
	}
	return rep, err
}

// appendEntries passes entries or a heartbeat to raft. A heartbeat cannot grow the log, so it needs no lock.
func (t *transport) appendEntries(a *raft.AppendEntriesRequest) (wireReply, error) {
	if isHeartbeat(a) { // recorded afterwards, because the wait for raft also delays the reply
		defer t.leaderLease.recordHeartbeat(a.Term, a.PrevLogTerm == plainLeaseMark, t.lateAfter())
	}
	if len(a.Entries) != 0 {
		t.appendLock.Lock()
		defer t.appendLock.Unlock()
	}
	if applied, gone := t.store.isCompacted(a.PrevLogEntry); gone {
		// Raft rejects a request whose previous entry was compacted or arrived in a snapshot. A leader with no earlier
		// entries would then send its snapshot, which installSnapshot skips, and repeat the request in an endless busy loop.
		// Applied entries are committed, so they match the leader's. A previous index of 0 makes raft skip the check.
		a.PrevLogEntry = 0
		a.PrevLogTerm = 0
		a.Entries = slices.DeleteFunc(a.Entries, func(l *raft.Log) bool { return l.Index <= applied })
	}
	return t.dispatchToRaft(a, nil)
}

// hasLogUpTo reports whether this server has applied index, or has the entry (index, term) in its log. Either way it has all
// committed entries up to there.
func (s *Store) hasLogUpTo(index, term uint64) bool {
	return index <= s.raft.AppliedIndex() || s.logs.hasEntry(index, term)
}
