package console

import (
	"cmp"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterstatus"
	"github.com/claviger/claviger/kds/api"
)

// exceptionFindings reports an upgrade whose checks are still off, and the machines and constraints that lack an exception.
func exceptionFindings(c *clusterstatus.View) (all []finding) {
	if c.Exceptions == nil {
		return nil
	}
	if c.AwaitsChecks() {
		all = append(all, finding{
			Grade:   gradeHarms,
			What:    "The upgrade is not complete, so outdated firmware and weak constraints still get keys.",
			Do:      "Write the section exceptions in cluster.yaml, and have the operators sign it; see UPGRADING.md.",
			Command: statusCommand,
		})
	}

	var lacking []string
	inForce := cmp.Or(c.Exceptions.InForce, &api.Exceptions{})
	for _, f := range c.Exceptions.Firmware {
		if !clusterstatus.NeededDate(f).IsAcceptedBy(inForce) {
			lacking = append(lacking, clusterstatus.DescribeOverdue(f))
		}
	}
	for _, weak := range c.Exceptions.Constraints {
		if !clusterstatus.IsNamed(weak, inForce) {
			lacking = append(lacking, clusterstatus.DescribeWeak(weak))
		}
	}
	if len(lacking) > 0 {
		all = append(all, finding{
			Grade: gradeHarms,
			What:  "Machines with overdue firmware or weak constraints have asked for keys, and have no exception.",
			Why: "Somebody else's machine can appear here, so compare the ids with your inventory. " +
				"A request stays listed for up to 30 days, also after an update or a revocation.",
			For:     lacking,
			Do:      "Update the firmware or the workload. If that must wait, this prints the exception to add:",
			Command: statusCommand,
		})
	}
	return all
}
