// Package archivetest is not part of the supported API, and can change in any release.
//
// It is the conformance suite for the archives of a raftstore.Store:
//
//   - [Conform] checks order, limits, durability before acknowledgement, Cut and Drop, and a crash at every byte of the last
//     record. Each disk fault must be reported, and must fail the archive permanently.
//   - [Stores] breaks one disk in a cluster of three real stores. That store must stop with a raftstore.ArchiveError, while
//     the cluster continues.
//   - [Adversary] flips, truncates, swaps, replays, mixes and extends stored data, and logs what a recovery can then open.
//   - [Blind] checks that changes to its files do not affect a running store.
//
// The kernel injects the disk faults: the archive runs on its own thread, under a seccomp filter that returns the error
// (thread.go). Nothing below the archive is mocked.
package archivetest
