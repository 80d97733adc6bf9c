package gate

import (
	"context"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/state"
)

// unusedKeyName is a key name for which no workload has recorded a version. The cluster reports lost log entries only when
// it is asked about such a name.
const unusedKeyName = "claviger/unused-key-name"

// OpenLoss asks the cluster whether recoveries have lost log entries that a policy's approvers have not finished repairing.
// Those entries may have recorded which key versions the workloads use. The result is the range of root generations that
// such keys can have come from. It is zero if nothing was lost, and once the approvers have run
// 'claviger repair --all-started'.
func OpenLoss(ctx context.Context, v *connect.View, policy api.ID) (api.Loss, error) {
	if v.Now.Epoch == 1 {
		return api.Loss{}, nil // the cluster was never recovered
	}
	reply, err := v.Client.Versions(ctx, api.VersionsRequest{Constraint: "POLICY:" + policy.String(), Name: unusedKeyName})
	return reply.Loss, connect.Unreached(err)
}

// AwaitsConfirmation reports whether a recovery that lost entries keeps a policy's stores and secrets closed.
func AwaitsConfirmation(ctx context.Context, v *connect.View, policy api.ID) (bool, error) {
	if v.Now.Epoch == 1 || v.Now.Level < state.LevelRegisters { // such a cluster has no confirmations
		return false, nil
	}
	count, err := v.Client.CountRegisters(ctx, api.RegisterCountRequest{Constraint: "POLICY:" + policy.String()})
	return err == nil && !count.Confirmed, err
}
