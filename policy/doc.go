// Package policy decides whether evidence comes from the right code:
//
//	c, err := policy.ParseConstraint("S:4924… PROD:1 REVOKE:2 SEC:SECURE")
//	err = c.Check(verified, now) // nil, or a *Denied that names every failed clause
//
// Check takes an *attest.Verified, so it cannot be given unverified evidence. The zero Constraint denies everything.
//
// A constraint is one line of text. It is part of a key request and an input to the key's derivation, so nobody can widen
// it later, not even an operator. Each constraint has exactly one canonical form. Everything that hashes, derives or signs
// uses this form. The language is a superset of R3 Conclave's EnclaveConstraint. DESIGN.md beside this file lists every
// token.
//
// The package is pure: the caller passes the time.
package policy
