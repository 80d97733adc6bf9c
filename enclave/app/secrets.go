package app

import (
	"context"
	"fmt"
	"strings"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

// ErrNoSecret matches the error of [App.Secret] for a secret that was never stored, or was deleted. A refusal or an outage never matches it.
var ErrNoSecret error = &api.Problem{Code: api.CodeNoSecret}

// Secret returns the newest version of a value that people have stored with 'claviger secret put'. The name does not include the team or the
// policy. [client.Secret.Fields] returns the variables of a .env file. Each call asks the cluster, and the cluster records each read. So
// keep the result in memory.
func (a *App) Secret(ctx context.Context, name string) (*client.Secret, error) {
	if !strings.HasPrefix(a.Policy, "POLICY:") {
		return nil, fmt.Errorf("%w: secrets require a policy; set Config.Policy to POLICY:<id>", ErrConfig)
	}
	s, err := a.Cluster.Secret(ctx, a.Policy, name)
	return s, a.explainRefusal(ctx, err)
}
