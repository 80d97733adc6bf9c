// Package evidence is not part of the supported API, and can change in any release.
//
// It decides whether evidence is genuine, for one node of a cluster. Other
// programs use package attest.
//
// A node uses the same Judge for apps, for joining machines and for members. The Judge verifies a quote with the newest of three
// collateral sets: the replicated one, the bundle that came with the quote, and the answer of the node's own Source. So an old set
// cannot be replayed, and a revocation in any of the three sets refuses the quote.
//
// Assessment.Replicate puts the chosen set into the replicated state, before an entry refers to that set. Package policy decides
// whether genuine evidence is acceptable. kds/DESIGN.md has the rules and their reasons.
package evidence
