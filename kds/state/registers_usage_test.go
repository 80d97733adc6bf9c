package state

import "testing"

func TestRegisterUseOfAnEmptyMachine(t *testing.T) {
	t.Parallel()
	m := New()
	if c, p := m.RegisterUse(); c != (Used{0, MaxRegisters / 2}) || p != (Used{0, MaxRegisters}) {
		t.Errorf("register use = %v for constraints and %v for policies, want 0 of half and of all the capacity", c, p)
	}
}
