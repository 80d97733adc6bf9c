package connect

import (
	"context"
	"fmt"

	"github.com/claviger/claviger/cmd/internal/userinput"
	"github.com/claviger/claviger/kds/client"
)

// ResolvePolicyName replaces a value of --policy with POLICY:<id>, if it has the form TEAM/NAME and the cluster is simulated.
func (f *Flags) ResolvePolicyName(ctx context.Context, value *string) error {
	if !userinput.IsPolicyName(*value) {
		return nil
	}
	t, err := f.Open()
	if err != nil {
		return fmt.Errorf("looking up --policy %s: %w", *value, err)
	}
	if !t.Root.Simulated {
		return nil
	}
	return f.Call(ctx, t, nil, func(ctx context.Context, c *client.Client) error {
		p, err := c.Policy(ctx, *value)
		if err != nil {
			return err
		}
		*value = "POLICY:" + p.ID.String()
		return nil
	})
}
