package state

import (
	"fmt"
	"strings"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

func (p *Policy) teamName() string {
	team, _, _ := strings.Cut(p.Name, "/")
	return team
}

// rightsOf returns the rights that the operators have given a team, or the default.
func (d *data) rightsOf(team string) api.TeamRights {
	if r, ok := d.teamRights.get([]byte(team)); ok {
		return *r.(*api.TeamRights)
	}
	return api.TeamRights{Name: team, SecretQuota: api.DefaultSecretQuota}
}

func (d *data) setRights(r *api.TeamRights) error {
	if _, found := d.policies.findTeam(r.Name); !found {
		return fmt.Errorf("%w: there is no team %s", ErrTeam, r.Name)
	}
	r.Domains = orNil(r.Domains)
	d.teamRights.put([]byte(r.Name), r)
	return nil
}

// Rights returns the rights of a team. They are read only.
func (m *Machine) Rights(team string) api.TeamRights {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.data.rightsOf(team)
}

// TeamUse returns a team's members, its rights and the use of its quotas. It returns false if the team does not exist.
func (m *Machine) TeamUse(team string) (use api.TeamUse, known bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	use = api.TeamUse{Rights: m.data.rightsOf(team), Used: m.data.secrets.usedBy(team)}
	at, known := m.data.policies.findTeam(team)
	if !known {
		return use, false
	}
	t := m.data.policies.teams[at]
	use.Policies = new(t.Team.Policies)
	use.Created = t.Created
	for _, wire := range t.Team.Keys {
		if key, err := govern.ParseWire(wire); err == nil { // the service accepts no other key, and none could sign
			use.Members = append(use.Members, key.String())
		}
	}
	return use, true
}
