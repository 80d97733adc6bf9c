// Package tree implements an ordered map of byte strings, in pages that the caller stores.
//
// A [Tree] is a copy-on-write B+tree. A change copies the nodes on the path from the root to the leaf, and [Tree.Flush]
// writes the copies as new pages, children first. Every earlier state therefore stays readable as long as its pages are
// kept, and the [Ref] of its root identifies it. A Ref matches exactly one page content, so an authentic root
// authenticates the whole tree.
//
// The package does not deal with files or encryption keys. It reads pages through [Pages], and writes them through
// [Writer].
package tree
