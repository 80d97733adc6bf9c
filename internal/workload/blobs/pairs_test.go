package blobs

import (
	"fmt"
	"testing"
)

func TestRingKeepsABoundedNumberOfPairs(t *testing.T) {
	t.Parallel()
	var s state
	for i := range 2 * maxPairs {
		first := PairID{Name: fmt.Sprint("pair", i), Counter: 1}
		second := PairID{Name: first.Name, Counter: 2}
		s.keepPair(first, remembered[pair]{})
		s.keepPair(second, remembered[pair]{})

		_, hasFirst := s.pairs[first]
		_, hasSecond := s.pairs[second]
		if want := 2 * min(i+1, maxPairs); len(s.pairs) != want || !hasFirst || !hasSecond {
			t.Fatalf("after %d pairs: %d keys, want %d with both of the last pair", i+1, len(s.pairs), want)
		}
	}
}
