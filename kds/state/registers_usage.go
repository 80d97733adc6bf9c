package state

// Used holds a number of rollback registers, and the limit for that number.
type Used struct{ Registers, Limit uint64 }

// RegisterUse returns the number of rollback registers and its limit, for all inline constraints and for all policies.
// Constraints may use half of MaxRegisters. Policies may use whatever the constraints have left.
func (m *Machine) RegisterUse() (constraints, policies Used) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	total := uint64(m.data.registers.live.count)
	inline := m.data.registers.constraintUse.registers
	constraints = Used{Registers: inline, Limit: MaxRegisters / 2}
	policies = Used{Registers: total - inline, Limit: MaxRegisters - inline}
	return constraints, policies
}
