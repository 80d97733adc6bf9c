package app

import (
	"context"
	"errors"
	"time"

	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/refusal"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

const (
	swapTime  = 15 * time.Second // for each further try of a swap
	swapPause = time.Second
)

// clusterRegister is what a map uses of a *client.Register.
type clusterRegister interface {
	persist.Prover
	persist.Acceptor
	persist.RemovableRegister
}

// patientRegister outlasts an outage of the cluster. A map in files stops if its written version is not confirmed, and the app would end then.
type patientRegister struct {
	clusterRegister
	app *App
}

// Swap implements persist.Register. It goes on beyond ctx, until the cluster has decided or the app ends. The same swap is safe to repeat.
// A map in a database does not wait, because its next transaction finds out what has happened.
func (r patientRegister) Swap(ctx context.Context, version uint64, digest [32]byte) error {
	a, err := r.app, r.clusterRegister.Swap(ctx, version, digest)
	for said := false; isOutage(err) && a.database() == nil && pause(a.running, swapPause); said = true {
		if !said {
			a.Log.Warn("a write waits for the cluster", "reason", err)
		}
		again, cancel := context.WithTimeout(a.running, swapTime)
		err = r.clusterRegister.Swap(again, version, digest)
		cancel()
	}
	return err
}

// isOutage reports whether an error of the cluster's client can pass without a decision of people.
func isOutage(err error) bool {
	return errors.Is(err, context.DeadlineExceeded) || refusal.KindOf(err) == refusal.Unproved ||
		errors.Is(err, client.ErrNode) || // by a wrong clock here, all nodes look expired
		errors.Is(err, ratls.ErrAttest) || errors.Is(err, &api.Problem{Code: api.CodeInternal})
}
