package console

import (
	"fmt"

	"github.com/claviger/claviger/cmd/claviger/internal/cluster"
)

// firmwareWaits is about keys that a firmware update would end. Policies that would only wait are no fault, and stand with the cluster.
func firmwareWaits(r *cluster.FirmwareRisk) []wait {
	if r.Keys == 0 && !r.Incomplete {
		return nil
	}
	w := wait{
		Grade: gradeHarms, What: fmt.Sprintf("One firmware update ends at least %s for good.", count(r.Keys, "key", "keys")),
		Why:     "The constraint of such a key names the firmware of a VM, and the provider can replace that at any start.",
		Do:      "Move the data to a policy while the old firmware runs. The keys are listed with the cluster below, and by:",
		Command: "claviger cluster status --key OPERATOR_KEY",
	}
	if r.Uses == nil {
		w.Do = "Move the data to a policy while the old firmware runs. With --operator-key this page lists the keys. So does:"
	}
	if r.Incomplete {
		w.Why += " A node had no room to count all."
	}
	return []wait{w}
}
