package apptest

import (
	"errors"
	"strings"
	"testing"

	"github.com/claviger/claviger/enclave/app"
	"github.com/claviger/claviger/enclave/persist"
)

// The first run stands for a host that satisfies the build's own constraint, but not the policy. It plants a key record, a blob and a map.
// When the build then runs with the policy, without an approved handover, it must accept none of them.
func TestAppWithAPolicyRefusesDataOfItsBareBuild(t *testing.T) {
	t.Parallel()
	site, cfg, ctx := New(t), app.Config{Name: "vault"}, t.Context()
	p, m := site.Policy(cfg), site.Machine("m")
	host := m.Start(cfg)
	known, blob := keyOf(t, host.App, "db", "aes-256"), sealText(t, host.App, "planted")
	if _, err := host.App.Map(ctx, "orders"); err != nil {
		t.Fatal(err)
	}
	r, err := host.App.Cluster.Register(host.App.Policy, app.HeirRegister+cfg.Name)
	if err != nil {
		t.Fatal(err)
	}
	if err := r.Swap(ctx, 1, p.id); err == nil || !strings.Contains(err.Error(), "the operators sign") {
		t.Errorf("the host approves its own handover: %v", err)
	}
	host.Stop()

	cfg.Policy = p.Constraint()
	honest := m.Start(cfg).App
	if keyOf(t, honest, "db", "aes-256").Equal(known) {
		t.Error("App.Key returns a key that the host knows")
	}
	if _, err := honest.Unseal(ctx, blob, nil); err == nil {
		t.Error("App.Unseal accepts the host's blob")
	}
	if _, err := honest.Map(ctx, "orders"); !errors.Is(err, persist.ErrWrongKey) || !strings.Contains(err.Error(), "hand the data over to a policy") {
		t.Errorf("opening the host's map: %v", err)
	}
}
