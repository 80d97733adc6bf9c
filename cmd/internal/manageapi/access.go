package manageapi

import (
	"fmt"
	"slices"
	"strings"

	"github.com/claviger/claviger/internal/textfile"
	"github.com/claviger/claviger/kds/api"
)

// Role says which routes a key may use. An unknown key has the empty role.
type Role string

// Each role includes those before it.
const (
	Metrics Role = "metrics"
	Backup  Role = "backup"
	Admin   Role = "admin"
)

var roles = []Role{Metrics, Backup, Admin}

// Includes reports whether r has all the permissions of other. The empty role is not in roles, so it ranks below all others.
func (r Role) Includes(other Role) bool { return slices.Index(roles, r) >= slices.Index(roles, other) }

// Grant gives a role to an Ed25519 public key.
type Grant struct {
	Role Role   `json:"role"`
	Key  api.ID `json:"key"`
	Name string `json:"name,omitempty"` // only a label
}

// Access is the content of AccessFile: a line "ROLE KEY NAME" for each key besides the setup key.
type Access []Grant

const maxGrants = 64

// Marshal returns the content of the file. White space in a name becomes one space, so a name cannot add a line.
func (a Access) Marshal() []byte {
	raw := []byte{}
	for _, g := range a {
		raw = fmt.Appendf(raw, "%s %s %s\n", g.Role, g.Key, strings.Join(strings.Fields(g.Name), " "))
	}
	return raw
}

// ParseAccess parses the file. It skips empty lines and lines that begin with #.
func ParseAccess(raw []byte) (a Access, err error) {
	raw, err = textfile.Text(raw)
	if err != nil {
		return nil, err
	}
	for line := range strings.Lines(string(raw)) {
		words := strings.Fields(line)
		if len(words) == 0 || strings.HasPrefix(words[0], "#") {
			continue
		}
		if len(words) < 2 || !slices.Contains(roles, Role(words[0])) {
			return nil, fmt.Errorf("the line %+.30q is not ROLE KEY NAME with the role admin, backup or metrics", line)
		}
		key, err := api.ParseID(strings.ToLower(words[1]))
		switch {
		case err != nil || key.IsZero():
			return nil, fmt.Errorf("%+.70q is not a public key of 64 hex digits", words[1])
		case a.RoleOf(key.String()) != "":
			return nil, fmt.Errorf("the key %.8s is listed twice", key)
		case len(a) == maxGrants:
			return nil, fmt.Errorf("more than %d keys are listed", maxGrants)
		}
		a = append(a, Grant{Role: Role(words[0]), Key: key, Name: strings.Join(words[2:], " ")})
	}
	return a, nil
}

// RoleOf returns the role of a key, given in hex.
func (a Access) RoleOf(key string) Role {
	if i := slices.IndexFunc(a, func(g Grant) bool { return g.Key.String() == key }); i >= 0 {
		return a[i].Role
	}
	return ""
}
