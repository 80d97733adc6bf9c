//go:build !linux

package padded

import "os"

// SyncData makes the contents of a file durable.
func SyncData(f *os.File) error { return f.Sync() }
