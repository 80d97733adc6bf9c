package exceptions

import (
	"errors"
	"fmt"

	"github.com/claviger/claviger/internal/nodepolicy"
)

// WhatTheChecksNeed is for the operators of a cluster of 0.14.0 or earlier, before its checks begin. Nodes of those releases remember
// neither firmware nor constraints, so no command can list the workloads.
const WhatTheChecksNeed = `These get no keys without a line under exceptions in cluster.yaml:
- Machines whose firmware has been outdated for over a year. Workloads of 0.14.0 do not log it, but 'claviger here' there says whether
  it is overdue, and prints its date. Update them, or write, for example:
    firmware: {workloads: {tdx: 2025-05-14}}
- Workloads without a policy on TDX, SEV-SNP or Azure whose constraint is weak. Apps log it as policy= when they are ready, function hosts
  as constraint=. 'claviger run' does not print it, so see step 4 of UPGRADING.md. Create a policy that allows the build, and write:
    constraints: [{constraint: "TD:…", policy: TEAM/POLICY}]
A forgotten workload loses no data: 'claviger cluster status' then shows its line.`

// OfNode returns the exception that a node on this firmware needs.
func OfNode(f nodepolicy.Firmware) Date {
	return Date{Role: Nodes, Processor: f.Processor, Day: f.Date}
}

// WithLine adds the line for cluster.yaml to the refusal of a node's firmware. It returns other errors unchanged.
func WithLine(err error) error {
	return withLine(err, "into your own cluster.yaml, and repeat the command")
}

// WithLineOfGenesis is like WithLine, for a bootstrap that runs from files.
func WithLineOfGenesis(err error) error {
	return withLine(err, "under genesis in the first node's configuration, and start it again")
}

func withLine(err error, where string) error {
	overdue, isOverdue := errors.AsType[*nodepolicy.OverdueError](err)
	if !isOverdue {
		return err
	}
	return fmt.Errorf("%w.\nIf the machine is yours, and you accept that risk, write this %s.\n"+
		"It replaces 'exceptions: {}'. If that section has entries, add only the date to them:\n\n  %s",
		err, where, OfNode(overdue.Firmware).Line())
}
