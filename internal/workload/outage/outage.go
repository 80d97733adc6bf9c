// Package outage checks whether a serving process can still write its data. Apps and function hosts report the result to load balancers.
package outage

import (
	"context"
	"errors"
	"path/filepath"
	"time"

	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/exchange"
	"github.com/claviger/claviger/internal/readiness"
	"github.com/claviger/claviger/internal/refusal"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

const (
	// Every is the time between the starts of two checks.
	Every = 5 * time.Second

	checkTimeout      = 8 * time.Second
	failuresForOutage = 2 // failed checks in a row, so that an election does not count as an outage
	diskProbeBytes    = 64 << 10
)

// Watch calls check at the interval Every until ctx ends. During an outage, it calls report with each failure. When the outage
// is over, it calls report once with nil.
func Watch(ctx context.Context, check func(context.Context) *readiness.Lack, report func(*readiness.Lack)) {
	tick := time.NewTicker(Every)
	defer tick.Stop()
	failed := 0
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		checkCtx, cancel := context.WithTimeout(ctx, checkTimeout)
		failure := check(checkCtx)
		cancel()
		if ctx.Err() != nil {
			return
		}
		if failure != nil {
			failed++
		}
		if failure != nil && failure.Part == readiness.PartRepair { // the cluster has answered, so this is no election
			failed = failuresForOutage
		}
		if failed >= failuresForOutage {
			report(failure) // failure is nil if this check has ended the outage
		}
		if failure == nil {
			failed = 0
		}
	}
}

// Registers provides the rollback registers of one constraint.
type Registers interface {
	Register(name string) (*client.Register, error)
}

// Cluster checks the cluster by reading a register that is never written. Like a write, this read needs a quorum of the nodes.
func Cluster(ctx context.Context, registers Registers, name string) *readiness.Lack {
	r, err := registers.Register(name)
	if err != nil {
		return OfCluster(err)
	}
	// The client would repeat its request to a closed policy until the deadline.
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	_, _, err = r.Read(exchange.WithFailureObserver(ctx, func(err error) {
		if refusal.RepairOf(err) == refusal.Reopening {
			cancel(err)
		}
	}))
	return OfCluster(err)
}

// OfCluster turns the error of a register request into a readiness failure. It returns nil if err is nil. An unconfirmed
// register is no failure either: a quorum has answered, and stores with newer receipts can write.
func OfCluster(err error) *readiness.Lack {
	switch {
	case err == nil:
		return nil
	case refusal.RepairOf(err) == refusal.Confirmation:
		return nil
	case refusal.RepairOf(err) == refusal.Reopening:
		return &readiness.Lack{Part: readiness.PartRepair, Err: err}
	case errors.Is(err, &api.Problem{Code: api.CodeNoQuorum}):
		return &readiness.Lack{Part: readiness.PartQuorum, Err: err}
	}
	return &readiness.Lack{Part: readiness.PartCluster, Err: err}
}

// Disk checks that a directory is writable, by writing a file there and removing it. It does not sync the file, because a
// full or read-only disk already refuses the write.
func Disk(dir string) *readiness.Lack {
	if err := writeProbe(filepath.Join(dir, "probe")); err != nil {
		return &readiness.Lack{Part: readiness.PartDisk, Err: err}
	}
	return nil
}

// writeProbe writes a temporary file for path, and removes it again.
func writeProbe(path string) error {
	draft, err := durable.Begin(path, 0o600)
	if err != nil {
		return err
	}
	defer draft.Drop()
	_, err = draft.Write(make([]byte, diskProbeBytes))
	return errors.Join(err, draft.Close()) // network file systems report errors only on close
}
