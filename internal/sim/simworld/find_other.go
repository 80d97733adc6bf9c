//go:build !unix

package simworld

import "io/fs"

// ownedByUser always returns true, because a FileInfo has no owner on this operating system.
func ownedByUser(fs.FileInfo) bool { return true }
