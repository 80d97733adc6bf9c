package operate

import (
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterstatus"
	"github.com/claviger/claviger/kds/api"
)

func TestClusterBelowTheServingLevelGetsNoPlan(t *testing.T) {
	t.Parallel()
	p := &plan{applier: &applier{}, view: &clusterstatus.View{}}
	p.view.Level = api.ServingLevel
	if err := p.checkCluster(); err != nil {
		t.Errorf("at the serving level: %v, want no error", err)
	}
	p.view.Level--
	refusal := p.checkCluster()
	if refusal == nil || !strings.Contains(refusal.Error(), api.UpgradeStep) {
		t.Fatalf("below the serving level: %v, want the upgrade step", refusal)
	}
	// The applier has no folder and no keys, so it would panic if it turned to the machines.
	if err := p.sendWithoutCluster(t.Context(), refusal); err != nil {
		t.Errorf("after the refusal: %v, want that nothing is sent", err)
	}
}
