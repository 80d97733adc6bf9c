package state

import (
	"errors"
	"fmt"
	"slices"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

const (
	maxUnlockedTeamsSize = 16 + MaxTeams*(2+api.MaxSlot) // bytes of their encoding
	withheldNameSize     = 256                           // bytes that a policy is charged for a withheld name
	maxShownClaims       = 800                           // so that the reply about a team stays within api.MaxReplyBody
)

// ErrDNSName refuses a document with a new DNS name that belongs, or may belong, to another policy.
var ErrDNSName = errors.New("state: a DNS name belongs to one policy")

// dnsNamesFor returns what decides whether a team may add a name. It has the claims of all teams, because their domains can
// overlap. A name outside its team's domains is in no certificate, and does not count. So the operators can free a name.
func (d *data) dnsNamesFor(team string) *api.TeamUse {
	use := &api.TeamUse{Rights: d.rightsOf(team), DNSLocked: d.areNamesLocked(team)}
	_ = d.policies.forEach(func(p *Policy) error {
		rights := d.rightsOf(p.teamName())
		if len(rights.Domains) == 0 {
			return nil
		}
		for _, name := range govern.ClaimedDNSNames(p.InForce.Statement) {
			if rights.MayUse(name) {
				withheld := slices.Contains(p.repair.WithheldNames, name)
				use.DNSNames = append(use.DNSNames, api.DNSClaim{Name: name, Policy: p.Name, PolicyID: p.ID, Withheld: withheld})
			}
		}
		return nil
	})
	return use
}

// areNamesLocked reports whether a team takes no new name. The nodes cannot know whether a lost policy has yet to return.
func (d *data) areNamesLocked(team string) bool {
	return d.level >= LevelDNSNames && d.holds.lossEpoch > 0 && !slices.Contains(d.unlockedTeams, team)
}

// claimDNSNames checks the names that a statement adds to a policy, and returns the policy's withheld names after it. inForce is
// nil for a creation.
//
// An unconfirmed policy may add any name, because its repair brings back keys and revocations, and must not fail. But any member
// of a team can make a statement look lost, so such a name is withheld.
func (d *data) claimDNSNames(p *Policy, inForce, next *govern.Document) (withheld []string, err error) {
	if d.level < LevelDNSNames {
		return nil, nil
	}
	listed := next.Certificates.Names()
	withheld = slices.DeleteFunc(slices.Clone(p.repair.WithheldNames), func(name string) bool { return !slices.Contains(listed, name) })
	added := next.Certificates.Beyond(inForce)
	if len(added) == 0 || !d.policyConfirmed(p) {
		return orNil(append(withheld, added...)), nil
	}
	if err := d.dnsNamesFor(p.teamName()).CheckNewDNSNames(p.ID, added); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrDNSName, err)
	}
	return orNil(withheld), nil
}

// changeRights applies the operators' statement. One that changes nothing unlocks the team's names. No other does, because the
// operators repeat their lost statements before the approvers repeat theirs.
func (d *data) changeRights(r *api.TeamRights) error {
	unlocks := d.level >= LevelDNSNames && r.Equal(d.rightsOf(r.Name))
	if err := d.setRights(r); err != nil || !unlocks {
		return err
	}
	if d.areNamesLocked(r.Name) {
		d.unlockedTeams = append(slices.Clone(d.unlockedTeams), r.Name)
	}
	use := d.dnsNamesFor(r.Name)
	before := d.policies
	return before.forEach(func(p *Policy) error {
		if len(p.repair.WithheldNames) == 0 || p.teamName() != r.Name {
			return nil
		}
		next := *p
		isFree := func(name string) bool { return use.Rival(p.ID, name) == nil }
		next.repair.WithheldNames = orNil(slices.DeleteFunc(slices.Clone(p.repair.WithheldNames), isFree))
		d.policies.usedBytes += next.size() - p.size()
		d.policies.byID.put(p.ID[:], &next)
		return nil
	})
}

// WithheldNames returns the DNS names that a repair has added, and that the operators have not unlocked. The list is read only.
func (p *Policy) WithheldNames() []string { return p.repair.WithheldNames }

// DNSNames returns the claims that concern a team's domains, and whether the team's names are locked.
func (m *Machine) DNSNames(team string) (claims []api.DNSClaim, locked bool) {
	d := m.frozenData()
	if len(d.rightsOf(team).Domains) == 0 {
		return nil, false
	}
	use := d.dnsNamesFor(team)
	for _, c := range use.DNSNames {
		overlaps := func(domain string) bool { return api.DNSNamesOverlap(domain, c.Name) }
		if len(claims) < maxShownClaims && (use.Rights.MayUse(c.Name) || slices.ContainsFunc(use.Rights.Domains, overlaps)) {
			claims = append(claims, c)
		}
	}
	return claims, use.DNSLocked
}
