package persist

import (
	"fmt"

	"github.com/claviger/claviger/enclave/persist/internal/tree"
	"github.com/claviger/claviger/enclave/secret"
)

// Options says where a store is and what protects it.
type Options struct {
	// Files is the untrusted file layer, usually Dir(path).
	Files Files
	// Table replaces Files for a store that several hosts use at the same time.
	Table Table
	// Name is the store's name, which has 1 to 128 of the characters a-z, 0-9, - and _. It determines the file names,
	// and is authenticated with every version, so a store cannot be opened under another name.
	Name string
	// Key is the store's key, at least 32 bytes, uniformly random. The Map
	// derives what it needs and does not keep it.
	Key secret.Key
	// Keys is set instead of Key for a store whose key can be rotated. The Map keeps it.
	Keys KeyVersions
	// Register provides rollback protection. Each store needs its own.
	Register Register
	// NoFreshnessUnsafe must be set if Register is nil. It accepts that the host can roll back the whole store undetected.
	NoFreshnessUnsafe bool
	// AdoptRegister lets a store that had no register start using Register, which must be unused. Whatever state the host
	// presents at that moment is accepted as the newest.
	AdoptRegister bool
	// ReadOnly opens a store without changing it or its register.
	ReadOnly bool
	// Stopped, if set, is called once if the Map stops serving before Close. The reason matches ErrFailed or
	// ErrConflict. The function must not use the Map.
	Stopped func(reason error)
	// Limits lowers the hard limits.
	Limits Limits
	// Group, if set, allows this store to be copied together with the Group's other stores while they are open.
	Group *Group
	// Cache keeps pages in memory, and may be shared between stores. If it is nil, the store gets its own cache of
	// DefaultCache bytes.
	Cache *Cache
}

// DefaultCache is the cache size in bytes for a store that is opened without Options.Cache.
const DefaultCache = 32 << 20

// Cache keeps the most recently used pages of open stores in memory, decrypted.
type Cache struct{ pages *tree.Cache }

// NewCache returns a cache of roughly the given size.
func NewCache(bytes int) *Cache { return &Cache{tree.NewCache(bytes)} }

// minKeySize is the minimum size in bytes of a store's key.
const minKeySize = 32

func (o *Options) checkAndSetDefaults() error {
	if (o.Files == nil) == (o.Table == nil) {
		return fmt.Errorf("%w: set exactly one of Files and Table", ErrOptions)
	}
	if err := checkName(o.Name); err != nil {
		return err
	}
	if o.Keys != nil && !o.Key.IsZero() {
		return fmt.Errorf("%w: set Key or Keys, not both", ErrOptions)
	}
	if o.Keys == nil && o.Key.Len() < minKeySize {
		return fmt.Errorf("%w: Key needs at least 32 bytes", ErrOptions)
	}
	if (o.Register == nil) != o.NoFreshnessUnsafe {
		return fmt.Errorf("%w: set either Register, or NoFreshnessUnsafe to disable rollback protection", ErrOptions)
	}
	if d, ok := o.Files.(dirFiles); ok && o.ReadOnly {
		o.Files = readOnlyDir{d}
	}
	if o.Cache == nil || o.Cache.pages == nil {
		o.Cache = NewCache(DefaultCache)
	}
	o.Limits = o.Limits.withDefaults()
	return nil
}

// fileName returns the name of the store's file 0 or 1. The current format uses only file 0. The v1 format used both.
func (o *Options) fileName(i int) string {
	suffixes := [2]string{".a", ".b"}
	return o.Name + suffixes[i]
}
