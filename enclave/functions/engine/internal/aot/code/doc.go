// Package code is the JavaScript engine as Go source. Running go generate in the parent package writes that source, and
// git ignores it.
//
// Compiling this package takes a minute and 2 GB of memory. It imports only the standard library, so changes elsewhere in
// the tree do not invalidate its entry in the build cache.
package code
