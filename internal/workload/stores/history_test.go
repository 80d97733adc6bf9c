package stores

import (
	"errors"
	"testing"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// The key moves from version v to the next when the store reaches state 10·v. The nine changes take three registers. A second change at
// the same state is ignored, and VersionAt returns 0 for a state from the last change on.
func TestHistory(t *testing.T) {
	t.Parallel()
	var pages [3]persisttest.Register
	h := History(func(page int) (persist.Register, error) { return &pages[page], nil })
	for v := uint64(1); v <= 9; v++ {
		if err := errors.Join(h.Add(t.Context(), Change{10 * v, v}), h.Add(t.Context(), Change{10 * v, 77})); err != nil {
			t.Fatal(err)
		}
	}
	changes, err := h.Read(t.Context())
	if err != nil || len(changes) != 9 {
		t.Fatalf("Read = %v, %v; want nine changes", changes, err)
	}
	for state, want := range map[uint64]uint64{1: 1, 9: 1, 10: 2, 39: 4, 40: 5, 89: 9, 90: 0} {
		if got := VersionAt(changes, state); got != want {
			t.Errorf("state %d has version %d, want %d", state, got, want)
		}
	}
	if err := h.Add(t.Context(), Change{100, 1 << versionBits}); !errors.Is(err, persist.ErrTooLarge) {
		t.Errorf("a version that does not fit: %v", err)
	}
}
