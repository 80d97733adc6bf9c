// Package stock is not part of the supported API, and can change in any release.
//
// It tests attacks against plain hashicorp/raft, set up as its documentation recommends: BoltStore for the log and the
// votes, FileSnapshotStore, NetworkTransport and DefaultConfig. The tests show why raftstore needs its rules, and whether it
// still needs them with each new version of the library. Package raftstore tests the same attacks against its own store, and
// raftstore/DESIGN.md compares the outcomes.
//
// The adversary has the powers of a host. It can copy, replace and edit files, stop and start servers, and connect to any port.
// It decides when a message arrives, when a thread runs and how fast a clock goes.
//
// To run the tests, as .ci/run does:
//
//	CLAVIGER_TEST_ALL=1 go test ./raftstore/stock
//
// A plain "go test ./..." skips them, because no change to this module can make them fail.
package stock
