package operate

import (
	"context"
	"errors"
	"io"

	"github.com/claviger/claviger/cmd/claviger/internal/cluster"
)

// applyAfterRestore runs apply on behalf of 'cluster restore'. It implements cluster.ApplyFunc.
func applyAfterRestore(ctx context.Context, order cluster.Apply) (snapshot string, waits bool, err error) {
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
