package persist

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/claviger/claviger/internal/register"
)

// Other hosts can change a store in a Table, so a transaction begins with a refresh. A refresh reads the store's rollback
// register, and also the Table if the register has changed. For a store in files, see confirm.go.

const (
	maxRefreshBatch        = 1 << 12 // transactions that can share one refresh
	maxConcurrentRefreshes = 2
)

// These are the values of the parameter writes, which says whether the transaction may write.
const (
	forReader = false
	forWriter = true
)

// Instant is a point in this process's logical time. It is a counter, because the host controls the clocks.
type Instant struct{ n uint64 }

var instants atomic.Uint64

// Now returns the present Instant.
func Now() Instant { return Instant{instants.Add(1)} }

type sinceKey struct{}

// Since returns a context for transactions that must see all commits before t, but need no later ones. Such a
// transaction skips the register read if its Map has begun one after t. The zero Instant never skips it.
//
// Use the context for one attempt only, because a retry with it may see the same state again.
func Since(ctx context.Context, t Instant) context.Context {
	return context.WithValue(ctx, sinceKey{}, t)
}

// refreshIfNeeded picks up the commits of other hosts. Transactions that begin at the same time share one refresh. A store in files
// cannot follow another copy, so it only checks that none has committed.
func (m *Map) refreshIfNeeded(ctx context.Context, writes bool) error {
	if m.table() == nil {
		if register.IsDeferred(ctx) {
			return nil
		}
		return m.confirmFiles(ctx, sinceOf(ctx))
	}
	if m.refreshedAfter(sinceOf(ctx)) {
		// A writer of a contended store refreshes anyway. It has waited for another host, so its state is probably
		// outdated.
		contendedWriter := writes && m.table().isContended()
		if !contendedWriter {
			return nil
		}
	}
	_, err := m.refreshes(ctx, writes)
	return err
}

// sinceOf returns the Instant that Since has stored in ctx. If there is none, or it is zero, it returns the present
// Instant.
func sinceOf(ctx context.Context) Instant {
	if since, _ := ctx.Value(sinceKey{}).(Instant); since != (Instant{}) {
		return since
	}
	return Now()
}

// refreshedAfter reports whether the newest known state includes all commits from before t.
func (m *Map) refreshedAfter(t Instant) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.refreshedAt.n > t.n
}

// recordRefresh records that the newest known state includes all commits from before t.
func (m *Map) recordRefresh(t Instant) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.refreshedAt.n = max(m.refreshedAt.n, t.n)
}

// refreshBatch performs one refresh for several transactions. writes[i] is true if transaction i may write.
func (m *Map) refreshBatch(ctx context.Context, writes []bool) ([]struct{}, error) {
	began := Now()
	known, err := m.currentVersion()
	if err != nil {
		return nil, err
	}
	want := versionQuery{minVersion: known.version, readOnly: !slices.Contains(writes, true)}
	v, err := m.table().newestConfirmed(ctx, known, want)
	if err != nil {
		m.queue.noteConfirmed(time.Time{})
		return nil, err
	}
	m.queue.noteConfirmed(time.Now())
	if r, ok := m.register.(*headsRegister); ok && !m.readOnly {
		r.migrateToHeads(ctx, v)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	// A concurrent refresh may already have found a later version.
	renumbered := v.version == m.current.version && v.registered > m.current.registered // the same state has a higher number in the register now
	if v.version > m.current.version || renumbered {
		m.current = v
	}
	m.refreshedAt.n = max(m.refreshedAt.n, began.n)
	return make([]struct{}, len(writes)), nil // one empty result for each transaction
}
