package persist

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"time"
)

// Other hosts change a store in a Table. So a transaction begins with a look: a question to the register, and to the Table if there is news.

// maxLooks is how many transactions share one look.
const maxLooks = 1 << 12

// Instant is a point in the life of this process. It is counted, because the host sets the clocks.
type Instant struct{ n uint64 }

var instants atomic.Uint64

// Now returns the present Instant.
func Now() Instant { return Instant{instants.Add(1)} }

type sinceKey struct{}

// Since returns a context for transactions that must see all commits from before an Instant, and need no later ones. Such a transaction
// saves a question to the register if its Map has asked after that Instant. The zero Instant saves nothing.
//
// Use it for one try only: a transaction that begins again with this context may find the same state.
func Since(ctx context.Context, t Instant) context.Context {
	return context.WithValue(ctx, sinceKey{}, t)
}

// refresh takes over what other hosts have committed before. Transactions that begin at the same time share one look.
func (m *Map) refresh(ctx context.Context, writes bool) error {
	if m.table() == nil {
		return nil
	}
	if m.lookedAfter(sinceOf(ctx)) && !(writes && m.table().rivals()) { // a writer that has waited for another host knows that there is news
		return nil
	}
	_, err := m.looks.Call(ctx, writes)
	return err
}

// sinceOf returns the Instant of Since, or the present one.
func sinceOf(ctx context.Context) Instant {
	if since, _ := ctx.Value(sinceKey{}).(Instant); since != (Instant{}) {
		return since
	}
	return Now()
}

// lookedAfter reports whether the newest known state has all commits from before an Instant.
func (m *Map) lookedAfter(t Instant) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.looked.n > t.n
}

func (m *Map) noteLook(began Instant) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.looked.n = max(m.looked.n, began.n)
}

// look is one look for several transactions, of which some may write.
func (m *Map) look(ctx context.Context, writes []bool) ([]struct{}, error) {
	began := Now()
	known, err := m.newest()
	if err != nil {
		return nil, err
	}
	want := wanted{least: known.version, reads: !slices.Contains(writes, true)}
	v, err := m.table().newest(ctx, known, want)
	if err != nil {
		m.queue.noteConfirmed(time.Time{})
		return nil, err
	}
	m.queue.noteConfirmed(time.Now())
	if r, ok := m.register.(*gathered); ok && !m.readOnly {
		r.move(ctx, v)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if v.version > m.now.version || v.version == m.now.version && v.registered > m.now.registered { // another reader may have come further
		m.now = v
	}
	m.looked.n = max(m.looked.n, began.n)
	return make([]struct{}, len(writes)), nil
}

// Confirm asks the register whether the open store is still the newest. A store in files does not ask that for transactions that only read. So it
// does not notice by itself that a copy of its files has gone on elsewhere. If one has, the Map stops with ErrConflict.
func (m *Map) Confirm(ctx context.Context) error {
	if m.register == nil {
		return fmt.Errorf("%w: the store has no Register", ErrOptions)
	}
	if m.table() != nil { // each transaction asks
		return nil
	}
	same := func() (bool, error) {
		v, err := m.newest()
		if err != nil {
			return false, err
		}
		_, digest, err := read(ctx, m.register, receiptOf(m.register))
		return digest == v.digest, err
	}
	if ok, err := same(); ok || err != nil {
		return err
	}
	select { // a commit of this Map may have come between
	case <-m.write:
		defer func() { m.write <- struct{}{} }()
	case <-ctx.Done():
		return ctx.Err()
	}
	if err := m.queue.drain(ctx); err != nil {
		return err
	}
	if ok, err := same(); ok || err != nil || m.table() != nil {
		return err
	}
	return m.fail(fmt.Errorf("%w: the register holds another state", ErrConflict))
}
