package api

import "fmt"

// ReleaseQuotas limit how many keys each node releases in a day, so that no client can flood the transparency log. A whole day's
// quota may be used at once, and it refills evenly.
//
// There are three quotas, and a key release must fit into each one that applies to it. Only the builds that a policy accepts can
// use up the quotas of that policy.
type ReleaseQuotas struct {
	_ struct{} `cbor:",toarray"`
	// Machine limits the keys for one machine. The machine has this quota once for each policy, and once for all constraints
	// together.
	Machine uint64 `json:"machine,omitempty" since:"9"`
	// Binding limits the keys of one constraint or one policy, for all machines together.
	Binding uint64 `json:"binding,omitempty" since:"9"`
	// Constraints limits the keys of all constraints together, because anybody can make up new constraints. It does not apply
	// to policies.
	Constraints uint64 `json:"constraints,omitempty" since:"9"`
}

// DefaultReleaseQuotas are in force until the operators change them. They are enough for 1,000 machines whose app restarts every ten
// seconds. They are also enough for one machine that asks for ten keys a second.
func DefaultReleaseQuotas() ReleaseQuotas {
	return ReleaseQuotas{Machine: 1_000_000, Binding: 10_000_000, Constraints: 20_000_000}
}

// maxReleaseQuota is more than any node releases in a day.
const maxReleaseQuota = 1_000_000_000_000

// AdminKind returns AdminReleases.
func (*ReleaseQuotas) AdminKind() string { return AdminReleases }

// Check returns an error if a field is invalid.
func (q *ReleaseQuotas) Check() error {
	ascending := 1 <= q.Machine && q.Machine <= q.Binding && q.Binding <= q.Constraints
	if !ascending || q.Constraints > maxReleaseQuota {
		return fmt.Errorf(
			"%w: quotas of %d releases for a machine, %d for a constraint or policy, and %d for all constraints: each must be at least 1, at least the previous one, and at most %d",
			ErrAdmin, q.Machine, q.Binding, q.Constraints, uint64(maxReleaseQuota))
	}
	return nil
}

// ReleaseUse is how much of the quota ReleaseQuotas.Constraints a node has used.
type ReleaseUse struct {
	Slot string `json:"slot,omitempty" since:"9"` // identifies the node
	Used uint64 `json:"used,omitempty" since:"9"` // releases of the last day that still count
}
