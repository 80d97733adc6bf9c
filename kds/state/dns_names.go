package state

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

const (
	maxDNSLockSize   = 16 + MaxTeams*(2+api.MaxSlot) // bytes of its encoding
	withheldNameSize = 256                           // bytes that a policy is charged for a withheld name
	maxShownClaims   = 800                           // so that the reply about a team stays within api.MaxReplyBody
)

// ErrDNSName refuses a document with a new DNS name that belongs, or may belong, to another policy.
var ErrDNSName = errors.New("state: a DNS name belongs to one policy")

// dnsLock says which teams take no new name after a loss. The nodes cannot know whether a lost policy has yet to return.
type dnsLock struct {
	_     struct{} `cbor:",toarray"`
	All   bool     // until the operators first unlock a team, because they may yet repeat a lost team or domain
	Teams []string // from then on, those that had a domain at that time
}

func (l *dnsLock) covers(team string) bool { return l.All || slices.Contains(l.Teams, team) }

// eachDNSClaim visits the names of all teams, because their domains can overlap. A name outside its team's domains is in no
// certificate, and does not count. So the operators can free a name.
func (d *data) eachDNSClaim(visit func(p *Policy, name string)) {
	_ = d.policies.forEach(func(p *Policy) error {
		rights := d.rightsOf(p.teamName())
		if len(rights.Domains) == 0 {
			return nil
		}
		for _, name := range govern.ClaimedDNSNames(p.InForce.Statement) {
			if rights.MayUse(name) {
				visit(p, name)
			}
		}
		return nil
	})
}

// dnsOwners has the policies that list a name. Under ".PARENT", it has those that list any name directly below PARENT.
type dnsOwners map[string][]*Policy

func (d *data) findDNSOwners() dnsOwners {
	owners := dnsOwners{}
	d.eachDNSClaim(func(p *Policy, name string) {
		_, parent, _ := strings.Cut(name, ".")
		owners[name] = append(owners[name], p)
		owners["."+parent] = append(owners["."+parent], p)
	})
	return owners
}

// rival returns a policy besides p whose certificates can be valid for the same host as name, or nil. A wildcard stands for one
// label (RFC 9525, section 6.3). The names in a document are in lower case, and have no last dot.
func (o dnsOwners) rival(p *Policy, name string) *Policy {
	label, parent, _ := strings.Cut(name, ".")
	keys := []string{name, "*." + parent}
	if label == "*" {
		keys = []string{"." + parent}
	}
	for _, key := range keys {
		if at := slices.IndexFunc(o[key], func(other *Policy) bool { return other.ID != p.ID }); at >= 0 {
			return o[key][at]
		}
	}
	return nil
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
	owners := d.findDNSOwners()
	for _, name := range added {
		if rival := owners.rival(p, name); rival != nil {
			return nil, fmt.Errorf("%w: %s is taken by the policy %s. Choose another name, or ask its approvers to remove theirs",
				ErrDNSName, name, rival.Name)
		}
	}
	if d.dnsLock.covers(p.teamName()) {
		return nil, fmt.Errorf("%w: a restore may have lost the owner of %s. After the repairs, the operators sign 'claviger cluster rights %s --unlock-names'",
			ErrDNSName, added[0], p.teamName())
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
	d.unlockDNSNames(r.Name)
	owners := d.findDNSOwners()
	before := d.policies
	return before.forEach(func(p *Policy) error {
		if len(p.repair.WithheldNames) == 0 || p.teamName() != r.Name {
			return nil
		}
		next := *p
		isFree := func(name string) bool { return owners.rival(p, name) == nil }
		next.repair.WithheldNames = orNil(slices.DeleteFunc(slices.Clone(p.repair.WithheldNames), isFree))
		d.policies.usedBytes += next.size() - p.size()
		d.policies.byID.put(p.ID[:], &next)
		return nil
	})
}

func (d *data) unlockDNSNames(team string) {
	var locked []string
	for _, t := range d.policies.teams {
		name := t.Team.Name
		cannotHaveLostNames := d.dnsLock.All && len(d.rightsOf(name).Domains) == 0
		if name != team && d.dnsLock.covers(name) && !cannotHaveLostNames {
			locked = append(locked, name)
		}
	}
	d.dnsLock = dnsLock{Teams: locked}
}

// WithheldNames returns the DNS names that a repair has added, and that the operators have not unlocked. The list is read only.
func (p *Policy) WithheldNames() []string { return p.repair.WithheldNames }

// doubtfulNames caches the shared and withheld names, because anybody may ask for them, and finding them reads every policy.
type doubtfulNames struct {
	mu     sync.Mutex
	source [2]tree // the policies and the teams' rights
	byTeam map[string][]api.DNSClaim
}

// DNSNames returns a team's shared and withheld names, and whether its names are locked. It omits all others, because only
// members may list a team's policies. The list is read only.
func (m *Machine) DNSNames(team string) (claims []api.DNSClaim, locked bool) {
	cache := &m.doubtfulNames
	cache.mu.Lock()
	defer cache.mu.Unlock()
	d := m.frozenData()
	if source := [2]tree{d.policies.byID, d.teamRights}; source != cache.source {
		cache.source, cache.byTeam = source, d.findDoubtfulNames()
	}
	return cache.byTeam[team], d.dnsLock.covers(team)
}

func (d *data) findDoubtfulNames() map[string][]api.DNSClaim {
	byTeam := map[string][]api.DNSClaim{}
	owners := d.findDNSOwners()
	d.eachDNSClaim(func(p *Policy, name string) {
		c := api.DNSClaim{Name: name, Policy: p.Name, Withheld: slices.Contains(p.repair.WithheldNames, name)}
		if rival := owners.rival(p, name); rival != nil {
			c.SharedWith = rival.Name
		}
		if team := p.teamName(); (c.Withheld || c.SharedWith != "") && len(byTeam[team]) < maxShownClaims {
			byTeam[team] = append(byTeam[team], c)
		}
	})
	return byTeam
}
