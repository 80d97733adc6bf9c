// Package history is not part of the supported API, and can change in any release.
//
// It reads the archives of dead servers, inside the enclave that recovers the cluster from them.
// Inspect decrypts one archive. Compare finds how several archives are related, and which is the newest.
// Replay brings a state machine to the state at the end of an archive.
//
// The package proves that the named server wrote every record, at that position in its hash chain, and that no record is missing
// between the first and the last. It cannot prove that the archive ends where the server stopped. If the host truncates an
// archive between two records, the result is a valid but older archive. For that reason a recovery compares several archives, asks
// for receipts and final checkpoints, and leaves the decision to people; see kds/node/internal/recovery/DESIGN.md.
//
// Reading one archive needs memory for at most two snapshots of raftstore.SnapshotLimit bytes, and MaxLog bytes of log.
package history
