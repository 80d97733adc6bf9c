package stores

import (
	"context"
	"log/slog"
	"testing"

	"github.com/claviger/claviger/internal/keylife"
	"github.com/claviger/claviger/internal/keylife/keylifetest"
)

// TestRestoredStoresHoldUpARetirement starts an owner twice. The second start finds stores from before the rotation, though the cluster has
// heard that all have moved.
func TestRestoredStoresHoldUpARetirement(t *testing.T) {
	policy, holder := keylifetest.NewPolicy("shop"), keylife.Holder{Kind: keylife.Store, Name: "app/shop"}
	policy.Rotate()
	for start := range 2 {
		keys, moved := policy.Keys(), 0
		if _, err := keys.Refresh(t.Context()); err != nil {
			t.Fatal(err)
		}
		r := &Rotation{
			Keys: keys, Log: slog.New(slog.DiscardHandler),
			Holder: func() (string, error) { return holder.Name, nil },
			List:   func(context.Context) ([]string, error) { return []string{"orders"}, nil },
			Rekey: func(context.Context, string) error {
				if moved++; policy.Retire() == nil {
					t.Errorf("start %d: version 1 is retired while a store moves", start)
				}
				return nil
			},
		}
		if err := r.advance(t.Context()); err != nil || moved != 1 || policy.Holds()[holder] != 2 {
			t.Fatalf("start %d: %d stores have moved, the holds are %v: %v", start, moved, policy.Holds(), err)
		}
	}
}
