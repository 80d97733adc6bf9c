//go:build linux

package guest

import (
	"testing"

	"github.com/claviger/claviger/cmd/internal/config"
	"github.com/claviger/claviger/policy"
)

// The guest's image, built as it comes, binds no key to its own firmware: its policy is set, and is refused until it has an id.
func TestImageNeedsAPolicy(t *testing.T) {
	t.Parallel()
	c, _, err := config.Load[Config]("../../../deploy/image/guest" + configFile)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := policy.ReadConstraint(c.Policy); c.Policy == "" || err == nil {
		t.Errorf("policy %q: %v", c.Policy, err)
	}
}
