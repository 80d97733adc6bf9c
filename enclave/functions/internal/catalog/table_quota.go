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

// Totals holds the number and the total size of all projects in a Table (a shared database), so that no host has to read all
// their catalog entries.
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
	_, err := records.Read(ctx, t.Store, func(tx *persist.Tx) (bool, error) { return t.checkProjectLimit(tx, id) })
	return err
}

// countNewProject writes an empty entry for a project whose store is about to be created. The project has to count
// against the limit from now on, because its store remains even if the first deployment fails.
func (t *Table) countNewProject(ctx context.Context, id wire.ProjectID) error {
	return t.Store.Update(ctx, func(tx *persist.Tx) error {
		if counted, err := t.checkProjectLimit(tx, id); err != nil || counted {
			return err
		}
		return putEntry(tx, id, &Entry{})
	})
}

// checkProjectLimit returns ErrProjects if a project is new and the limit on the number of projects has been reached. The
// result counted says that the project is not new: it has an entry, and so is already counted.
func (t *Table) checkProjectLimit(tx *persist.Tx, id wire.ProjectID) (counted bool, err error) {
	counted, err = tx.Has(projectKey(prefixEntry, id))
	if err != nil || counted {
		return counted, err
	}
	totals, err := readTotals(tx)
	if err != nil {
		return false, err
	}
	if totals.Projects >= int64(t.cfg.MaxProjects) {
		return false, fmt.Errorf("%w: %d", ErrProjects, t.cfg.MaxProjects)
	}
	return false, nil
}

// Grant is a host's cached view of the quota usage of one open store.
type Grant struct {
	Bytes   atomic.Int64 // the size that the project's entry has reserved in the Table
	counted atomic.Int64 // the written bytes that chargeWritten has already charged
}

// Fits implements Catalog. A project reserves its size rounded up to a power of two. So a host has to update the shared
// catalog only when the project has doubled, or has shrunk to a quarter. A transaction that does not make the store
// larger, such as a deletion, is allowed even if the Table is full. The limit on the write rate applies to every
// transaction.
func (t *Table) Fits(ctx context.Context, id wire.ProjectID, grant *Grant, tx *persist.Tx) error {
	store := tx.Map()
	withinRate := t.chargeWritten(id, grant, store)
	if !withinRate {
		return ErrWriteRate
	}

	newSize := wire.RoundUp(tx.Bytes())
	oldSize := wire.RoundUp(store.Bytes())
	granted := grant.Bytes.Load()
	// Nothing needs to be reserved if the Table has no quota, or if the cached grant matches both sizes. The old size is checked
	// too, because a mismatch there shows that another host has changed the reservation.
	if t.cfg.TableBytes == 0 || (matchesGrant(newSize, granted) && matchesGrant(oldSize, granted)) {
		return nil
	}

	grows := tx.Bytes() > store.Bytes()
	granted, err := t.reserveBytes(ctx, id, newSize, grows)
	if err != nil {
		return err
	}
	grant.Bytes.Store(granted)
	return nil
}

// matchesGrant reports whether the granted reservation is at least size, and less than four times size.
func matchesGrant(size, granted int64) bool { return size <= granted && size > granted/4 }

// reserveBytes changes the reservation in a project's entry to size, unless it already matches, and returns the resulting
// reservation. It returns ErrTableFull only if the store grows.
func (t *Table) reserveBytes(ctx context.Context, id wire.ProjectID, size int64, grows bool) (granted int64, err error) {
	err = t.Store.Update(ctx, func(hosts *persist.Tx) error {
		e, exists, err := records.Get[Entry](hosts, projectKey(prefixEntry, id))
		granted = e.Bytes
		if err != nil || matchesGrant(size, granted) {
			return err
		}
		totals, err := readTotals(hosts)
		if err != nil {
			return err
		}
		extra := size - granted
		exceedsQuota := extra > 0 && totals.Bytes+extra > t.cfg.TableBytes
		if grows && exceedsQuota {
			return ErrTableFull
		}
		granted = size
		if !exists { // the project is migrating from files, and gets its entry afterwards
			return nil
		}
		e.Bytes = size
		return putEntry(hosts, id, &e)
	})
	return granted, err
}

// Closed implements Catalog.
func (t *Table) Closed(id wire.ProjectID, grant *Grant, store *persist.Map) {
	t.chargeWritten(id, grant, store)
}

// chargeWritten charges the bytes that a store has written since the previous call against the project's write rate. It
// returns true if the project may write more, and false if the project has exceeded the rate.
func (t *Table) chargeWritten(id wire.ProjectID, grant *Grant, store *persist.Map) bool {
	chargeable := store.Written() - freeBytesPerCommit*int64(store.Commits())
	alreadyCharged := grant.counted.Swap(chargeable)
	// The budget is the quota of all projects together (TableBytes, or DiskBytes if that is zero), but at least the disk
	// quota of one project.
	budget := max(t.cfg.maxFileBytes(), cmp.Or(t.cfg.TableBytes, t.cfg.DiskBytes))
	return t.rates.chargeWrite(id, max(0, chargeable-alreadyCharged), budget) // negative if recent commits were below their free part
}

// freeBytesPerCommit is the part of each commit that does not count against the write rate. A commit of one small value
// writes about 20 KiB of pages.
const freeBytesPerCommit = 32 << 10

// oldPagesKept is how long a database keeps pages that were replaced.
const oldPagesKept = 10 * time.Minute

// writeRates limits how fast each project writes, and thereby how many of its replaced pages the database keeps.
// Without it, a function that keeps rewriting one large value would fill the database for all projects.
type writeRates struct {
	mu    sync.Mutex
	debts map[wire.ProjectID]writeDebt
	swept time.Time // when empty buckets were last removed from debts
}

// writeDebt is the level of a project's leaky bucket: the written bytes that had not drained yet at a given time.
type writeDebt struct {
	bytes float64
	at    time.Time
}

// chargeWrite adds the bytes that were written to a project's leaky bucket, and returns true if the project may write more.
// The bucket holds half of the budget, and drains by half of the budget in each period of oldPagesKept. So a project writes
// at most about one budget in any such period.
func (r *writeRates) chargeWrite(id wire.ProjectID, written, budget int64) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := time.Now()
	half := float64(budget) / 2
	remaining := func(d writeDebt) float64 {
		drained := half * float64(now.Sub(d.at)) / float64(oldPagesKept)
		return max(0, d.bytes-drained)
	}
	if r.debts == nil {
		r.debts = map[wire.ProjectID]writeDebt{}
	}
	if now.Sub(r.swept) > time.Minute {
		maps.DeleteFunc(r.debts, func(_ wire.ProjectID, d writeDebt) bool { return remaining(d) == 0 })
		r.swept = now
	}
	debt := remaining(r.debts[id]) + float64(written)
	r.debts[id] = writeDebt{debt, now}
	return debt <= half
}
