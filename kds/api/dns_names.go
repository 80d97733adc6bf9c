package api

import (
	"fmt"
	"slices"
	"strings"
)

// DNSClaim says that a policy lists a DNS name for its certificates.
type DNSClaim struct {
	Name     string `json:"name,omitempty" since:"21"` // may be a wildcard
	Policy   string `json:"policy,omitempty" since:"21"`
	PolicyID ID     `json:"policy_id,omitzero" since:"21"`
	Withheld bool   `json:"withheld,omitempty" since:"21"` // it came with a repair, and the policy gets no certificate yet
}

// DNSNamesOverlap reports whether certificates for a and b can be valid for the same host. A wildcard stands for one label
// (RFC 9525, section 6.3). Both names must be in lower case and have no last dot, as in a policy.
func DNSNamesOverlap(a, b string) bool {
	labelA, parentA, _ := strings.Cut(a, ".")
	labelB, parentB, _ := strings.Cut(b, ".")
	return parentA == parentB && (labelA == labelB || labelA == "*" || labelB == "*")
}

// Rival returns another policy's claim that overlaps a name, or nil.
func (t *TeamUse) Rival(policy ID, name string) *DNSClaim {
	at := slices.IndexFunc(t.DNSNames, func(c DNSClaim) bool { return c.PolicyID != policy && DNSNamesOverlap(c.Name, name) })
	if at < 0 {
		return nil
	}
	return &t.DNSNames[at]
}

// CheckNewDNSNames returns nil if a policy of the team may add these names.
func (t *TeamUse) CheckNewDNSNames(policy ID, names []string) error {
	for _, name := range names {
		if rival := t.Rival(policy, name); rival != nil {
			return fmt.Errorf("the DNS name %s is taken, because the policy %s lists %s.\n"+
				"Choose another name, or ask the approvers of that policy to remove theirs", name, rival.Policy, rival.Name)
		}
		if t.DNSLocked {
			return fmt.Errorf("a restore may have lost the owner of the DNS name %s.\n"+
				"Once the policies are repaired, the operators allow new names with 'claviger cluster rights %s --unlock-names'", name, t.Rights.Name)
		}
	}
	return nil
}
