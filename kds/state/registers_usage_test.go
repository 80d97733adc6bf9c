package state

import "testing"

func TestRegisterUseOfAnEmptyMachine(t *testing.T) {
	t.Parallel()
	m := New()
	if c, p := m.RegisterUse(); c != (Used{0, MaxRegisters / 2}) || p != (Used{0, MaxRegisters}) {
		t.Errorf("%v, %v", c, p)
	}
}
