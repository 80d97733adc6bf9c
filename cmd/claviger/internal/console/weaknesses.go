package console

import (
	"fmt"
	"strings"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterstatus"
	"github.com/claviger/claviger/cmd/claviger/internal/exceptions"
	"github.com/claviger/claviger/kds/api"
)

// A weakness is a lasting condition that makes an attack easier. Unlike a fault, it may be the operators' choice, so the
// overview lists it apart.

// clusterWeaknesses returns the weaknesses of the node policy, the machine lists, the exceptions and the nodes' firmware.
func (s *observations) clusterWeaknesses() (all []finding) {
	c := s.cluster
	if c == nil || s.dev { // 'claviger dev' has no configuration to correct
		return nil
	}
	add := func(f finding) {
		if len(f.For) > 0 {
			f.Grade = gradeWeakens
			all = append(all, f)
		}
	}
	add(finding{
		What:    "The node policy is weak.",
		For:     nodePolicyWeaknesses(c),
		Do:      "Replace these constraints with stricter ones. To list them:",
		Command: "claviger cluster policy",
	})
	add(finding{
		What:    "The cluster accepts machines that are not listed.",
		Why:     "Somebody who breaks into a processor can forge any measurement, but not the machine's id.",
		For:     unlistedRoles(&c.Cluster),
		Do:      "On your own servers, list the machines in cluster.yaml; see docs/how-to/machines.md. To see the lists:",
		Command: "claviger cluster machines",
	})
	add(finding{
		What: "Nodes were admitted with outdated firmware.",
		For:  outdatedMembers(c.Members),
		Do:   "Update their firmware, and restart them one at a time; see docs/how-to/firmware.md.",
	})
	if c.Exceptions != nil && c.Exceptions.InForce != nil {
		add(finding{
			What: "The operators' exceptions accept outdated firmware or weak constraints.",
			For:  exceptions.Describe(c.Exceptions.InForce, nil),
			Do:   "Remove each from cluster.yaml when no machine or workload needs it any more.",
		})
	}
	return all
}

func nodePolicyWeaknesses(c *clusterstatus.View) (lines []string) {
	for _, text := range c.NodePolicyNow {
		lines = append(lines, clusterstatus.WeaknessWarnings(text)...)
	}
	return lines
}

func unlistedRoles(c *api.Cluster) (lines []string) {
	if c.Machines.Nodes == 0 {
		lines = append(lines, "Any machine that satisfies the node policy may hold the root secrets.")
	}
	if c.Machines.Workloads == 0 {
		lines = append(lines, "Workloads may obtain keys on any machine.")
	}
	if c.AWS {
		lines = append(lines, "The cluster accepts evidence from AWS, to which no list applies.")
	}
	for _, m := range c.Members {
		if m.Unlisted {
			lines = append(lines, fmt.Sprintf("Node %s was last admitted on an unlisted machine. If it still runs, it has the root secrets.", m.Slot))
		}
	}
	return lines
}

func outdatedMembers(members []api.Member) (lines []string) {
	for _, m := range members {
		if strings.HasPrefix(m.TCBStatus, "OutOfDate") {
			lines = append(lines, fmt.Sprintf("node %s: %s", m.Slot, m.TCBStatus))
		}
	}
	return lines
}

// policyWeaknesses returns a finding if there are lines that describe weak entries of a policy.
func policyWeaknesses(p api.PolicyLine, lines []string) []finding {
	if len(lines) == 0 {
		return nil
	}
	return []finding{{
		Grade: gradeWeakens,
		What:  "The policy " + p.Name + " has weak entries.",
		For:   lines,
		Do:    "They still obtain keys, but the policy takes no further build until its approvers correct or remove them.",
		Link:  policyAddress(p.ID.String()),
	}}
}
