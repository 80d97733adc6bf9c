package clusteradmin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterstatus"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/exceptions"
	"github.com/claviger/claviger/cmd/claviger/internal/journal"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/buildmatch"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/policy"
)

// ExceptionsChange replaces the cluster's exceptions with those of a file.
type ExceptionsChange struct {
	Cluster *connect.Flags
	File    string // the name of the file, for messages
	Section *exceptions.Section
	Keys    []string // files with the signers' keys, beside which their journals are
}

// Draft is a Change. It describes the new exceptions, and who gains or loses access as far as the nodes remember.
func (c ExceptionsChange) Draft(ctx context.Context, v *connect.View) (Draft, error) {
	inForce, err := clusterstatus.ExceptionsInForce(ctx, v)
	if err != nil {
		return Draft{}, err
	}
	present := cmp.Or(inForce, &api.Exceptions{})
	if err := c.checkLines(ctx, v, present); err != nil {
		return Draft{}, err
	}
	next := c.Section.Exceptions()

	var says []string
	if inForce == nil {
		says = append(says, "from now on, refuse overdue firmware and weak constraints that have no exception")
	}
	says = append(says, c.Section.DescribeChange(present)...)
	if report := clusterstatus.PatientStatus(ctx, v).Exceptions; report != nil {
		says = append(says, describeAffected(report, next)...)
	}

	mandate, err := v.Now.Mandate(v.Manifest)
	if err != nil {
		return Draft{}, err
	}
	signed, _ := journal.ReadSigner(c.Cluster.Streams, journal.Paths(c.Keys...), mandate.Operators.Keys...) // a missing journal only costs its warnings
	history := append(exceptions.History(signed.AppliedExceptions(v.Now.ClusterID, v.Now.AdminSequence)), *present)
	returns := history.Returns(c.Section)
	for _, text := range returns {
		says = append(says, "WARNING: "+text+". Unless you mean that, get the current file")
	}
	command := []string{"cluster", "machines", "--exceptions", c.File}
	return Draft{Body: next, Says: says, Present: present, Command: command, Returns: returns}, nil
}

// checkLines refuses lines that would help nobody. It skips those in force, so that a later change of a policy blocks nothing.
func (c ExceptionsChange) checkLines(ctx context.Context, v *connect.View, present *api.Exceptions) error {
	mistakes := c.Section.CheckDates(v.Target.Now())
	for _, line := range c.Section.Constraints {
		if named, _ := present.PolicyFor(line.Constraint.Text); named == line.Policy.Text {
			continue
		}
		document, err := c.readPolicy(ctx, line.Policy.Text)
		if errors.Is(err, &api.Problem{Code: api.CodeNotFound}) {
			mistakes = errors.Join(mistakes, line.Policy.Errorf(
				"the cluster has no policy %s. Correct the name, or let its approvers create it first", line.Policy.Text))
			continue
		}
		if err != nil {
			return err
		}
		if err := checkNoEntryIsWeak(document); err != nil {
			mistakes = errors.Join(mistakes, line.Policy.Errorf("the policy %s would not keep strangers out, because %v. "+
				"Let its approvers first correct that entry; see docs/reference/platforms.md#weak-constraints", line.Policy.Text, err))
		}
		if !mayAllow(document, line.Constraint.Text) {
			mistakes = errors.Join(mistakes, line.Constraint.Errorf(
				"the policy %s does not allow this constraint's build, which would still be refused. "+
					"Let its approvers first add the build with 'claviger policy allow'", line.Policy.Text))
		}
	}
	if mistakes != nil {
		return cli.Usagef("%s: %w", c.File, mistakes)
	}
	return nil
}

// readPolicy returns the document in force. The client that submits a statement accepts any member, and so reads no policies.
func (c ExceptionsChange) readPolicy(ctx context.Context, name string) (document *govern.Document, err error) {
	err = c.Cluster.WithCompliantMember(ctx, func(ctx context.Context, v *connect.View) error {
		p, err := v.Client.Policy(ctx, name)
		if err != nil {
			return err
		}
		history, err := govern.TraceOpen(&p)
		document = govern.InForce(history)
		return err
	})
	return document, err
}

// checkNoEntryIsWeak refuses a policy that could admit the same strangers as the weak constraint that it is to guard.
func checkNoEntryIsWeak(d *govern.Document) error {
	if d == nil {
		return nil
	}
	for i, entry := range d.Allow {
		if weaknesses := entry.Weaknesses(); len(weaknesses) > 0 {
			return fmt.Errorf("its entry %d is weak: %w", i+1, weaknesses[0])
		}
	}
	return nil
}

// mayAllow reports whether a policy has an entry for a constraint's build. It gives the benefit of the doubt to a constraint that
// does not name one build in the usual way, because the cluster judges each request anyway.
func mayAllow(d *govern.Document, constraint string) bool {
	c, err := policy.ParseConstraint(constraint)
	if err != nil || d == nil {
		return true
	}
	build, err := govern.AlternativeOf(c)
	if err != nil {
		return true
	}
	// The two need not name the same registers: on Azure, a build's own constraint has PCR7, and a sound entry has PCR2 instead.
	return slices.ContainsFunc(d.Allow, func(entry govern.Alternative) bool {
		return buildmatch.Compare(entry, buildmatch.OfEntry(build)).Verdict != buildmatch.Contradicts
	})
}

// describeAffected names the machines and constraints that the next exceptions would treat differently.
func describeAffected(r *api.ExceptionsReport, next *api.Exceptions) (says []string) {
	for _, f := range r.Firmware {
		isAccepted := clusterstatus.NeededDate(f).IsAcceptedBy(next)
		switch {
		case isAccepted && f.Refused:
			says = append(says, "gains access: "+clusterstatus.DescribeOverdue(f))
		case isAccepted || f.Refused:
		case f.Role == api.RoleNode:
			says = append(says, "CANNOT BE REPLACED OR RESTORED on such firmware: "+clusterstatus.DescribeOverdue(f))
		default:
			says = append(says, "LOSES ACCESS: "+clusterstatus.DescribeOverdue(f))
		}
	}
	for _, c := range r.Constraints {
		switch isNamed := clusterstatus.IsNamed(c, next); {
		case isNamed && c.Refused:
			says = append(says, "gains access, where the policy allows it: "+clusterstatus.DescribeWeak(c))
		case !isNamed && !c.Refused:
			says = append(says, "LOSES ACCESS: "+clusterstatus.DescribeWeak(c))
		}
	}
	if r.Others > 0 {
		says = append(says, clusterstatus.DescribeOthers(r))
	}
	limit := fmt.Sprintf("the nodes know only who has asked for a key since %s", r.Since.UTC().Format(time.RFC3339))
	if r.Incomplete {
		limit += ", and not all of those"
	}
	return append(says, limit)
}
