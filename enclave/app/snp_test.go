package app_test

import (
	"context"
	"errors"
	"testing"

	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/app"
	"github.com/claviger/claviger/enclave/app/apptest"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/policy"
)

// An SEV-SNP guest cannot name its own build. So an app runs there with Config.Policy, and not without.
func TestAppInAnSNPGuest(t *testing.T) {
	t.Parallel()
	m := apptest.New(t).Machine("epyc")
	m.Setenv("CLAVIGER_SIM_KIND", "snp")
	cfg := app.Config{Name: "guest", Start: func(ctx context.Context, a *app.App) error {
		_, err := a.Map(ctx, "")
		return err
	}}
	if err := m.Refused(cfg); !errors.Is(err, policy.ErrUnknownKernel) {
		t.Errorf("without a policy: %v", err)
	}
	image := sim.App(cfg.Name)
	image.Kind = enclave.SNP
	cfg.Policy = image.Constraint()
	m.Start(cfg).Stop()
}
