package api

import "fmt"

// RegistersDrop removes all registers of a constraint for good, and frees their room. The constraint can never have a register again, so
// its stores stay closed and no host can bring an old state back.
type RegistersDrop struct {
	_          struct{} `cbor:",toarray"`
	Constraint string   `json:"constraint"` // canonical
}

// AdminKind returns AdminDropRegisters.
func (*RegistersDrop) AdminKind() string { return AdminDropRegisters }

// Check reports the first thing wrong.
func (d *RegistersDrop) Check() error {
	if d.Constraint == "" || len(d.Constraint) > MaxConstraint {
		return fmt.Errorf("%w: a constraint of %d bytes", ErrAdmin, len(d.Constraint))
	}
	return nil
}
