package catalog

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/records"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
)

// Totals counts all projects of a Table, so that no host has to read their entries.
type Totals struct {
	Projects int64 `cbor:"1,keyasint"`
	Bytes    int64 `cbor:"2,keyasint"`
}

func readTotals(tx *persist.Tx) (Totals, error) {
	totals, _, err := records.Get[Totals](tx, []byte(keyTotals))
	return totals, err
}

// CheckRoom implements Catalog.
func (t *Table) CheckRoom(ctx context.Context, id wire.ProjectID) error {
	_, err := records.Read(ctx, t.Store, func(tx *persist.Tx) (bool, error) { return t.counted(tx, id) })
	return err
}

// takeRoom counts a project whose store is about to be made, by an empty entry. The store stays also if its first deployment fails.
func (t *Table) takeRoom(ctx context.Context, id wire.ProjectID) error {
	return t.Store.Update(ctx, func(tx *persist.Tx) error {
		if there, err := t.counted(tx, id); err != nil || there {
			return err
		}
		return putEntry(tx, id, &Entry{})
	})
}

// counted reports whether a project has an entry. It refuses a project without one if there is no room for another.
func (t *Table) counted(tx *persist.Tx, id wire.ProjectID) (bool, error) {
	if there, err := tx.Has(keyOf(prefixEntry, id)); err != nil || there {
		return there, err
	}
	totals, err := readTotals(tx)
	if err == nil && totals.Projects >= int64(t.cfg.MaxProjects) {
		err = fmt.Errorf("%w: %d", ErrProjects, t.cfg.MaxProjects)
	}
	return false, err
}

// Grant is what a host knows of the room of one open store.
type Grant struct {
	Bytes   atomic.Int64 // that the project's entry has
	counted atomic.Int64 // see countWritten
}

// Fits implements Catalog. A project counts with its size rounded up to a power of two. So a host asks the hosts' store only when the project has
// doubled, or shrunk to a quarter. A transaction that does not grow, such as a deletion, needs no room. The write rate holds for all.
func (t *Table) Fits(ctx context.Context, id wire.ProjectID, grant *Grant, tx *persist.Tx) error {
	store := tx.Map()
	if !t.countWritten(id, grant, store) {
		return ErrWriteRate
	}
	size, held, granted := wire.RoundUp(tx.Bytes()), wire.RoundUp(store.Bytes()), grant.Bytes.Load()
	// If the store was larger or much smaller than the grant, another host has asked for room or given it back.
	if t.cfg.TableBytes == 0 || (max(size, held) <= granted && min(size, held) > granted/4) {
		return nil
	}
	grows := tx.Bytes() > store.Bytes()
	err := t.Store.Update(ctx, func(hosts *persist.Tx) error {
		e, there, err := records.Get[Entry](hosts, keyOf(prefixEntry, id))
		if granted = e.Bytes; err != nil || (size <= granted && size > granted/4) {
			return err
		}
		totals, err := readTotals(hosts)
		if err != nil {
			return err
		}
		if grows && size > granted && totals.Bytes+size-granted > t.cfg.TableBytes {
			return ErrTableFull
		}
		if granted, e.Bytes = size, size; !there { // the project comes from files, and gets its entry afterwards
			return nil
		}
		return putEntry(hosts, id, &e)
	})
	if err == nil {
		grant.Bytes.Store(granted)
	}
	return err
}

// Closed implements Catalog.
func (t *Table) Closed(id wire.ProjectID, grant *Grant, store *persist.Map) {
	t.countWritten(id, grant, store)
}

// countWritten counts the pages that a store has written since the last time, and reports whether the project may write more.
func (t *Table) countWritten(id wire.ProjectID, grant *Grant, store *persist.Map) bool {
	beyond := store.Written() - freeBytes*int64(store.Commits())
	return t.rates.allow(id, max(0, beyond-grant.counted.Swap(beyond)), max(t.cfg.fileBytes(), cmp.Or(t.cfg.TableBytes, t.cfg.DiskBytes)))
}

// freeBytes is the part of each commit that does not count for the write rate. A commit of one small value has some 20 KiB of pages.
const freeBytes = 32 << 10

// oldPagesKept is how long a database keeps pages that were replaced.
const oldPagesKept = 10 * time.Minute

// writeRates bounds the old pages of each project. Without it, a function that rewrites one large value would fill the database for all.
type writeRates struct {
	mu    sync.Mutex
	debts map[wire.ProjectID]writeDebt
	swept time.Time
}

// writeDebt is the written bytes that time has not paid off.
type writeDebt struct {
	bytes float64
	at    time.Time
}

// allow counts written bytes, and reports whether the project may write more. Half of the budget is there at once, and the other half comes
// with time. So a project writes about one budget at most in any oldPagesKept.
func (r *writeRates) allow(id wire.ProjectID, written, budget int64) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	now, half := time.Now(), float64(budget)/2
	left := func(d writeDebt) float64 { return max(0, d.bytes-half*float64(now.Sub(d.at))/float64(oldPagesKept)) }
	if r.debts == nil {
		r.debts = map[wire.ProjectID]writeDebt{}
	}
	if now.Sub(r.swept) > time.Minute {
		maps.DeleteFunc(r.debts, func(_ wire.ProjectID, d writeDebt) bool { return left(d) == 0 })
		r.swept = now
	}
	debt := left(r.debts[id]) + float64(written)
	r.debts[id] = writeDebt{debt, now}
	return debt <= half
}
