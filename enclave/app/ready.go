package app

import (
	"context"
	"errors"

	"github.com/claviger/claviger/internal/readiness"
	"github.com/claviger/claviger/internal/workload/outage"
	"github.com/claviger/claviger/kds/httpapi"
)

// publicReasons explain why an instance is not ready, indexed by the part that has failed. Unauthenticated clients can read them, so they
// contain no addresses. The details are in the log.
var publicReasons = map[string]string{
	readiness.PartCluster:   "the key cluster does not confirm this instance's writes",
	readiness.PartQuorum:    "too few nodes of the key cluster are reachable",
	readiness.PartAdmission: "the key cluster refuses this instance's build or machine",
	readiness.PartRepair:    "the key cluster was restored, and waits for the approvers to repair the app's policy",
	readiness.PartDatabase:  "this instance cannot read or write the app's database",
	readiness.PartDisk:      "this instance cannot write to its disk",
}

// Ready returns nil, or the reason why this instance cannot serve now. An instance that cannot write is not ready. If the app accepts
// letters, load balancers get the same answer at the path /enclave/readyz.
func (a *App) Ready() error {
	if reason := a.notReadyErr.Load(); reason != nil {
		return *reason
	}
	return nil
}

// watchReadiness updates the answer of Ready until ctx ends. It logs each change once.
func (a *App) watchReadiness(ctx context.Context) {
	failedPart := ""
	outage.Watch(ctx, a.checkWrites, func(failure *readiness.Lack) {
		switch {
		case failure == nil:
			failedPart = ""
			a.notReadyErr.Store(nil)
			a.Log.Info("this instance is ready again")
		case failure.Part != failedPart:
			failedPart = failure.Part
			var public error = &httpapi.Lack{Part: failure.Part, Err: errors.New(publicReasons[failure.Part])}
			a.notReadyErr.Store(&public)
			a.Log.Warn("this instance is not ready, so clients must use other instances", "missing", failure.Part, "reason", failure.Err)
		}
	})
}

// checkCluster reports a refusal in any app, but an outage only in one that writes maps or seals. One that only unseals can go on
// with the keys that it has.
func (a *App) checkCluster() *readiness.Lack {
	if a.session == nil {
		return nil
	}
	sealsUnderPolicy := a.blobKeys.hasSealed.Load() && a.hasApprovers()
	needsCluster := sealsUnderPolicy || (a.maps.isInUse() && !a.cfg.NoFreshnessUnsafe)
	if needsCluster {
		a.session.StartPolling()
	}
	if now := a.session.Current(); needsCluster || now.Verdict != nil {
		return outage.OfStanding(now)
	}
	return nil
}

// checkWrites returns the readiness failure that would make a write fail now, such as a full disk. It returns nil if writes work, and for an
// app without a database, maps and blobs, which writes nothing.
func (a *App) checkWrites(ctx context.Context) *readiness.Lack {
	if failure := a.checkCluster(); failure != nil {
		return failure
	}
	if !a.maps.isInUse() {
		return nil
	}
	if a.maps.database() == nil {
		return outage.Disk(a.dataDir)
	}
	if err := a.maps.checkDatabaseWrites(ctx); err != nil {
		return &readiness.Lack{Part: readiness.PartDatabase, Err: err}
	}
	return nil
}
