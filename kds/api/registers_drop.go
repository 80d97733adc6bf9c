package api

import (
	"bytes"
	"fmt"
)

// RegistersDrop removes all rollback registers of a constraint permanently, and frees the capacity that they use. The constraint
// can never have a register again. So its stores can no longer be opened, and no host can roll them back to an old state.
type RegistersDrop struct {
	_          struct{} `cbor:",toarray"`
	Constraint string   `json:"constraint"` // canonical
}

// AdminKind returns AdminDropRegisters.
func (*RegistersDrop) AdminKind() string { return AdminDropRegisters }

// Check returns an error if a field is invalid.
func (d *RegistersDrop) Check() error {
	if d.Constraint == "" || len(d.Constraint) > MaxConstraint {
		return fmt.Errorf("%w: a constraint of %d bytes", ErrAdmin, len(d.Constraint))
	}
	return nil
}

// MaxBindings is the maximum number of bindings in one BindingsDrop or BindingList. A binding is the constraint or policy
// that registers belong to.
const MaxBindings = 1024

// BindingsDrop is like RegistersDrop, but names constraints by id. Operators use it if they do not know a constraint's text. They get
// the ids from a BindingList.
type BindingsDrop struct {
	_   struct{} `cbor:",toarray"`
	IDs []ID     `json:"ids"` // sorted, distinct
}

// AdminKind returns AdminDropBindings.
func (*BindingsDrop) AdminKind() string { return AdminDropBindings }

// Check returns an error if a field is invalid.
func (d *BindingsDrop) Check() error {
	if len(d.IDs) == 0 || len(d.IDs) > MaxBindings {
		return fmt.Errorf("%w: %d bindings, write 1 to %d", ErrAdmin, len(d.IDs), MaxBindings)
	}
	for i := 1; i < len(d.IDs); i++ {
		if bytes.Compare(d.IDs[i-1][:], d.IDs[i][:]) >= 0 {
			return fmt.Errorf("%w: the ids of bindings must be sorted and distinct", ErrAdmin)
		}
	}
	return nil
}

// BindingsRequest asks which constraints have registers; POST /v1/registers/bindings. The cluster knows only their hashes.
type BindingsRequest struct {
	After ID `json:"after,omitzero" since:"12"` // BindingList.Next of the previous page
}

// Check returns nil.
func (*BindingsRequest) Check() error { return nil }

// BindingList is a page of the constraints that have registers, or have removed some. It is sorted by id.
type BindingList struct {
	Bindings []Binding `json:"bindings,omitempty" since:"12"`
	Next     ID        `json:"next,omitzero" since:"12"` // zero on the last page
}

// Binding reports how many registers one constraint uses.
type Binding struct {
	ID        ID     `json:"id,omitzero" since:"12"`      // see derive.Registers
	Number    uint64 `json:"number,omitempty" since:"12"` // constraints are numbered from 1, in the order of their first use of a register
	Registers uint64 `json:"registers,omitempty" since:"12"`
	Removed   uint64 `json:"removed,omitempty" since:"12"`
	Debug     bool   `json:"debug,omitempty" since:"12"` // it accepts debug enclaves
}
