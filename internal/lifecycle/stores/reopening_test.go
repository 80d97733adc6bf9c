package stores

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"testing"

	"github.com/claviger/claviger/enclave/persist"
)

// fixedRegister answers each Read with its error.
type fixedRegister struct {
	persist.Register
	err error
}

func (r *fixedRegister) Read(context.Context) (uint64, [32]byte, error) { return 0, [32]byte{}, r.err }

// After a recovery that lost entries, registers are unconfirmed. Check then opens each store once, and retries only those that failed.
func TestRunningWorkloadOpensEachStoreOnceAfterALoss(t *testing.T) {
	unused := new(fixedRegister)
	opened := map[string]int{}
	r := &Reopening{
		Unused: unused, Log: slog.New(slog.DiscardHandler),
		Holder: func() (string, error) { return "app/shop", nil },
		List:   func(context.Context) ([]string, error) { return []string{"flaky", "sound"}, nil },
		Open: func(_ context.Context, store string) error {
			opened[store]++
			if store == "flaky" && opened[store] == 1 {
				return persist.ErrLocked
			}
			return nil
		},
	}
	for _, step := range []struct {
		when   string
		answer error          // the result of reading the unused register
		want   map[string]int // the attempts to open each store so far
	}{
		{"before the loss", nil, nil},
		{"during the outage", errors.New("no quorum"), nil},
		{"after the recovery", persist.ErrUnconfirmed, map[string]int{"flaky": 1, "sound": 1}},
		{"after a failure", persist.ErrUnconfirmed, map[string]int{"flaky": 2, "sound": 1}},
		{"when all is done", persist.ErrUnconfirmed, map[string]int{"flaky": 2, "sound": 1}},
		{"after the confirmation", nil, map[string]int{"flaky": 2, "sound": 1}},
		{"after a second loss", persist.ErrUnconfirmed, map[string]int{"flaky": 3, "sound": 2}},
	} {
		unused.err = step.answer
		r.Check(t.Context())
		if !maps.Equal(opened, step.want) {
			t.Errorf("%s: opened %v, want %v", step.when, opened, step.want)
		}
	}
}
