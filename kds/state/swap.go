package state

import (
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/derive"
)

// StepRegisters makes steps of registers that arrived together. Each has its own
// result, so that one which is refused harms no other.
type StepRegisters struct {
	_     struct{} `cbor:",toarray"`
	Bases []Basis  // 1 to MaxSteps, distinct
	Steps []RegisterStep
}

// Basis is what it was decided under that somebody may use registers. As with
// Release, a step does not count when any of it has changed since.
type Basis struct {
	_                 struct{} `cbor:",toarray"`
	Epoch             uint64
	NodePolicy        uint64
	CollateralKey     CollateralKey
	CollateralVersion uint64
	Policy            [32]byte // zero for a constraint
	Last              [32]byte // see Policy.Last
}

// RegisterStep is one step of one register.
type RegisterStep struct {
	_       struct{} `cbor:",toarray"`
	Basis   uint64   // place in the list
	Kind    uint64
	Binding [32]byte // see derive.Registers
	Name    [32]byte // see api.RegisterName
	Version uint64
	Digest  [32]byte
	Epoch   uint64 // of StepProve: Register.Epoch as the cluster has said it
}

// The kinds of steps. Numbers are for ever.
const (
	// StepSwap sets the register to a version if it holds the one before.
	StepSwap = 0
	// StepProve sets a register that is not confirmed to what the cluster has said
	// before, if that is newer.
	StepProve = 1
	// StepRemove removes the register for good, if it holds exactly what the step says.
	StepRemove = 2
	// StepDebugSwap is the StepSwap of a debug enclave with a constraint, from LevelDebugRoom on.
	StepDebugSwap = 3
)

// MaxSteps is how many steps an entry has at most.
const MaxSteps = 256

// Stepped is the result of StepRegisters, in the order of the steps.
type Stepped struct{ Results []StepResult }

// StepResult is what became of a step.
type StepResult struct {
	Register Register // as it is now
	// Err is nil, ErrRegister, ErrUnconfirmed, ErrGone, ErrNoRoom, or why the decision
	// is void.
	Err  error
	Void bool // something has changed since the decision: the register was not looked at
}

func (*StepRegisters) kind() uint64 { return kindStepRegisters }

func (e *StepRegisters) needs() uint64 {
	needs := uint64(LevelRegisters)
	for i := range e.Bases {
		needs = max(needs, e.Bases[i].CollateralKey.needs())
	}
	if slices.ContainsFunc(e.Steps, func(s RegisterStep) bool { return s.Kind == StepDebugSwap }) {
		needs = max(needs, LevelDebugRoom)
	}
	return needs
}

func (e *StepRegisters) check() error {
	if len(e.Steps) == 0 || len(e.Steps) > MaxSteps || len(e.Bases) == 0 || len(e.Bases) > len(e.Steps) {
		return fmt.Errorf("%w: %d steps by %d decisions, want 1 to %d", ErrEntry, len(e.Steps), len(e.Bases), MaxSteps)
	}
	for i := range e.Bases {
		if err := e.Bases[i].check(); err != nil {
			return err
		}
	}
	for i := range e.Steps {
		s := &e.Steps[i]
		if s.Basis >= uint64(len(e.Bases)) || s.Kind > StepDebugSwap || s.Version == 0 || s.Binding == [32]byte{} || s.Name == [32]byte{} || (s.Kind == StepProve) != (s.Epoch > 0) {
			return fmt.Errorf("%w: step %d of a register", ErrEntry, i)
		}
	}
	return nil
}

func (b *Basis) check() error {
	if b.Epoch == 0 || b.Epoch > math.MaxUint32 || (b.Policy == [32]byte{}) != (b.Last == [32]byte{}) {
		return fmt.Errorf("%w: a decision without an epoch, or about half a policy", ErrEntry)
	}
	return b.CollateralKey.check()
}

