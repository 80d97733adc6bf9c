package app

import (
	"fmt"
	"slices"
	"testing"
)

// A program that asks for 100 maps in turn waits for the cluster nine times, in whichever order it asks.
func TestMapsOpenInBoundedBatches(t *testing.T) {
	t.Parallel()
	var wanted []string
	for i := range 100 {
		wanted = append(wanted, fmt.Sprint("map", i))
	}
	var q mapsAhead
	closed := slices.Sorted(slices.Values(wanted))
	waits := 0
	for _, name := range wanted {
		if !slices.Contains(closed, name) {
			continue
		}
		batch := q.nextBatch(name, func() []string { return slices.Clone(closed) })
		if len(batch) > mapsAtOnce || (waits < mapsInTurn && batch != nil) {
			t.Errorf("call %d opens %d maps", waits+1, len(batch))
		}
		closed = slices.DeleteFunc(closed, func(other string) bool { return other == name || slices.Contains(batch, other) })
		waits++
	}
	if waits != 9 {
		t.Errorf("waited %d times, want 9", waits)
	}
	if batch := q.nextBatch("new", nil); batch != nil {
		t.Errorf("a new map opens %q with it, want none", batch)
	}
}
