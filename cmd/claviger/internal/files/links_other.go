//go:build !unix

package files

// foreignLink is for systems with directories in which everybody may make links.
func foreignLink(string) bool { return false }

// IsMountPoint is for systems that tell the device of a file.
func IsMountPoint(string) bool { return false }
