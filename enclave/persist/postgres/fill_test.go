package postgres

import (
	"context"
	"errors"
	"strconv"
	"testing"

	"github.com/claviger/claviger/enclave/persist"
)

// inventedStores lists a given number of names.
type inventedStores struct{ total, listed int }

func (s *inventedStores) Stores(_ context.Context, _ string, limit int) ([]string, error) {
	names := make([]string, min(limit, s.total-s.listed))
	for i := range names {
		names[i] = strconv.Itoa(10_000_000 + s.listed) // numbers of one length sort in order
		s.listed++
	}
	return names, nil
}

// A hostile database could list stores forever. The conflict check of Fill must stop with ErrTooLarge.
func TestFillBoundsTheStoresThatItLists(t *testing.T) {
	t.Parallel()
	noConflict := func(string) bool { return false }
	for total, want := range map[int]error{3 * storesPerQuery: nil, maxListedStores + 1: persist.ErrTooLarge} {
		err := checkNoConflict(t.Context(), &inventedStores{total: total}, "shop", noConflict)
		if !errors.Is(err, want) {
			t.Errorf("%d stores: %v, want %v", total, err, want)
		}
	}
}
