package state

import (
	"reflect"

	"github.com/claviger/claviger/kds/api"
)

// Plan tries an entry with a signed statement on a copy of the state. It returns the result that Apply would give now, and
// the entries to commit, in order. The last of them contains the statement.
//
// The list of a GovernStates or OperateStates may be too long for one entry. Then the entries begin with the parts that are
// not stored yet.
//
// If the signatures change nothing, Plan returns no entry. Anybody can read signatures from a policy and send them again,
// and that must not fill the Raft log.
func (m *Machine) Plan(e Entry) (result any, entries []Entry, err error) {
	if _, ok := e.(*AuditedReleases); ok { // only Apply may append to a trail
		return nil, nil, ErrStatement
	}
	m.mu.RLock()
	before := m.data // a shallow copy is enough, because shared data never changes
	m.mu.RUnlock()
	after := before
	result, err = after.applyEntry(e, m.knownLevel)
	if err != nil {
		return nil, nil, err
	}
	if g, ok := result.(Governed); ok && samePolicyAndRegisters(&before, &after, g.Policy) {
		return result, nil, nil
	}

	switch e := e.(type) {
	case *GovernStates:
		if len(e.States) > api.MaxStates {
			parts := before.partialLists.missingParts(e.listHash(), e.States)
			return result, append(parts, &GovernStates{Govern: e.Govern}), nil
		}
	case *OperateStates:
		if len(e.States) > api.MaxStates {
			parts := before.partialLists.missingParts(e.listHash(), e.States)
			return result, append(parts, &OperateStates{Operate: e.Operate}), nil
		}
	}
	return result, []Entry{e}, nil
}

// samePolicyAndRegisters reports whether two states have the same registers, and the same record of one policy. The
// comparison is cheap, because DeepEqual skips the memory that the two states share.
func samePolicyAndRegisters(before, after *data, policy [32]byte) bool {
	if !reflect.DeepEqual(before.registers, after.registers) {
		return false
	}
	oldPolicy, _ := before.policies.get(policy)
	newPolicy, _ := after.policies.get(policy)
	return reflect.DeepEqual(oldPolicy, newPolicy)
}
