package cluster

import (
	"strings"
	"testing"

	"github.com/claviger/claviger/enclave/app"
	"github.com/claviger/claviger/enclave/functions"
	"github.com/claviger/claviger/kds/api"
)

// TestHandingOverIsNoBackup: a host can change the log of an app, so that the command for a backup names the register that hands the app's data
// to a policy. Operators read what they sign.
func TestHandingOverIsNoBackup(t *testing.T) {
	t.Parallel()
	id := api.ID{1}
	for name, what := range map[string]string{app.HeirRegister + "notes": "the app notes", functions.HeirRegister: "all projects of function hosts"} {
		says := strings.Join(RegistersText(name, "C:4fe6", id, 0), "\n")
		if !strings.Contains(says, what) || !strings.Contains(says, "can READ all of it") || !strings.Contains(says, "claviger policy show "+id.String()) || strings.Contains(says, "as the latest") {
			t.Errorf("data goes to a policy: %s", says)
		}
	}
	if says := strings.Join(RegistersText("notes/store/", "C:4fe6", id, 3), "\n"); strings.Contains(says, "READ") || !strings.Contains(says, "as the latest") {
		t.Errorf("a backup: %s", says)
	}
}
