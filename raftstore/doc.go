// Package raftstore is not part of the supported API, and can change in any release.
//
// It replicates a deterministic state machine with hashicorp/raft, against an adversary who controls the
// disk, the network and the clock. It handles only replication: entries are
// opaque bytes, members are key hashes, and the caller gives both their meaning.
//
// # Each boot is a new server
//
// A Store starts without consensus state and never reads any from disk. Its term, vote, log and snapshots are in
// memory. Its identity is a key generated during this boot ([ServerID] is the SHA-256 of the public key). A restarted
// machine is therefore a different server that must be admitted again, and a rolled-back or cloned disk has no effect.
// Every change is also written, encrypted and hash-chained, to an [Archive]. A running store never reads the archive.
// It is used only for recovery after the quorum is lost.
//
// # Use
//
//	s, err := raftstore.Open(raftstore.Config{…})
//	err = s.Genesis()                          // once, on the first node of a new cluster
//	index, result, err := s.Submit(ctx, entry) // on any member; Propose works only on the leader
//	err = s.Read(ctx)                          // on any member, before a linearizable read; SafeRead works only on the leader
//	go s.Serve(conn, peer)                     // for each inbound authenticated channel
//
// # Guarantees and their conditions
//
// The caller authenticates channels: a [Dialer] must connect to exactly the requested identity, and Serve must be given
// a channel that is already authenticated as peer. The store checks every message against that identity.
//
// If an archive write fails, the store stops permanently, before it sends anything that depends on that write; see Err
// and Done. The process should keep running, because a recovery may need the secrets in its memory. DESIGN.md explains
// the rules and their reasons.
package raftstore
