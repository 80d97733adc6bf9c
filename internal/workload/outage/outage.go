// Package outage checks whether a serving process can still write its data. Apps and function hosts report the result to load balancers.
package outage

import (
	"context"
	"errors"
	"path/filepath"
	"time"

	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/readiness"
	"github.com/claviger/claviger/internal/refusal"
	"github.com/claviger/claviger/internal/workload"
	"github.com/claviger/claviger/kds/api"
)

const (
	// Every is the time between the starts of two checks.
	Every = 5 * time.Second

	checkTimeout      = 8 * time.Second
	failuresForOutage = 2                // failed checks of the disk or the database in a row
	clusterOutage     = 15 * time.Second // without an answer, which is longer than an election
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
		if failure != nil && failure.Part != readiness.PartDisk && failure.Part != readiness.PartDatabase { // OfStanding has waited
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

// OfStanding returns the readiness failure of a process that needs its cluster, or nil. An unconfirmed policy is no failure: a
// quorum has answered, and stores with newer receipts can write.
func OfStanding(s *workload.Standing) *readiness.Lack {
	switch {
	case s.Verdict != nil:
		return &readiness.Lack{Part: readiness.PartAdmission, Err: s.Verdict}
	case s.IsClosed():
		return &readiness.Lack{Part: readiness.PartRepair, Err: s.Err}
	case s.Err == nil || refusal.RepairOf(s.Err) == refusal.Confirmation || time.Since(s.FailingSince) < clusterOutage:
		return nil
	case errors.Is(s.Err, &api.Problem{Code: api.CodeNoQuorum}):
		return &readiness.Lack{Part: readiness.PartQuorum, Err: s.Err}
	}
	return &readiness.Lack{Part: readiness.PartCluster, Err: s.Err}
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
