//go:build !unix

package agent

import "io/fs"

// IsPrivateFile always returns false on systems without Unix file ownership. Guests run Linux.
func IsPrivateFile(fs.FileInfo) bool { return false }

const plainFileFlags = 0
