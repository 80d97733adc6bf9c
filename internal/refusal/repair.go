package refusal

import (
	"errors"

	"github.com/claviger/claviger/internal/register"
	"github.com/claviger/claviger/kds/api"
)

// Repair says what a request waits for after a recovery that lost entries.
type Repair int

const (
	// NoRepair is the result for all other errors, such as that of a silent cluster.
	NoRepair Repair = iota
	// Confirmation means that this request waits until people have confirmed the policy or the constraint. Others may succeed.
	Confirmation
	// Reopening means that the policy is closed, so that every request waits for its approvers.
	Reopening
)

// RepairOf tells a cluster that refuses a request until its repair from one that does not answer. A client repeats its request to
// a closed policy until the deadline, so a timeout alone proves no outage.
func RepairOf(err error) Repair {
	switch {
	case errors.Is(err, &api.Problem{Code: api.CodeClosed}):
		return Reopening
	case errors.Is(err, &api.Problem{Code: api.CodeUnconfirmed}), errors.Is(err, register.ErrUnconfirmed):
		return Confirmation
	}
	return NoRepair
}
