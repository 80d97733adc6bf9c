// Package kds is not part of the supported API, and can change in any release.
//
// It is the key derivation service. It releases keys to enclaves that prove which code they
// run, and to nobody else. Programs that need a key use kds/client.
//
// A release authenticates evidence, checks the constraint, derives the key, and records the release in the replicated log. The
// service replies only after that, so there is no key without a record. The function release contains all these steps. Every node
// rejects the record if policy, collateral or epoch changed during the decision. So a revocation stops a release even if it is
// committed during the decision.
//
// The package has one Service, and declares the small interfaces that it needs. It contains no HTTP or TLS code. Callers pass it
// the evidence of a channel, and the report data that the evidence must contain. Package kds/evidence decides whether evidence is
// genuine, and package kds/internal/rootsecrets holds the root secrets. The packages kds/api, kds/derive and kds/state do no I/O.
// DESIGN.md describes the derivation, the receipts and the state machine.
package kds
