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

// adviseOnOldEndpoints names the function hosts that may not find the restored cluster. A running host learns of new nodes only
// from a node that it knows. The restore does not reboot them, because they may not become ready before the repair.
func (p *plan) adviseOnOldEndpoints() {
	for _, m := range p.functionHosts() {
		if m.isServing() && m.Status.Started[manageapi.ClusterFile] != m.Status.Files[manageapi.ClusterFile] {
			p.Streams.Notice(fmt.Sprintf("WARNING: %s has started with other addresses of the nodes. "+
				"If no node has kept its address in this restore, reboot that machine, or it will not find the cluster", m))
		}
	}
}
