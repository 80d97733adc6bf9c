package cluster

import (
	"testing"

	"github.com/claviger/claviger/kds/api"
)

// Who raises one quota does not lower another that was set before.
func TestOmittedQuotasAreUnchanged(t *testing.T) {
	t.Parallel()
	now := api.ReleaseQuotas{Machine: 50, Binding: 60, Constraints: 70}
	if got := changedQuotas(now, api.ReleaseQuotas{Constraints: 80}); got != (api.ReleaseQuotas{Machine: 50, Binding: 60, Constraints: 80}) {
		t.Errorf("%+v", got)
	}
}
