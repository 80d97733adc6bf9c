//go:build unix

package agent

import (
	"io/fs"
	"os"
	"syscall"
)

// IsPrivateFile reports whether a file belongs to this user and is inaccessible to other users. Its group may read it, but not
// write it.
func IsPrivateFile(info fs.FileInfo) bool {
	stat, ok := info.Sys().(*syscall.Stat_t)
	return ok && int(stat.Uid) == os.Geteuid() && info.Mode().Perm()&0o027 == 0
}

// plainFileFlags keep os.OpenFile from following a symbolic link, and from waiting for a pipe or a device.
const plainFileFlags = syscall.O_NOFOLLOW | syscall.O_NONBLOCK
