package policy

import (
	"context"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/kds/api"
)

// unusedKeyName is a key name that no workload has pinned. The cluster describes a loss only when it is asked about such a name.
const unusedKeyName = "claviger/unused-key-name"

// OpenLoss describes the recoveries that may have lost the records of a policy's key names. The result is zero once the
// approvers have run 'claviger repair --all-started'.
func OpenLoss(ctx context.Context, v *connect.View, policy api.ID) (api.Loss, error) {
	if v.Now.Epoch == 1 {
		return api.Loss{}, nil
	}
	reply, err := v.Client.Versions(ctx, api.VersionsRequest{Constraint: "POLICY:" + policy.String(), Name: unusedKeyName})
	return reply.Loss, connect.Unreached(err)
}
