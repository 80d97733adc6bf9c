package operate

import (
	"context"
	"errors"
	"fmt"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterspec"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/cmd/internal/timeservers"
	"github.com/claviger/claviger/kds/api"
)

// sendWithoutCluster sends offline collateral and time servers after makePlan has failed with planErr. Expired collateral or
// a wrong clock may be the reason why the cluster cannot be read, so these files must not wait for a quorum.
func (a *applier) sendWithoutCluster(ctx context.Context, planErr error) error {
	_, isMistake := errors.AsType[*cli.UsageError](planErr)
	if isMistake || a.dryRun || ctx.Err() != nil {
		return nil
	}
	knowsTimeServers := a.hasFile(clusterspec.File) // a guessed cluster.yaml has none, and would erase those of the machines
	var steps []step
	for _, m := range a.probeAll(ctx, a.spec.Machines()) {
		isOldNode := !m.Functions && m.status.CheckNodeRevision() != nil
		if m.problem != nil || !m.authorized || isOldNode {
			continue
		}
		all, err := a.filesOf(m.Machine, api.ID{})
		if err != nil {
			return err
		}
		stage := manageapi.Stage{Holder: a.lease.holder, Collateral: all.Collateral}
		names := map[string][]byte{} // only the keys are used, for the step's text
		servers := all.Files[timeservers.File]
		if knowsTimeServers && !isUpToDate(m.status, timeservers.File, servers) {
			stage.Files = map[string][]byte{timeservers.File: servers}
			names[timeservers.File] = nil
		}
		if len(stage.Collateral) > 0 {
			names[manageapi.CollateralDir] = nil
		}
		if len(names) > 0 {
			steps = append(steps, step{
				text: fmt.Sprintf("send %s to %s", joinFileNames(names), m),
				run:  func(ctx context.Context) error { return a.sendPublic(ctx, m, stage) },
			})
		}
	}
	if len(steps) == 0 {
		return nil
	}
	a.printProgress("The full plan cannot be made. These steps need no quorum. Repeat this command after them.")
	return a.executeIndependently(ctx, steps)
}
