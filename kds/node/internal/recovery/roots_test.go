package recovery

import (
	"errors"
	"strings"
	"testing"

	"github.com/claviger/claviger/kds"
	"github.com/claviger/claviger/kds/node/internal/wrapped"
	"github.com/claviger/claviger/kds/state"
)

// The error names the exact file of missing roots if the history has committed their id, and otherwise the pattern of such
// files.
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
			t.Errorf("generation 1 where 2 is needed, %d ids: %v, want advice to copy %s", len(c.committed), err, c.bring)
		}
		if err := checkRootsFit(second, view); err != nil {
			t.Errorf("the matching roots: %v, want no error", err)
		}
	}
}
