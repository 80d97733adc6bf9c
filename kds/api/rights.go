package api

import (
	"fmt"
	"slices"
	"strings"
)

// Limits of a team's rights.
const (
	DefaultSecretQuota = 4 << 20  // bytes
	MaxSecretQuota     = 64 << 20 // bytes; also the limit for all teams together
	MaxTeamDomains     = 16
)

// TeamRights sets a team's quota for secrets and its DNS domains. A new statement replaces the team's earlier rights.
// Without a statement, a team has DefaultSecretQuota and no domain.
type TeamRights struct {
	_           struct{} `cbor:",toarray"`
	Name        string   `json:"name,omitempty" since:"12"`
	SecretQuota uint64   `json:"secret_quota,omitempty" since:"12"` // bytes; 0 allows no new secret
	Domains     []string `json:"domains,omitempty" since:"12"`      // sorted; certificates may use these domains and their subdomains
}

// AdminKind returns AdminTeamRights.
func (*TeamRights) AdminKind() string { return AdminTeamRights }

// Check returns an error if a field is invalid.
func (t *TeamRights) Check() error {
	switch {
	case !ValidSlot(t.Name):
		return fmt.Errorf("%w: team %.40q: up to %d of a-z, 0-9 and -", ErrAdmin, t.Name, MaxSlot)
	case t.SecretQuota > MaxSecretQuota || len(t.Domains) > MaxTeamDomains:
		return fmt.Errorf("%w: %d bytes of secrets and %d domains for a team, the limits are %d and %d",
			ErrAdmin, t.SecretQuota, len(t.Domains), MaxSecretQuota, MaxTeamDomains)
	}
	for i, d := range t.Domains {
		if err := CheckDNSName(d); err != nil {
			return fmt.Errorf("%w: %w", ErrAdmin, err)
		}
		if i > 0 && t.Domains[i-1] >= d {
			return fmt.Errorf("%w: the domains of a team must be sorted and distinct", ErrAdmin)
		}
	}
	return nil
}

// Equal reports whether two statements give the same rights to the same team.
func (t *TeamRights) Equal(other TeamRights) bool {
	return t.Name == other.Name && t.SecretQuota == other.SecretQuota && slices.Equal(t.Domains, other.Domains)
}

// MayUse reports whether the team's certificates may contain this DNS name. The name may be a wildcard.
func (t *TeamRights) MayUse(name string) bool {
	for _, d := range t.Domains {
		if name == d || strings.HasSuffix(name, "."+d) {
			return true
		}
	}
	return false
}

// Bounds of ClockLead.Hours.
const (
	DefaultClockLead = 72 // covers a weekend without Intel's service
	MaxClockLead     = 366 * 24
	minClockLead     = 36 // more than a day, because nodes fetch collateral only once a day
)

// ClockLead limits how far a certificate's issue time may be ahead of the newest time that Intel has signed. Sites that import
// collateral by hand need more than DefaultClockLead. Hosts that advance the clocks of a majority of the nodes can postdate
// certificates by up to this lead.
type ClockLead struct {
	_     struct{} `cbor:",toarray"`
	Hours uint64   `json:"hours"`
}

// AdminKind returns AdminClockLead.
func (*ClockLead) AdminKind() string { return AdminClockLead }

// Check returns an error if a field is invalid.
func (c *ClockLead) Check() error {
	if c.Hours < minClockLead || c.Hours > MaxClockLead {
		return fmt.Errorf("%w: a lead of %d hours, write 36 to %d", ErrAdmin, c.Hours, MaxClockLead)
	}
	return nil
}

// TeamUse reports the members and rights of a team, and how much of its quotas it uses; GET /v1/teams/{team}.
type TeamUse struct {
	Rights TeamRights `json:"rights,omitzero" since:"12"`
	Used   uint64     `json:"used,omitempty" since:"12"` // bytes

	// Policies is the limit of the team's policies. The client refuses a reply without it.
	Policies *uint64  `json:"policies,omitempty" since:"17"`
	Created  uint64   `json:"created,omitempty" since:"17"` // the policies that count against the limit
	Members  []string `json:"members,omitempty" since:"17"` // public SSH keys as in a .pub file, without comments

	DNSNames  []DNSClaim `json:"dns_names,omitempty" since:"21"`  // at most 800; only those that are shared or withheld
	DNSLocked bool       `json:"dns_locked,omitempty" since:"21"` // after a restore, the team's policies cannot add a name
}

// DNSClaim says that a policy lists a DNS name for its certificates.
type DNSClaim struct {
	Name       string `json:"name,omitempty" since:"21"` // may be a wildcard
	Policy     string `json:"policy,omitempty" since:"21"`
	SharedWith string `json:"shared_with,omitempty" since:"21"` // another policy that lists an overlapping name
	Withheld   bool   `json:"withheld,omitempty" since:"21"`    // it came with a repair, and the policy gets no certificate yet
}
