package registers

import (
	"crypto/sha256"
	"strings"
	"testing"

	"github.com/claviger/claviger/internal/register"
	"github.com/claviger/claviger/kds/api"
)

// A host can edit an app's log, so that the command for accepting a backup names the register that hands the app's data to a policy.
// The text that operators review must therefore tell a handover from a backup.
func TestHandoverIsNotDescribedAsABackup(t *testing.T) {
	t.Parallel()
	id := api.ID{1}
	for name, what := range map[string]string{register.AppHeirPrefix + "notes": "the app notes", register.FunctionsHeir: "all projects of function hosts"} {
		says := strings.Join(Describe(name, "C:4fe6", id, 0), "\n")
		if !strings.Contains(says, what) || !strings.Contains(says, "can READ all of it") || !strings.Contains(says, "claviger policy show "+id.String()) || strings.Contains(says, "as the latest") {
			t.Errorf("the text of a handover lacks a warning, or describes a backup: %s", says)
		}
	}
	if says := strings.Join(Describe("notes/store/", "C:4fe6", id, 3), "\n"); strings.Contains(says, "READ") || !strings.Contains(says, "as the latest") {
		t.Errorf("the text of a backup does not describe only a backup: %s", says)
	}
}

// A host that deletes or replaces a file makes the workload print a command that accepts the loss.
func TestAcceptanceNamesItsEffectAndTheHost(t *testing.T) {
	t.Parallel()
	for effect, digest := range map[string]api.ID{"RESETS the state to empty": sha256.Sum256(nil), "ROLLS BACK": {1}, "can FORGE": {2}} {
		says := strings.Join(Describe("orders/state/count", "acme/orders", digest, 3), "\n")
		for _, want := range []string{effect, "the host can hide the newest copy", "look for that copy first"} {
			if !strings.Contains(says, want) {
				t.Errorf("the acceptance of %s does not say %q:\n%s", digest, want, says)
			}
		}
	}
}
