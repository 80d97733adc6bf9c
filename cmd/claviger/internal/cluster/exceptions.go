package cluster

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/clusteradmin"
	"github.com/claviger/claviger/cmd/claviger/internal/clusterspec"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/exceptions"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
)

// signExceptions is 'cluster machines --exceptions'.
func (f *machinesFlags) signExceptions(cmd *cobra.Command, s *cli.Streams, file string) error {
	if err := cli.Unused(cmd, "with --exceptions", "nodes", "workloads", "leaving"); err != nil {
		return err
	}
	spec, err := clusterspec.ReadSections(s, file)
	if err != nil {
		return err
	}
	if spec.Exceptions == nil {
		return cli.Usagef("%s has no section exceptions.\n%s\nIf you need no exception, write 'exceptions: {}'", file, exceptions.WhatTheChecksNeed)
	}
	change := clusteradmin.ExceptionsChange{Cluster: &f.cluster, File: file, Section: spec.Exceptions, Keys: f.keys}
	return f.runChange(cmd, s, func(ctx context.Context, v *connect.View) (clusteradmin.Draft, error) {
		d, err := change.Draft(ctx, v)
		if err != nil || f.bringBack || len(f.keys) == 0 {
			return d, err
		}
		return d, clusteradmin.RefuseReturns(d.Returns)
	})
}

// askForLateFirmware offers an exception if nodes have overdue firmware. Without a person, it only names the line to add,
// and 'cluster apply' refuses the nodes until then.
func (plan *bootstrapPlan) askForLateFirmware(ctx context.Context, s *cli.Streams) {
	var needed api.AcceptedFirmware
	for _, m := range plan.reported {
		if m.firmware.Overdue {
			needed = needed.Including(m.firmware.Processor, m.firmware.Date)
			plan.lateFirmware = append(plan.lateFirmware,
				fmt.Sprintf("%s has OVERDUE firmware, with only the fixes up to %s", m.origin, m.firmware.Date))
		}
	}
	dates := exceptions.DatesIn(&api.Exceptions{Nodes: needed})
	if len(dates) == 0 {
		return
	}

	accepts := !s.JSON && s.InIsTerminal()
	for _, date := range dates {
		question := fmt.Sprintf("Nodes run on %s firmware of %s, which has been outdated for over a year. Known attacks on it may reveal "+
			"the root secrets.\nType yes to accept it until you update the machines", date.Processor, date.Day)
		accepts = accepts && s.AskForYes(ctx, question)
	}
	if accepts {
		plan.exceptions = &exceptions.Section{}
		plan.exceptions.Firmware.Nodes = exceptions.DatesOf(needed)
		plan.lateFirmware = append(plan.lateFirmware, "cluster.yaml accepts that for nodes. Workloads on such firmware need a date of their own")
		return
	}
	plan.lateFirmware = append(plan.lateFirmware, "Update the machines before the bootstrap. Or accept that risk, and add this to cluster.yaml:")
	for _, date := range dates {
		plan.lateFirmware = append(plan.lateFirmware, date.Line())
	}
}
