// Package platform says where a process runs and whom it trusts there.
//
// [Open] finds the TEE of this machine, and returns a [Place]: the TEE, the root of trust, the source of collateral and the cluster.
// Daemons, guests and apps have the same one, on hardware and on the simulator. [Look] tells people what is missing where no evidence
// comes.
//
// # Another kind of machine
//
// The list in kinds.go has every kind of TEE. A new kind is an entry there, with a function that opens it. What vouches for its evidence
// belongs to the maker's verifier in attest, and its simulator to enclave/sim; nothing else knows the kinds.
//
// Packages pod and gramine are not in that list. They are never detected, and no key node runs in them: flags of claviger-guest select them.
//
// # Simulated machines
//
// This package links no simulator, and a process believes a simulated root only if its binary hands over one. Package simworld makes
// simulated places, for binaries that may have them.
package platform
