package simworld

import (
	"os"
	"path/filepath"
)

// DevDirectory is the default directory for the files of 'claviger dev', and WorldFile is the name of the world file in it.
const (
	DevDirectory = "claviger-dev"
	WorldFile    = "world.json"
)

// FindDev searches the working directory and its parents for the directory of 'claviger dev'. It returns the nearest one, or "" if there is
// none. It skips a directory that belongs to another user, because anyone can create one in /tmp, and a world file is a root of trust.
func FindDev() string {
	current := "."
	currentInfo, err := os.Stat(current)
	if err != nil {
		return ""
	}
	for {
		dir := filepath.Join(current, DevDirectory)
		if isOwn(dir) && isOwn(filepath.Join(dir, WorldFile)) {
			return dir
		}

		parent := filepath.Join(current, "..")
		parentInfo, err := os.Stat(parent)
		if err != nil || os.SameFile(parentInfo, currentInfo) { // the root is its own parent
			return ""
		}
		current = parent
		currentInfo = parentInfo
	}
}

// isOwn reports whether a file exists and belongs to this user.
func isOwn(name string) bool {
	info, err := os.Lstat(name)
	return err == nil && ownedByUser(info)
}
