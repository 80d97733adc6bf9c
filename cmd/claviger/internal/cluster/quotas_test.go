package cluster

import (
	"strings"
	"testing"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/state"
)

// Raising one quota does not reset the others.
func TestOmittedQuotasAreUnchanged(t *testing.T) {
	t.Parallel()
	now := api.ReleaseQuotas{Machine: 50, Binding: 60, Constraints: 70}
	if got := changedQuotas(now, api.ReleaseQuotas{Constraints: 80}); got != (api.ReleaseQuotas{Machine: 50, Binding: 60, Constraints: 80}) {
		t.Errorf("quotas = %+v, want 50, 60 and 80", got)
	}
}

// A cluster below the feature level reports no quotas. The error must name the level, and not complain about quotas of zero.
func TestQuotasOnAnOldClusterAskForAnUpdate(t *testing.T) {
	t.Parallel()
	set := api.ReleaseQuotas{Machine: 50_000}
	_, err := buildQuotas(api.Cluster{Level: state.LevelQuotas - 1}, set)
	if err == nil || !strings.Contains(err.Error(), "update all nodes first") {
		t.Errorf("below the level: got %v, want the advice to update the nodes", err)
	}
	if _, err := buildQuotas(api.Cluster{Level: state.LevelQuotas, ReleaseQuotas: api.DefaultReleaseQuotas()}, set); err != nil {
		t.Errorf("at the level: %v", err)
	}
}
