package stores

import (
	"context"
	"encoding/binary"
	"fmt"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/register"
)

// History records which version a key had for each state of a store. The records are kept in the cluster's rollback registers, so
// the host cannot change them, and they survive the loss of the store's disk. Each register holds one page of records, and the History
// itself is the function that returns the register of a page. Pages are numbered from 0.
type History func(page int) (persist.Register, error)

// Change records that a key has changed its version.
type Change struct {
	At   uint64 // the version of the store's own register at the time of the change
	From uint64 // the key's version before the change
}

// A page stores up to four changes in the 32-byte digest of its register, and the register's version counts them. Each change is a
// big-endian 64-bit word. Its low versionBits bits are Change.From, and the other bits are Change.At.
const (
	changesInPage = 4
	versionBits   = 20
)

// Read returns all changes, the oldest first.
func (h History) Read(ctx context.Context) (changes []Change, err error) {
	// Continue as long as all pages so far were full. The first page that is not full is the last one.
	for page := 0; len(changes) == page*changesInPage; page++ {
		r, err := h(page)
		if err != nil {
			return nil, err
		}
		count, raw, err := r.Read(register.AsReader(ctx))
		if err != nil {
			return nil, err
		}
		for i := range min(count, changesInPage) {
			packed := binary.BigEndian.Uint64(raw[8*i:])
			changes = append(changes, Change{At: packed >> versionBits, From: packed % (1 << versionBits)})
		}
	}
	return changes, nil
}

// Add records a change. If two changes happen at the same version of the store's register, only the first is recorded. Concurrent
// writers can get persist.ErrConflict.
func (h History) Add(ctx context.Context, c Change) error {
	if c.At >= 1<<(64-versionBits) || c.From >= 1<<versionBits {
		return fmt.Errorf("%w: version %d of a key, at version %d of a store", persist.ErrTooLarge, c.From, c.At)
	}
	changes, err := h.Read(ctx)
	if err != nil {
		return err
	}
	if len(changes) > 0 && changes[len(changes)-1].At >= c.At {
		return nil
	}

	page := len(changes) / changesInPage
	r, err := h(page)
	if err != nil {
		return err
	}
	var raw [32]byte
	inPage := append(changes[page*changesInPage:], c)
	for i, change := range inPage {
		binary.BigEndian.PutUint64(raw[8*i:], change.At<<versionBits|change.From)
	}
	return r.Swap(ctx, uint64(len(inPage)), raw)
}

// VersionAt returns the version that the key had for a state of the store, or 0 if the version has not changed since. A state is
// identified by the version of the store's register. The state at the time of a change already uses the new key version, because the
// owner re-encrypts its data before it records the change.
func VersionAt(changes []Change, state uint64) uint64 {
	for _, c := range changes {
		if state < c.At {
			return c.From
		}
	}
	return 0
}
