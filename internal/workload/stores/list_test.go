package stores

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"testing"

	"github.com/claviger/claviger/enclave/persist"
)

// crowdedTable lists a number of stores that sort just before "shop", and then that store.
type crowdedTable struct {
	persist.Table
	others int
}

func (c crowdedTable) Snapshot(context.Context) (persist.Snapshot, error) {
	return &crowdedSnapshot{others: c.others}, nil
}

type crowdedSnapshot struct {
	persist.Snapshot
	others, listed int
}

func (*crowdedSnapshot) Close() {}

func (s *crowdedSnapshot) Stores(_ context.Context, _ string, limit int) ([]string, error) {
	if s.listed == s.others {
		return []string{"shop", "zoo"}, nil
	}
	names := make([]string, min(limit, s.others-s.listed))
	for i := range names {
		names[i] = "shoe" + strconv.Itoa(10_000_000+s.listed) // numbers of one length sort in order
		s.listed++
	}
	return names, nil
}

func TestInTableBoundsTheNamesThatItSkips(t *testing.T) {
	t.Parallel()
	names, err := InTable(t.Context(), crowdedTable{others: 3 * listPageSize}, "shop")
	if err != nil || !slices.Equal(names, []string{"shop"}) {
		t.Errorf("after three pages of other stores: %v, %v; want [shop]", names, err)
	}
	_, err = InTable(t.Context(), crowdedTable{others: maxSkippedNames + 1}, "shop")
	if !errors.Is(err, persist.ErrTooLarge) {
		t.Errorf("after too many other stores: %v; want ErrTooLarge", err)
	}
}
