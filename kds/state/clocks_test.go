package state

import "testing"

// The host of c sets its clock back, and keeps starting new rounds of clock reports. Nodes a and b must still be able to confirm each other's
// time.
func TestOneHostCannotVoidTheOthersClocks(t *testing.T) {
	t.Parallel()
	m := machineWith(t, genesisEntry(t), collateralEntry(1), admitEntry(), joinEntry("b", 2, 2), joinEntry("c", 3, 3))
	mustApply(t, m, &TellClock{Slot: "a", Time: 9000, Asks: true})
	for _, pair := range [][2]string{{"a", "b"}, {"b", "a"}, {"a", "b"}} {
		mustApply(t, m, &TellClock{Slot: "c", Time: 100, Asks: true})
		mustApply(t, m, &TellClock{Slot: pair[1], Time: 9000})
		if got := m.Authority(pair[0]).AtLeast.Unix(); got != 9000 {
			t.Errorf("%s has confirmed the time 9000, but %s sees %d, want 9000", pair[1], pair[0], got)
		}
	}
	mustApply(t, m, &TellClock{Slot: "c", Time: 9000, Asks: true})
	if got := m.Authority("c").AtLeast; !got.IsZero() {
		t.Errorf("reports from before a node's own have confirmed its clock: %v", got)
	}
}
