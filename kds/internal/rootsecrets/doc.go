// Package rootsecrets holds a cluster's root secrets and its identity key, and the recovery shares that protect them on disk. It is
// separate from package kds so that it can be audited alone. It does no I/O, and decides nothing about who gets a key.
//
// Package kds re-exports the types and most functions. So every exported method and field of [Secrets], [Share] and [ShareRecipient]
// is visible to its importers. [Root], [DerivationRoot] and [DeriveOpening] are only for the service, which is why they are functions
// and not methods. See "Derivation" and "Recovery shares" in kds/DESIGN.md.
package rootsecrets
