package nodesetup

import "testing"

func TestNoSpareKeyWarning(t *testing.T) {
	for _, c := range []struct {
		threshold uint64
		keys      int
		warns     bool
	}{{1, 1, false}, {1, 2, false}, {2, 2, true}, {2, 3, false}, {3, 3, true}} {
		if got := NoSpareKeyWarning(c.threshold, c.keys); (got != nil) != c.warns {
			t.Errorf("%d of %d: got %q, want a warning: %t", c.threshold, c.keys, got, c.warns)
		}
	}
}
