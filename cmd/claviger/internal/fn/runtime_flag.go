package fn

import (
	"context"
	"fmt"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/userinput"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/policy"
)

const runtimeFlag = "runtime"

// resolveRuntime returns the constraint that --runtime names. The cluster resolves TEAM/NAME, so the host has no say in it.
func resolveRuntime(ctx context.Context, cluster *connect.Flags, text string) (constraint string, err error) {
	if _, _, isName := govern.SplitName(text); !isName {
		c, err := userinput.ParseConstraint("--"+runtimeFlag, text)
		if err != nil {
			return "", err
		}
		return c.String(), nil
	}
	err = cluster.WithCompliantMember(ctx, func(ctx context.Context, v *connect.View) error {
		p, err := v.Client.Policy(ctx, text)
		if err != nil {
			return fmt.Errorf("--%s: %w", runtimeFlag, connect.Unreached(err))
		}
		constraint = policy.Governed(p.ID).String()
		return nil
	})
	return constraint, err
}
