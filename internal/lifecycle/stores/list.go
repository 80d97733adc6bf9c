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
		if store, is := strings.CutSuffix(name, ".a"); is {
			stores = append(stores, store)
		}
	}
	return stores, err
}

// InTable returns the names of a database's stores, limited to the names that begin with prefix.
func InTable(ctx context.Context, table persist.Snapshotter, prefix string) (stores []string, err error) {
	snapshot, err := table.Snapshot(ctx)
	if err != nil {
		return nil, err
	}
	defer snapshot.Close()
	for after := prefix[:len(prefix)-1]; len(stores) <= backup.MaxStores; {
		names, err := snapshot.Stores(ctx, after, 512)
		if err != nil || len(names) == 0 {
			return stores, err
		}
		for _, name := range names {
			switch {
			case name <= after:
				return nil, fmt.Errorf("%w: the database lists its stores out of order", persist.ErrCorrupt)
			case strings.HasPrefix(name, prefix):
				stores = append(stores, name)
			case name > prefix:
				return stores, nil
			}
			after = name
		}
	}
	return nil, fmt.Errorf("%w: the database has more than %d stores of one app", persist.ErrTooLarge, backup.MaxStores)
}
