package app

import (
	"context"
	"errors"

	"github.com/claviger/claviger/internal/lifecycle/outage"
	"github.com/claviger/claviger/internal/readiness"
	"github.com/claviger/claviger/kds/httpapi"
)

// publicReasons explain why an instance is not ready, by failed part. Anybody may read them, so they contain no addresses. The details are
// in the log.
var publicReasons = map[string]string{
	readiness.PartCluster:  "the key cluster does not confirm this instance's writes",
	readiness.PartQuorum:   "too few nodes of the key cluster are reachable",
	readiness.PartDatabase: "this instance cannot read or write the app's database",
	readiness.PartDisk:     "this instance cannot write to its disk",
}

// Ready returns nil, or the reason why this instance cannot serve now. An instance that cannot write is not ready. If the app takes letters,
// load balancers get the same answer at the path /enclave/readyz.
func (a *App) Ready() error {
	if why := a.whyNotReady.Load(); why != nil {
		return *why
	}
	return nil
}

// watchReadiness updates the answer of Ready until ctx ends. It logs each change once.
func (a *App) watchReadiness(ctx context.Context) {
	missing := ""
	outage.Watch(ctx, a.findLackForWrites, func(lack *readiness.Lack) {
		switch {
		case lack == nil:
			missing = ""
			a.whyNotReady.Store(nil)
			a.Log.Info("this instance is ready again")
		case lack.Part != missing:
			missing = lack.Part
			var public error = &httpapi.Lack{Part: lack.Part, Err: errors.New(publicReasons[lack.Part])}
			a.whyNotReady.Store(&public)
			a.Log.Warn("this instance is not ready, so clients must use other instances", "missing", lack.Part, "reason", lack.Err)
		}
	})
}

// findLackForWrites returns the part that would make a write fail now, such as the disk. It returns nil if writes work. An app without a
// database and without maps writes nothing.
func (a *App) findLackForWrites(ctx context.Context) *readiness.Lack {
	if !a.maps.isInUse() {
		return nil
	}
	if !a.cfg.NoFreshnessUnsafe {
		if lack := outage.Cluster(ctx, a.policyKeys, a.cfg.Name+"/ready"); lack != nil {
			return lack
		}
	}
	if a.maps.database() == nil {
		return outage.Disk(a.dataDir)
	}
	if err := a.maps.checkDatabaseWrites(ctx); err != nil {
		return &readiness.Lack{Part: readiness.PartDatabase, Err: err}
	}
	return nil
}
