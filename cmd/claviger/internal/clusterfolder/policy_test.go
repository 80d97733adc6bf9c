package clusterfolder

import (
	"reflect"
	"strings"
	"testing"

	"github.com/claviger/claviger/kds/api"
)

func TestMergeOfNodePoliciesHidesNoRevocation(t *testing.T) {
	seen := func(epoch, version uint64, builds ...string) seenPolicy {
		return seenPolicy{epoch: epoch, policy: api.NodePolicy{Version: version, Constraints: builds}}
	}
	for _, c := range []struct {
		name           string
		earlier, later seenPolicy
		isRefused      bool
	}{
		{"upgrade", seen(1, 1, "old"), seen(1, 3, "new"), false},
		{"recovery that keeps the revocation", seen(1, 3, "new"), seen(2, 2, "new"), false},
		{"recovery that loses the revocation", seen(1, 3, "new"), seen(2, 2, "new", "old"), true},
		{"further changes after the loss", seen(1, 3, "new"), seen(2, 4, "old"), true},
	} {
		for _, versions := range [][]seenPolicy{{c.earlier, c.later}, {c.later, c.earlier}} {
			got, err := chooseLatest(versions)
			if c.isRefused && (err == nil || !strings.Contains(err.Error(), `revocation of this build: "old"`)) {
				t.Errorf("%s: got %v, want a refusal that names the build", c.name, err)
			}
			if !c.isRefused && !reflect.DeepEqual(got, c.later) {
				t.Errorf("%s: got %v and %v, want the later policy", c.name, got, err)
			}
		}
	}
}
