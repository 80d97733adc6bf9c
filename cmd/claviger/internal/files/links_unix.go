//go:build unix

package files

import (
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
)

// foreignLink reports whether a name is a link that another user has put where everybody may, as in /tmp. Linux does not follow such
// links by itself (fs.protected_symlinks); Open resolves links, so it has to look.
func foreignLink(name string) bool {
	link, err := os.Lstat(name)
	if err != nil || link.Mode()&fs.ModeSymlink == 0 {
		return false
	}
	dir, err := os.Stat(filepath.Dir(name))
	if err != nil {
		return true
	}
	if dir.Mode()&fs.ModeSticky == 0 || dir.Mode()&0o002 == 0 {
		return false
	}
	its, ok := link.Sys().(*syscall.Stat_t)
	above, known := dir.Sys().(*syscall.Stat_t)
	return !ok || !known || (int(its.Uid) != os.Geteuid() && its.Uid != above.Uid)
}

// IsMountPoint reports whether a directory is on another device than the one above it. It misses a bind mount within one device.
func IsMountPoint(dir string) bool {
	var here, above syscall.Stat_t
	return syscall.Stat(dir, &here) == nil && syscall.Stat(dir+"/..", &above) == nil && here.Dev != above.Dev
}
