//go:build unix

package vault

import (
	"io/fs"
	"os"
	"syscall"
)

// isPrivateFile reports whether a file belongs to this user and is inaccessible to other users. Its group may read it, but not
// write it.
func isPrivateFile(info fs.FileInfo) bool {
	stat, ok := info.Sys().(*syscall.Stat_t)
	return ok && int(stat.Uid) == os.Geteuid() && info.Mode().Perm()&0o027 == 0
}
