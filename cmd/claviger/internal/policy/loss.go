package policy

import (
	"context"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/kds/api"
)

// unusedKeyName has no hold. The cluster describes a loss only in its answer about such a name.
const unusedKeyName = "claviger/unused-key-name"

// OpenLoss returns the recoveries that may have lost key names of a policy. It is zero after 'claviger repair --all-started'.
func OpenLoss(ctx context.Context, v *connect.View, policy api.ID) (api.Loss, error) {
	if v.Now.Epoch == 1 {
		return api.Loss{}, nil
	}
	reply, err := v.Client.Versions(ctx, api.VersionsRequest{Constraint: "POLICY:" + policy.String(), Name: unusedKeyName})
	return reply.Loss, connect.Unreached(err)
}