// current returns nil while what a decision was made under is in force.
func (d *data) current(b *Basis) error {
	switch {
	case b.Epoch != d.epoch:
		return ErrEpoch
	case b.NodePolicy != d.nodePolicy:
		return ErrNodePolicy
	case d.uncommitted():
		return ErrUncommitted
	case !d.collateral.current(b.CollateralKey, b.CollateralVersion):
		return ErrCollateral
	case b.Policy == [32]byte{}:
		return nil
	}
	return d.inForce(b.Policy, b.Last)
}

func (d *data) stepRegisters(e *StepRegisters) (any, error) {
	void := make([]error, len(e.Bases))
	for i := range e.Bases {
		void[i] = d.current(&e.Bases[i])
	}
	d.registers.atLevel(d.level)
	if len(e.Steps) > 1 { // one alone has nothing to share
		d.registers.begin()
		defer d.registers.end()
	}
	out := Stepped{make([]StepResult, len(e.Steps))}
	for i := range e.Steps {
		s, r := &e.Steps[i], &out.Results[i]
		if r.Err = void[s.Basis]; r.Err != nil {
			r.Void = true
		} else {
			r.Register, r.Err = d.registers.step(s, e.Bases[s.Basis].Policy != [32]byte{}, d.epoch)
		}
	}
	return out, nil
}

// confirmConstraint takes the operators' word on the registers of a constraint, or of all constraints.
func (d *data) confirmConstraint(b *api.RegistersConfirmation, states []byte) error {
	if b.Name == "" && !b.Accept.IsZero() && d.level < LevelQuotas { // builds of before cannot read it
		return ErrOneState
	}
	if b.Constraint == "" {
		d.registers.assured = d.epoch
		return nil
	}
	next, _, err := d.confirmed(derive.Constraint(b.Constraint), &word{b.Name, b.Accept, b.Version, states}, false)
	if err != nil {
		return fmt.Errorf("%w: %w", ErrStatement, err)
	}
	d.registers = next
	return nil
}

// beginning returns the registers with a new policy among them. After a recovery that
// lost entries the same policy may have been there before, with registers, and its creation
// is in the host's hands. Only one that was signed since is new.
func (d *data) beginning(policy [32]byte, signed uint64) registers {
	if d.level < LevelCreationEpoch {
		signed = d.registers.assured // builds of before go by the operators' word on all constraints
	}
	if d.registers.lost == 0 || signed < d.registers.lost {
		return d.registers
	}
	next, _, err := d.confirmed(derive.Policy(policy), new(word), true)
	if err != nil { // there is no room: its approvers confirm them when there is
		return d.registers
	}
	return next
}

// word is what people say of the registers of a binding, or of one with a name.
type word struct {
	name    string
	accept  [32]byte // the state that the register shall take; zero: what it holds is right; without a name: hash of states
	version uint64   // in place of this one
	states  []byte   // see api.EncodeStates
}

// confirmed returns the registers after people have given their word on those of a
// binding, and whether they are like that already. Keys of a constraint
// that accepts debug enclaves are in a realm of their own, and so are its registers.
func (d *data) confirmed(b derive.Binding, w *word, governed bool) (next registers, already bool, err error) {
	m, err := api.ParseManifest(d.manifest)
	if err != nil {
		return next, false, err
	}
	debug := !governed && slices.Contains(strings.Fields(b.Text), "SEC:INSECURE")
	id, err := derive.Registers(derive.RealmOf(m.Root.Simulated, debug), b)
	if err != nil {
		return next, false, err
	}
	next = d.registers
	next.atLevel(d.level)
	if w.name == "" && w.accept != [32]byte{} {
		already, err = next.acceptAll(id, governed, d.epoch, d.level, w)
		return next, already, err
	}
	h, _ := next.holder(id, governed)
	already = next.vouched(&h) >= next.lost
	var hash [32]byte
	if w.name != "" {
		hash = api.RegisterName(w.name)
		r, _, _ := next.read(id, hash, governed)
		already = r.Confirmed && (w.accept == [32]byte{} || w.accept == r.Digest)
	}
	if already {
		return next, true, nil
	}
	if w.accept != [32]byte{} {
		return next, false, next.accept(id, hash, governed, d.epoch, w)
	}
	return next, false, next.confirm(id, hash, governed, d.epoch)
}
