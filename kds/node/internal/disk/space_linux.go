//go:build !ego

package disk

import (
	"os"
	"syscall"
)

// measureSpace returns the free and the total bytes of a file system, or zeros if it does not report them.
func measureSpace(dir string) (free, total int64) {
	var stat syscall.Statfs_t
	if syscall.Statfs(dir, &stat) != nil {
		return 0, 0
	}
	return int64(stat.Bavail) * int64(stat.Frsize), int64(stat.Blocks) * int64(stat.Frsize)
}

func preallocate(file *os.File, offset, bytes int64) error {
	return syscall.Fallocate(int(file.Fd()), 0, offset, bytes)
}
