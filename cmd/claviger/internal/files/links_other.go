//go:build !unix

package files

// isForeignLink always reports false, because the check applies only to the sticky directories of Unix.
func isForeignLink(string) bool { return false }

// IsMountPoint always reports false, because it needs the device numbers of Unix.
func IsMountPoint(string) bool { return false }
