//go:build unix

package files

import (
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
)

// isForeignLink reports whether a path is a symbolic link that another user has created in a sticky, world-writable
// directory such as /tmp. Linux refuses to follow such links (fs.protected_symlinks). Open resolves links itself, so it
// must make the same check.
func isForeignLink(path string) bool {
	link, err := os.Lstat(path)
	if err != nil || link.Mode()&fs.ModeSymlink == 0 {
		return false
	}
	dir, err := os.Stat(filepath.Dir(path))
	if err != nil {
		return true
	}
	if dir.Mode()&fs.ModeSticky == 0 || dir.Mode()&0o002 == 0 {
		return false
	}
	linkStat, linkOK := link.Sys().(*syscall.Stat_t)
	dirStat, dirOK := dir.Sys().(*syscall.Stat_t)
	if !linkOK || !dirOK {
		return true
	}
	return int(linkStat.Uid) != os.Geteuid() && linkStat.Uid != dirStat.Uid
}

// IsMountPoint reports whether a directory is on a different device than its parent. It does not detect a bind mount
// within one device.
func IsMountPoint(dir string) bool {
	var here, above syscall.Stat_t
	return syscall.Stat(dir, &here) == nil && syscall.Stat(dir+"/..", &above) == nil && here.Dev != above.Dev
}
