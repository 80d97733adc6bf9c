package project

import (
	"context"
	"errors"

	"github.com/claviger/claviger/enclave/functions/internal/records"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/lifecycle/stores"
)

// PresentReceipts brings the registers of a project up to date after a recovery of the cluster. It loads no code. A project that is gone is
// no error.
func (pl *Pool) PresentReceipts(ctx context.Context, id wire.ProjectID) error {
	err := pl.withStore(ctx, id, func(p *Project) error {
		if err := stores.PresentReceipt(ctx, p.store.Map); err != nil {
			return err
		}
		return p.presentDeploymentReceipt(ctx)
	})
	if errors.Is(err, persist.ErrNotFound) || errors.Is(err, persist.ErrRemoved) {
		return nil
	}
	return err
}

// presentDeploymentReceipt updates the register of package lastdeploy. Otherwise other sites could run a deployment again that was replaced in
// the lost entries. The caller holds p.mu.
func (p *Project) presentDeploymentReceipt(ctx context.Context) error {
	receipt, err := records.Read(ctx, p.store.Map, records.Receipt)
	if err != nil || len(receipt) == 0 {
		return err
	}
	return p.newest().Present(ctx, receipt)
}
