package persist

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
)

// Confirm calls [Map.Confirm] for each open store that has a register, and returns the errors by the store's name. Call it before
// Moment, which would otherwise pin a store whose clone has continued. A closed store is checked when it opens.
func (g *Group) Confirm(ctx context.Context) (failed map[string]error, _ error) {
	g.mu.Lock()
	open := slices.Collect(maps.Keys(g.open))
	g.mu.Unlock()

	var mu sync.Mutex
	failed = map[string]error{}
	err := inParallel(ctx, len(open), func(ctx context.Context, i int) error {
		m := open[i]
		if m.register == nil {
			return nil
		}
		if err := m.Confirm(ctx); err != nil && !errors.Is(err, ErrClosed) {
			mu.Lock()
			defer mu.Unlock()
			failed[m.name] = err
		}
		return nil
	})
	return failed, err
}
