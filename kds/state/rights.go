package state

import (
	"fmt"
	"strings"

	"github.com/claviger/claviger/kds/api"
)

func (p *Policy) team() string {
	team, _, _ := strings.Cut(p.Name, "/")
	return team
}

// rightsOf returns what the operators have said of a team, or the default.
func (d *data) rightsOf(team string) api.TeamRights {
	if r, ok := d.rights.get([]byte(team)); ok {
		return *r.(*api.TeamRights)
	}
	return api.TeamRights{Name: team, SecretQuota: api.DefaultSecretQuota}
}

func (d *data) setRights(r *api.TeamRights) error {
	if _, found := d.governed.team(r.Name); !found {
		return fmt.Errorf("%w: there is no team %s", ErrTeam, r.Name)
	}
	r.Domains = orNil(r.Domains)
	d.rights.put([]byte(r.Name), r)
	return nil
}

// Rights returns the rights of a team. They are read only.
func (m *Machine) Rights(team string) api.TeamRights {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.d.rightsOf(team)
}

// TeamUse returns the rights of a team and the bytes of its secrets, and whether there is such a team.
func (m *Machine) TeamUse(team string) (use api.TeamUse, known bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	_, known = m.d.governed.team(team)
	return api.TeamUse{Rights: m.d.rightsOf(team), Used: m.d.secrets.usedBy(team)}, known
}
