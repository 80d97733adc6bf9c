package clusterstatus

import (
	"slices"
	"strings"
	"testing"
)

// Each case gives the seconds by which the clocks of a, b and c are ahead, and the nodes that may then stop.
func TestMayStopWithWrongClocks(t *testing.T) {
	t.Parallel()
	for ahead, allowed := range map[[3]int64]string{
		{-119, 119, 0}: "abc", {0, 0, -360}: "abc", {-360, 0, 0}: "a", {0, -120, 120}: "", {-360, -360, -360}: "",
	} {
		c := healthyView(3)
		for i := range ahead {
			c.Health[i].ClockAhead = ahead[i]
		}
		for _, m := range c.Members {
			if stop, err := MayStop(c, m.Slot, 1); err != nil || stop.May != strings.Contains(allowed, m.Slot) || (!stop.May && stop.Reason != stopClocks) {
				t.Errorf("clocks %v: MayStop(%s) = %+v, %v; want only %q to be allowed, and the clocks as the reason", ahead, m.Slot, stop, err, allowed)
			}
		}
		var out strings.Builder
		c.Write(&out)
		if strings.Contains(out.String(), "WRONG CLOCK: 6m0s behind") != slices.Contains(ahead[:], -360) {
			t.Errorf("clocks %v: want WRONG CLOCK exactly if a clock is 6 minutes behind, got:\n%s", ahead, &out)
		}
	}
}
