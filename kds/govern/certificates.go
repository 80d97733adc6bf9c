package govern

import (
	"bytes"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/claviger/claviger/kds/api"
)

// Limits of certificates.
const (
	DefaultLifetime = 24 * time.Hour
	MinLifetime     = 5 * time.Second
	MaxLifetime     = 7 * 24 * time.Hour // a revoked build can use its certificate for up to this long
	maxDNSNames     = 32
)

// Certificates sets the DNS names and the lifetime of a policy's certificates. The certificates always contain the policy's SPIFFE
// id.
type Certificates struct {
	DNS      []string `json:"dns,omitempty" yaml:"dns,omitempty"`           // in the team's domains; *.example.com is a wildcard
	Lifetime string   `json:"lifetime,omitempty" yaml:"lifetime,omitempty"` // as in 90m or 12h; empty: DefaultLifetime
}

// Names returns the DNS names. The receiver may be nil.
func (c *Certificates) Names() []string {
	if c == nil {
		return nil
	}
	return c.DNS
}

// Beyond returns the names that must not belong to another policy, if c replaces the certificates of inForce. Both may be nil.
// Any policy can have localhost, which identifies no server.
func (c *Certificates) Beyond(inForce *Document) []string {
	return slices.DeleteFunc(slices.Clone(c.Names()), func(name string) bool {
		return name == "localhost" || (inForce != nil && slices.Contains(inForce.Certificates.Names(), name))
	})
}

// ClaimedDNSNames returns the names that belong to a policy while a statement is in force. It relies on the statement's canonical
// form, in which no other member is called dns, and is much cheaper than Parse.
func ClaimedDNSNames(statement []byte) []string {
	var c Certificates
	_, list, found := bytes.Cut(statement, []byte(`"dns": `))
	if !found || json.NewDecoder(bytes.NewReader(list)).Decode(&c.DNS) != nil {
		return nil
	}
	return c.Beyond(nil)
}

// Life returns how long a certificate is valid. The receiver may be nil.
func (c *Certificates) Life() (time.Duration, error) {
	if c == nil || c.Lifetime == "" {
		return DefaultLifetime, nil
	}
	life, err := time.ParseDuration(c.Lifetime)
	if err != nil || life < MinLifetime || life > MaxLifetime || life%time.Second != 0 {
		return 0, documentError("certificates.lifetime", "%.40q; write whole seconds, minutes or hours from 5s to 168h, as in 12h", c.Lifetime)
	}
	return life, nil
}

func (c *Certificates) normalForm() *Certificates {
	if c == nil {
		return nil
	}
	n := &Certificates{Lifetime: c.Lifetime}
	for _, name := range c.DNS {
		n.DNS = append(n.DNS, strings.TrimSuffix(strings.ToLower(name), "."))
	}
	return n
}

func (c *Certificates) check() error {
	if c == nil {
		return nil
	}
	if (len(c.DNS) == 0 && c.Lifetime == "") || len(c.DNS) > maxDNSNames {
		return documentError("certificates", "write dns with 1 to %d names, or lifetime, or leave certificates out", maxDNSNames)
	}
	for i, name := range c.DNS {
		if err := api.CheckDNSName(strings.TrimPrefix(name, "*.")); err != nil {
			return documentError("certificates.dns", "%v", err)
		}
		if slices.Contains(c.DNS[:i], name) {
			return documentError("certificates.dns", "%s appears twice", name)
		}
	}
	_, err := c.Life()
	return err
}

// Within returns nil if the team is allowed to use all of the DNS names. The receiver may be nil.
func (c *Certificates) Within(team *api.TeamRights) error {
	for _, name := range c.Names() {
		if !team.MayUse(name) {
			return fmt.Errorf("team %s may not use the DNS name %.253q; the operators add its domain with 'claviger cluster rights'", team.Name, name)
		}
	}
	return nil
}

func (c *Certificates) describe() string {
	text := "have no DNS name"
	if names := c.Names(); len(names) > 0 {
		text = "name " + strings.Join(names, ", ")
	}
	if c == nil || c.Lifetime == "" {
		return text + ", and are valid for 24h"
	}
	return text + ", and are valid for " + c.Lifetime
}
