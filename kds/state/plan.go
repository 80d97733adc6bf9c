package state

import (
	"reflect"

	"github.com/claviger/claviger/kds/api"
)

// Plan tries a statement on a copy of the state. It returns what Apply would say now, and the entries to commit one after another. The last
// entry is the statement.
//
// The list of a GovernStates or OperateStates may be too long for an entry. Then those of its parts that the state lacks come first. There are no
// entries for signatures that change nothing, because everybody can read them in a policy and send them again.
func (m *Machine) Plan(e Entry) (result any, entries []Entry, err error) {
	m.mu.RLock()
	before := m.d // a value: nothing that it leads to changes
	m.mu.RUnlock()
	after := before
	if result, err = after.apply(e, m.level); err != nil {
		return nil, nil, err
	}
	if g, ok := result.(Governed); ok && reflect.DeepEqual(after.registers, before.registers) { // it skips what the two share
		was, _ := before.governed.get(g.Policy)
		if now, _ := after.governed.get(g.Policy); reflect.DeepEqual(was, now) {
			return result, nil, nil
		}
	}
	switch e := e.(type) {
	case *GovernStates:
		if len(e.States) > api.MaxStates {
			return result, append(before.lists.missing(e.accepts(), e.States), &GovernStates{Govern: e.Govern}), nil
		}
	case *OperateStates:
		if len(e.States) > api.MaxStates {
			return result, append(before.lists.missing(e.accepts(), e.States), &OperateStates{Operate: e.Operate}), nil
		}
	}
	return result, []Entry{e}, nil
}
