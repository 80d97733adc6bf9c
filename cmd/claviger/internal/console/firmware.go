package console

import (
	"fmt"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterstatus"
)

// firmwareFindings reports keys that a firmware update would destroy. Policies that would only block until they are
// updated are not a fault, and appear in the Cluster view instead.
func firmwareFindings(r *clusterstatus.FirmwareRisk) []finding {
	if r.Keys == 0 && !r.Incomplete {
		return nil
	}
	f := finding{
		Grade: gradeHarms,
		What:  fmt.Sprintf("A firmware update could permanently destroy at least %s.", countOf(r.Keys, "key", "keys")),
		Why: "The constraints of these keys pin a VM's firmware, which the provider can replace at any boot. " +
			"A key that was handed over needs no action, and leaves this count 30 days after its last release.",
		Do:      "Migrate the data to a policy while the old firmware is still running. The Cluster view lists the keys, and so does:",
		Command: "claviger cluster status --key OPERATOR_KEY",
	}
	if r.Uses == nil {
		f.Do = "Migrate the data to a policy while the old firmware is still running. To list the keys, start the console with --operator-key, or run:"
	}
	if r.Incomplete {
		f.Why += " The count is incomplete, because a node reached its tracking limit."
	}
	return []finding{f}
}
