package state

import (
	"fmt"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// GovernStates is Govern for a statement that accepts the states of a list: see api.EncodeStates. All registers take theirs, or none does.
type GovernStates struct {
	_      struct{} `cbor:",toarray"`
	Govern Govern
	States []byte // empty: they have come in parts, see StatesPart
}

// OperateStates is Operate for such a statement.
type OperateStates struct {
	_       struct{} `cbor:",toarray"`
	Operate Operate
	States  []byte
}

func (*GovernStates) kind() uint64     { return kindGovernStates }
func (e *GovernStates) needs() uint64  { return needsOfStates(e.States) }
func (*OperateStates) kind() uint64    { return kindOperateStates }
func (e *OperateStates) needs() uint64 { return needsOfStates(e.States) }

func needsOfStates(raw []byte) uint64 {
	if len(raw) == 0 {
		return LevelLongLists
	}
	return LevelQuotas
}

func (e *GovernStates) check() error {
	if err := checkStates(e.States); err != nil {
		return err
	}
	return e.Govern.check()
}

func (e *OperateStates) check() error {
	if err := checkStates(e.States); err != nil {
		return err
	}
	return e.Operate.check()
}

func checkStates(raw []byte) error {
	if len(raw) > api.MaxStates {
		return fmt.Errorf("%w: a list of states of %d bytes, limit %d", ErrEntry, len(raw), api.MaxStates)
	}
	return nil
}

// beside is what comes beside a statement of the operators, which has its hash.
type beside struct {
	recipients []string
	states     []byte
}

var (
	// ErrOneState refuses a list of states below the feature level.
	ErrOneState   = fmt.Errorf("%w: one statement accepts the states of many registers from feature level %d on; update all nodes first", ErrStatement, LevelQuotas)
	errIdleStates = fmt.Errorf("%w: there are states beside it, and it accepts none", ErrStatement)
)

// belongs refuses what a statement does not speak of.
func (b *beside) belongs(body api.AdminBody) error {
	if _, ok := body.(*api.OperatorsChange); !ok && len(b.recipients) > 0 {
		return fmt.Errorf("%w: recipients beside a statement of kind %s", ErrStatement, body.AdminKind())
	}
	if c, ok := body.(*api.RegistersConfirmation); len(b.states) > 0 && (!ok || c.Name != "" || c.Accept.IsZero()) {
		return errIdleStates
	}
	return nil
}

// Try returns nil, or why Apply would reject the statement now. It changes nothing.
//
// Deprecated: use Machine.Plan.
func (e *GovernStates) Try(m *Machine) error {
	_, _, err := m.Plan(e)
	return err
}

// accepts is the hash of the list that the statement accepts, if it is such a statement.
func (e *GovernStates) accepts() (hash [32]byte) {
	if s, err := govern.Parse(e.Govern.Statement); err == nil && s.AcceptsMany() {
		hash = s.Accept
	}
	return hash
}

func (e *OperateStates) accepts() (hash [32]byte) {
	s, err := api.ParseAdmin(e.Operate.Statement)
	if err != nil {
		return hash
	}
	body, err := s.Open()
	if c, ok := body.(*api.RegistersConfirmation); err == nil && ok && c.Name == "" {
		hash = c.Accept
	}
	return hash
}

// governStates keeps a list that came in parts until the statement is carried out, so the next approver's node need not send it again.
func (d *data) governStates(e *GovernStates) (any, error) {
	hash := e.accepts()
	states, err := d.lists.whole(hash, e.States)
	if err != nil {
		return nil, err
	}
	result, err := d.govern(&e.Govern, states)
	if g, _ := result.(Governed); g.Done {
		d.lists = d.lists.without(hash)
	}
	return result, err
}

func (d *data) operateStates(e *OperateStates) (any, error) {
	hash := e.accepts()
	states, err := d.lists.whole(hash, e.States)
	if err != nil {
		return nil, err
	}
	result, err := d.operate(&e.Operate, beside{states: states})
	if err == nil {
		d.lists = d.lists.without(hash)
	}
	return result, err
}

// acceptAll lets registers of a binding take the states of a list. Each state is in place of the version that people have read about, so the list
// counts once. It reports whether all of that has been done.
func (s *registers) acceptAll(id [32]byte, governed bool, epoch, level uint64, w *word) (already bool, err error) {
	list, err := api.OpenStates(w.states, w.accept)
	if err != nil {
		return false, err
	}
	if len(list) > api.MaxAcceptedStates && level < LevelLongLists { // builds of before cannot read it
		return false, fmt.Errorf("%w: one statement accepts more than %d registers from level %d on, and the cluster is at %d; update all nodes first",
			ErrLevel, api.MaxAcceptedStates, LevelLongLists, level)
	}
	already = true
	for i := range list {
		r, _, _ := s.read(id, list[i].Register, governed)
		already = already && r.Confirmed && r.Digest == list[i].State
	}
	if already {
		return true, nil
	}
	s.begin()
	defer s.end()
	for i := range list {
		if err := s.accept(id, list[i].Register, governed, epoch, &word{accept: list[i].State, version: list[i].Version}); err != nil {
			return false, fmt.Errorf("state %d of %d: %w", i+1, len(list), err)
		}
	}
	return false, nil
}
