//go:build !unix

package vault

import "io/fs"

// isPrivateFile always returns false on systems without Unix file ownership. Guests run Linux.
func isPrivateFile(fs.FileInfo) bool { return false }
