// Package code is the JavaScript engine as Go source. go generate in the parent package writes it, and git ignores it.
//
// The compiler needs a minute and 2 GB for this package. It imports only the standard library, so the build cache keeps it.
package code
