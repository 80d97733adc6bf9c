package recovery

import (
	"errors"
	"strings"
	"testing"

	"github.com/claviger/claviger/kds"
	"github.com/claviger/claviger/kds/node/internal/wrapped"
	"github.com/claviger/claviger/kds/state"
)

// What is missing is asked for by its name, where the history knows that: not where the epoch ended before it committed to its root.
func TestMissingRootsAreNamed(t *testing.T) {
	t.Parallel()
	first, err := kds.GenerateSecrets()
	if err != nil {
		t.Fatal(err)
	}
	second, err := first.NextGeneration()
	if err != nil {
		t.Fatal(err)
	}
	ids := second.GenerationIDs()
	for _, c := range []struct {
		committed [][32]byte
		bring     string
	}{{ids, wrapped.File(2, ids[1])}, {ids[:1], wrapped.Pattern}, {nil, wrapped.Pattern}} {
		view := state.View{Generation: 2, GenerationIDs: c.committed}
		if err := checkRootsFit(first, view); !errors.Is(err, ErrRefused) || !strings.Contains(err.Error(), "copy "+c.bring) {
			t.Errorf("generation 1 where 2 is needed, %d ids: %v", len(c.committed), err)
		}
		if err := checkRootsFit(second, view); err != nil {
			t.Errorf("what is needed: %v", err)
		}
	}
}
