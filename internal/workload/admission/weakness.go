package admission

import "github.com/claviger/claviger/policy"

// IsWeak reports whether a build's own constraint is too weak to be an entry of a policy.
func IsWeak(build string) bool {
	c, err := policy.ParseConstraint(build)
	return err == nil && len(c.Weaknesses()) > 0
}
