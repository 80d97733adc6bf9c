package stores

import (
	"context"
	"fmt"
	"os"
	"strings"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/backup"
)

// InDirectory returns the names of the stores in a directory. It uses only system calls that EGo supports.
func InDirectory(dir string) (stores []string, err error) {
	f, err := os.Open(dir)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	names, err := f.Readdirnames(0)
	for _, name := range names {
		if store, ok := strings.CutSuffix(name, ".a"); ok { // each store has a file with this extension
			stores = append(stores, store)
		}
	}
	return stores, err
}

// listPageSize is the number of names that InTable requests at a time.
const listPageSize = 512

// maxSkippedNames bounds the names before the prefix that InTable reads. The database is not trusted, and could invent such
// names for ever. A backup accepts the same number of names in a whole database.
const maxSkippedNames = 1 << 21

// InTable returns the names of a database's stores that begin with prefix, which must not be empty.
func InTable(ctx context.Context, table persist.Snapshotter, prefix string) (stores []string, err error) {
	snapshot, err := table.Snapshot(ctx)
	if err != nil {
		return nil, err
	}
	defer snapshot.Close()

	// The listing starts after the given name. Without its last byte, prefix sorts before every name that begins with it.
	after := prefix[:len(prefix)-1]
	skipped := 0
	for len(stores) <= backup.MaxStores {
		names, err := snapshot.Stores(ctx, after, listPageSize)
		if err != nil || len(names) == 0 {
			return stores, err
		}
		for _, name := range names {
			switch {
			case name <= after:
				return nil, fmt.Errorf("%w: the database lists its stores out of order", persist.ErrCorrupt)
			case strings.HasPrefix(name, prefix):
				stores = append(stores, name)
			case name > prefix: // the listing has passed all names with the prefix
				return stores, nil
			case skipped == maxSkippedNames:
				return nil, fmt.Errorf("%w: the database lists more than %d stores of other apps", persist.ErrTooLarge, maxSkippedNames)
			default:
				skipped++
			}
			after = name
		}
	}
	return nil, fmt.Errorf("%w: the database has more than %d stores of one app", persist.ErrTooLarge, backup.MaxStores)
}
