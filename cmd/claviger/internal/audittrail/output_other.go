//go:build !unix

package audittrail

import "io/fs"

// isDeleted returns false. By default, Windows refuses to delete a file that is open.
func isDeleted(fs.FileInfo) bool { return false }
