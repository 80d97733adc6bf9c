package persist

import (
	"context"
	"slices"
	"sync/atomic"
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
	if since, _ := ctx.Value(sinceKey{}).(Instant); since != (Instant{}) {
		m.mu.Lock()
		fresh := m.looked.n > since.n
		m.mu.Unlock()
		if fresh && !(writes && m.table().rivals()) { // a writer that has waited for another host knows that there is news
			return nil
		}
	}
	_, err := m.looks.Call(ctx, writes)
	return err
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
		return nil, err
	}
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
