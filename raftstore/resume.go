package raftstore

import (
	"bytes"
	"cmp"
	"fmt"

	"github.com/hashicorp/raft"
)

// ResumeUnsafe replaces Genesis in a simulator. The new store becomes the only voter, and continues after the last
// entry of another server's log, which has the given index, term and running hash. The last argument is the machine's
// snapshot at that entry.
//
// Nothing proves that this log is the newest, or that its servers are gone, so a host could roll back or fork the
// state. This is a function rather than a method so that the linker omits it from programs that do not call it.
func ResumeUnsafe(s *Store, index, term uint64, chain [32]byte, state []byte) error {
	if s.raft.LastIndex() > 0 {
		return ErrNotFresh
	}
	// The new configuration needs an index of its own, in a new term.
	index++
	term++
	alone := raft.Configuration{Servers: []raft.Server{{Suffrage: raft.Voter, ID: s.cfg.ID.raftID(), Address: s.trans.addr}}}
	snapshot := append(snapshotHeader(index, chain), state...)
	reply, err := s.trans.installSnapshot(&raft.InstallSnapshotRequest{
		RPCHeader:          s.trans.rpcHeader(),
		SnapshotVersion:    1,
		Term:               term,
		LastLogIndex:       index,
		LastLogTerm:        term,
		Configuration:      raft.EncodeConfiguration(alone),
		ConfigurationIndex: index,
		Size:               int64(len(snapshot)),
	}, bytes.NewReader(snapshot))
	if err != nil || !reply.OK {
		return fmt.Errorf("raftstore: installing the state to resume from: %w", cmp.Or(s.Err(), err, ErrStopped))
	}
	return s.campaignNow()
}
