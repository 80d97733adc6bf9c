//go:build unix

package daemon

import "golang.org/x/sys/unix"

// checkWritable returns an error unless this process may create files in the directory.
func checkWritable(dir string) error { return unix.Access(dir, unix.W_OK|unix.X_OK) }
