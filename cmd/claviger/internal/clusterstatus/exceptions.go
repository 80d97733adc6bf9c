package clusterstatus

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/exceptions"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/state"
)

// ExceptionsInForce returns the cluster's exceptions, or nil if its checks have not begun. v.Now must be current.
func ExceptionsInForce(ctx context.Context, v *connect.View) (*api.Exceptions, error) {
	if v.Now.Level < state.LevelExceptions {
		return nil, nil
	}
	reply, err := v.Client.Machines(ctx)
	return reply.Exceptions.InForce, err
}

// mergeExceptions combines the members' reports, or returns nil if there is none. Since is the latest of theirs, and a member
// without a report makes the result incomplete.
func mergeExceptions(health []MemberHealth) *api.ExceptionsReport {
	var all api.ExceptionsReport
	reports := 0
	for _, h := range health {
		r := h.exceptions
		if r == nil {
			continue
		}
		reports++
		all.InForce = cmp.Or(all.InForce, r.InForce) // each member has asked the leader
		if r.Since.After(all.Since) {
			all.Since = r.Since
		}
		all.Incomplete = all.Incomplete || r.Incomplete
		all.Others = max(all.Others, r.Others)
		for _, f := range r.Firmware {
			all.Firmware = withFirmware(all.Firmware, f)
		}
		for _, c := range r.Constraints {
			all.Constraints = withConstraint(all.Constraints, c)
		}
	}
	if reports == 0 {
		return nil
	}
	all.Incomplete = all.Incomplete || reports < len(health)
	return &all
}

// withFirmware does not add the counts of two members, because a machine may have asked both.
func withFirmware(list []api.OverdueFirmware, f api.OverdueFirmware) []api.OverdueFirmware {
	at := slices.IndexFunc(list, func(other api.OverdueFirmware) bool {
		return other.Role == f.Role && NeededDate(other) == NeededDate(f) && other.Refused == f.Refused
	})
	if at < 0 {
		return append(list, f)
	}
	machines := max(list[at].Machines, f.Machines)
	if f.Last.After(list[at].Last) {
		list[at] = f
	}
	list[at].Machines = machines
	return list
}

func withConstraint(list []api.WeakConstraint, c api.WeakConstraint) []api.WeakConstraint {
	at := slices.IndexFunc(list, func(other api.WeakConstraint) bool { return other.Hash == c.Hash })
	if at < 0 {
		return append(list, c)
	}
	if c.Last.After(list[at].Last) {
		list[at] = c
	}
	return list
}

// NeededDate returns the exception that the machines need.
func NeededDate(f api.OverdueFirmware) exceptions.Date {
	role := exceptions.Workloads
	if f.Role == api.RoleNode {
		role = exceptions.Nodes
	}
	return exceptions.Date{Role: role, Processor: f.Processor, Day: f.Date}
}

// DescribeOverdue names machines with overdue firmware.
func DescribeOverdue(f api.OverdueFirmware) string {
	return fmt.Sprintf("%s of %s with %s firmware of %s (last %s, on %s)",
		cli.Count(f.Machines, "machine"), NeededDate(f).Role, f.Processor, f.Date, f.Machine, f.Last.Format(time.DateOnly))
}

// DescribeOthers counts the machines of api.ExceptionsReport.Others.
func DescribeOthers(r *api.ExceptionsReport) string {
	return fmt.Sprintf("workloads without a policy have asked from %s with overdue firmware. "+
		"Anybody can run those, so no date is shown; yours log it when they are refused", cli.Count(r.Others, "machine"))
}

// DescribeWeak names a weak constraint that a workload has used.
func DescribeWeak(c api.WeakConstraint) string {
	return fmt.Sprintf("the weak constraint with the SHA-256 %.16s… (last on the machine %s, on %s)",
		c.Hash, c.Machine, c.Last.Format(time.DateOnly))
}

// IsNamed reports whether e names a policy for the constraint.
func IsNamed(c api.WeakConstraint, e *api.Exceptions) bool {
	return slices.ContainsFunc(e.Constraints, func(named api.ConstraintPolicy) bool { return named.Constraint == c.Hash })
}

// AwaitsChecks reports whether an upgrade has reached the level of the checks, but the operators have not turned them on.
func (c *View) AwaitsChecks() bool { return c.Exceptions != nil && c.Exceptions.InForce == nil }

// WriteExceptions prints the exceptions in force, and the recent requests that they do not cover.
func WriteExceptions(table cli.Rows, r *api.ExceptionsReport) {
	if r.InForce == nil {
		table.Add("exceptions", "THE UPGRADE IS NOT COMPLETE: outdated firmware and weak constraints still get keys")
		table.Add("", "write the section exceptions in cluster.yaml, and sign it with 'claviger cluster apply' or 'cluster machines --exceptions'")
	} else {
		table.List("exceptions", exceptions.Describe(r.InForce, nil))
	}

	inForce := cmp.Or(r.InForce, &api.Exceptions{})
	var lines []string
	for _, f := range r.Firmware {
		if needed := NeededDate(f); !needed.IsAcceptedBy(inForce) {
			lines = append(lines, outcomeOf(f.Refused, f.Role == api.RoleNode)+DescribeOverdue(f), needed.Line())
		}
	}
	for _, c := range r.Constraints {
		if !IsNamed(c, inForce) {
			line := exceptions.ConstraintLine(cmp.Or(c.Text, "as in the workload's log"))
			lines = append(lines, outcomeOf(c.Refused, false)+DescribeWeak(c), "under exceptions.constraints: "+line)
		}
	}
	if len(lines) > 0 {
		table.List("no exception", append(lines, linesLinger, othersAppear))
	}
	if r.Others > 0 {
		table.Add("overdue", "%s", DescribeOthers(r))
	}
}

const linesLinger = "A request stays listed for up to 30 days. A machine that was updated since, or a revoked build, needs no line. " +
	"Others need theirs for their next key"

const othersAppear = "Somebody else's machine can appear here. Compare its id with your inventory before you add a line, and prefer an update"

// outcomeOf predicts nothing for a workload, because a node knows only the last request that it has answered itself.
func outcomeOf(isRefused, isNode bool) string {
	switch {
	case isRefused:
		return "REFUSED: "
	case isNode:
		return "cannot be replaced or restored: "
	}
	return "was served: "
}
