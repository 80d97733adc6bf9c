//go:build !sqlite3_dotlk

package sqlite

import "github.com/ncruces/go-sqlite3/vfs"

// sharedIndex returns nil, which disables the shared index of a write-ahead log. Without the build tag sqlite3_dotlk, the
// library would keep the index in a memory-mapped file of the host, and the host could use it to misdirect SQLite.
func sharedIndex(*locks, vfs.OpenFlag) vfs.SharedMemory { return nil }

func indexName() string { return "" }
