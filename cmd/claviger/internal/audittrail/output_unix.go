//go:build unix

package audittrail

import (
	"io/fs"
	"syscall"
)

// isDeleted reports whether an open file has no name left.
func isDeleted(info fs.FileInfo) bool {
	stat, ok := info.Sys().(*syscall.Stat_t)
	return ok && stat.Nlink == 0
}
