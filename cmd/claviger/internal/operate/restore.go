package operate

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/claviger/claviger/cmd/claviger/internal/recovery"
	"github.com/claviger/claviger/cmd/internal/manageapi"
)

// applyAfterRestore runs apply on behalf of 'cluster restore'. It implements recovery.ApplyFunc.
func applyAfterRestore(ctx context.Context, order recovery.Apply) (snapshot string, waits bool, err error) {
	a := applier{operatorKeys: order.OperatorKeys, yes: order.Yes, hookTimeout: defaultHookTimeout, afterRestore: true}
	a.Site = order.Site
	if order.ManagementKey != "" {
		a.keyFiles = []string{order.ManagementKey}
	}
	if a.Streams.JSON { // the restore prints the result
		quiet := *a.Streams
		quiet.Out = io.Discard
		a.Streams = &quiet
	}
	if err := a.loadFolder(order.Dir); err != nil {
		return "", false, err
	}
	a.lease = newLease(&a.site)
	defer a.lease.release(ctx)
	err = a.run(ctx)
	if errors.Is(err, errNeedsSignatures) {
		return "", true, nil
	}
	return a.result.Snapshot, false, err
}

// adviseOnOldClusterFiles names the function hosts that may not reach the restored cluster, because a host reads its cluster
// file only when it starts. The restore does not reboot them, because they may not become ready before the repair.
func (p *plan) adviseOnOldClusterFiles() {
	for _, m := range p.functionHosts() {
		if m.isServing() && m.Status.Started[manageapi.ClusterFile] != m.Status.Files[manageapi.ClusterFile] {
			p.Streams.Notice(fmt.Sprintf("WARNING: %s has started with an earlier cluster file. Reboot that machine if no node "+
				"has kept its address in this restore, or if its log says that it refuses the nodes' node policy", m))
		}
	}
}
