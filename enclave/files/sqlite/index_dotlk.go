//go:build sqlite3_dotlk

package sqlite

import (
	"crypto/rand"
	"os"
	"path/filepath"

	"github.com/ncruces/go-sqlite3/vfs"
)

// sharedIndex keeps the index of a write-ahead log in the memory of this process. To lock out other processes, the library
// creates an empty directory on the host, whose path it derives from l.index.
func sharedIndex(l *locks, flags vfs.OpenFlag) vfs.SharedMemory {
	return vfs.NewSharedMemory(l.index, flags)
}

func indexName() string { return filepath.Join(os.TempDir(), "claviger-sqlite-"+rand.Text()) }
