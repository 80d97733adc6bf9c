package clusterstatus

import (
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/kds/api"
)

// The status warns about a node only if it has used more than half of its key release quota.
func TestQuotasInTheStatus(t *testing.T) {
	t.Parallel()
	v := healthyView(3)
	for i := range v.Health {
		v.Health[i].Collateral = new(time.Now().Add(1000 * time.Hour))
	}
	v.ReleaseQuotas = api.ReleaseQuotas{Machine: 1, Binding: 10, Constraints: 100}
	v.ReleaseUse = []api.ReleaseUse{{Slot: "a", Used: 50}, {Slot: "b", Used: 51}}
	var text strings.Builder
	v.Write(&text)
	if out := text.String(); !strings.Contains(out, "NODE b HAS RELEASED 51 OF 100 KEYS") || strings.Count(out, "HAS RELEASED") != 1 {
		t.Errorf("want a quota warning only for node b, got:\n%s", out)
	}
}
