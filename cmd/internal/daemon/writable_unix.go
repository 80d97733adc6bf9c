//go:build unix

package daemon

import "golang.org/x/sys/unix"

// writable reports whether this process may make files in a directory.
func writable(dir string) error { return unix.Access(dir, unix.W_OK|unix.X_OK) }
