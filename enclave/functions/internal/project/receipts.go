package project

import (
	"context"
	"errors"

	"github.com/claviger/claviger/enclave/functions/internal/records"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/lifecycle/stores"
)

// PresentReceipts brings a project's rollback registers up to date after a recovery of the cluster. It does so by presenting
// the receipts that the store has kept, which are the cluster's proofs of the registers' values. It loads no code. It is not
// an error if the project no longer exists.
func (pl *Pool) PresentReceipts(ctx context.Context, id wire.ProjectID) error {
	err := pl.withStore(ctx, id, func(p *Project) error {
		if err := stores.PresentReceipt(ctx, p.store.Map); err != nil {
			p.closeIfStopped(p.store, err)
			return err
		}
		return p.presentDeploymentReceipt(ctx)
	})
	if errors.Is(err, persist.ErrNotFound) || errors.Is(err, persist.ErrRemoved) {
		return nil
	}
	return err
}

// presentDeploymentReceipt updates the register that records the project's newest deployment (see package lastdeploy).
// Otherwise, if the recovery has lost the record of a deployment, other sites could run the deployment that it replaced. The
// caller holds p.mu.
func (p *Project) presentDeploymentReceipt(ctx context.Context) error {
	receipt, err := records.Read(ctx, p.store.Map, records.Receipt)
	if err != nil || len(receipt) == 0 {
		return err
	}
	return p.deploymentRegister().Present(ctx, receipt)
}
