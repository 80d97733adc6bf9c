//go:build !unix

package vault

import "io/fs"

// private is false where files have no Unix owner. Guests run Linux.
func private(fs.FileInfo) bool { return false }
