// Package state is not part of the supported API, and can change in any release.
//
// It is the replicated state machine of the key derivation service. It is a pure
// function from committed entries to state. It uses no clock, randomness or I/O, and writes nothing in map order. So all
// nodes that applied the same entries have the same snapshot bytes.
//
// An entry is canonical CBOR with a kind. The machine rejects a well-formed entry that is not acceptable now, such as an
// entry with another epoch or older collateral. Every node then returns the same *Rejected, and the state does not change.
//
// The machine halts at an entry that does not decode, or whose kind this build does not know. It then applies no entries
// and serves no requests, because its state is older than the state of nodes that know the entry. The machine keeps its
// state, and the process keeps its secrets (see kds/DESIGN.md).
//
// Restore does not trust a snapshot. The checkRestored methods refuse values that Apply cannot produce.
//
// The machine holds no secret in the clear. The transparency log of key releases is a list of commitments.
//
// # Terms
//
//   - An epoch is the life of a cluster between two recoveries. Each epoch adds a root secret, numbered by its generation.
//   - A boot is one start of a node. A slot is a named place in the cluster, which one boot has at a time.
//   - A binding is what keys are bound to: a policy, which approvers can change, or an inline constraint.
//   - A key version is a generation and a counter. Approvers rotate a policy's keys by adding a counter.
//   - A hold records which key version a holder (a store, disk or program) needs, for the approvers to see.
//   - A register is a rollback counter of a workload's store, and not a measurement register.
package state
