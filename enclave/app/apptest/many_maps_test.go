package apptest_test

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"github.com/claviger/claviger/enclave/app"
	"github.com/claviger/claviger/enclave/app/apptest"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/secret"
)

// A start opens existing maps before the program asks for them. That must not let an outdated map through, or fail the start.
func TestStartOpensIntactMapsAhead(t *testing.T) {
	t.Parallel()
	site, cfg := apptest.New(t), app.Config{Name: "shop"}
	cfg.Policy = site.Policy(cfg).Constraint()
	m := site.Machine("m")
	running := m.Start(cfg)
	for i := range 6 {
		appendToMap(t, running.App, fmt.Sprint("map", i), "a")
	}
	running.Stop()
	before := m.Disk()
	running = m.Start(cfg)
	appendToMap(t, running.App, "map4", "b")
	running.Stop()
	m.SetDisk(before) // rolls back map4

	cfg.Start = func(ctx context.Context, a *app.App) error {
		for i := range 3 {
			if _, err := a.Map(ctx, fmt.Sprint("map", i)); err != nil {
				return err
			}
		}
		return nil
	}
	running = m.Start(cfg)
	otherKey, err := secret.New(make([]byte, 32))
	if err != nil {
		t.Fatal(err)
	}
	for name, wantOpen := range map[string]bool{"shop-map3": true, "shop-map4": false, "shop-map5": true} {
		_, err := persist.Open(t.Context(), persist.Options{Files: persist.Dir(m.Dir()), Name: name, Key: otherKey, NoFreshnessUnsafe: true})
		if errors.Is(err, persist.ErrLocked) != wantOpen {
			t.Errorf("opening %s beside the app: got %v, want locked = %t", name, err, wantOpen)
		}
	}
	if _, err := running.App.Map(t.Context(), "map4"); !errors.Is(err, persist.ErrRolledBack) {
		t.Errorf("the outdated map: got %v, want ErrRolledBack", err)
	}
	if got := appendToMap(t, running.App, "map5", "c"); got != "ac" {
		t.Errorf("a map that was opened ahead has %q, want %q", got, "ac")
	}
}
