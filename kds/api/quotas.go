package api

import "fmt"

// ReleaseQuotas bound how many keys each node releases in a day, so that no client can flood the transparency log. A whole
// day's quota may be used at once, and it refills evenly. Anybody can make up constraints, so all constraints share one
// quota. Each policy has its own quota. Only the builds that the policy accepts can use that quota.
type ReleaseQuotas struct {
	_           struct{} `cbor:",toarray"`
	Machine     uint64   `json:"machine,omitempty" since:"9"`     // to one machine; all constraints count together, and each policy counts separately
	Binding     uint64   `json:"binding,omitempty" since:"9"`     // for one constraint or policy, to all machines
	Constraints uint64   `json:"constraints,omitempty" since:"9"` // for all constraints together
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

// ReleaseUse is how much of its quota for constraints a node has used.
type ReleaseUse struct {
	Slot string `json:"slot,omitempty" since:"9"`
	Used uint64 `json:"used,omitempty" since:"9"` // releases of the last day that still count
}
