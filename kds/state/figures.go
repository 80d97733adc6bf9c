package state

// Used is how many registers there are, and how many there may be.
type Used struct{ Registers, Limit uint64 }

// RegisterUse returns what constraints and policies have taken of the room for registers.
func (m *Machine) RegisterUse() (constraints, policies Used) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	all, inline := m.d.registers.usedBy(true).registers, m.d.registers.usedBy(false).registers
	return Used{inline, MaxRegisters / 2}, Used{all - inline, MaxRegisters - inline}
}
