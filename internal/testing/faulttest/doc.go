// Package faulttest provides shared tools for tests that inject network, disk and machine faults:
//
//   - [Pipes] connect the servers of a test, which can close connections and delay responses.
//   - [Network] provides in-memory listeners and connections, so that whole servers can run in fake time.
//   - [History] records the operations of clients, for a linearizability check against a model such as [Registers].
//   - [Outcome] compares the result of an attack with raftstore/DESIGN.md.
//
// There are two kinds of chaos test. Those in raftstore run in testing/synctest, where the adversary controls every message, an hour
// takes seconds, and a seed reproduces a run. Processes cannot run in fake time, so the tests below integration run key nodes, and
// hosts that share a database, as processes with real time, disks and networking.
//
// Faults that are specific to one system belong in that system's tests.
package faulttest
