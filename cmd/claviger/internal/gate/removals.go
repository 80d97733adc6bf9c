package gate

import (
	"fmt"
	"slices"
	"strings"

	"github.com/claviger/claviger/cmd/claviger/internal/access"
	"github.com/claviger/claviger/cmd/claviger/internal/history"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// checkReturns warns of each right that the statement brings back or weakens, and refuses a return that nobody asked for.
func (c *check) checkReturns() {
	var refused Warnings
	var undecided api.ID
	var unasked access.Right
	for _, right := range c.gained {
		returns := false
		for _, removal := range c.removals {
			if !c.undoes(right, removal) {
				continue
			}
			returns = true
			warning := Warning{Code: WarnBringsBack, Text: c.describeReturn(right, removal)}
			c.Warnings.Add(warning)
			if c.mayUndo(removal, right) {
				continue
			}
			refused.Add(warning)
			unasked = right
			if removal.Fate == history.Uncertain {
				undecided = removal.ID
			}
		}
		if !returns && c.History.Exists {
			c.warnOfWeakening(right)
			c.warnOfRevokedImage(right)
		}
	}
	reasons := refused.TextsBeyond(nil)
	if c.Source == FromFile && c.kind == govern.Change {
		reasons = append(reasons, c.revertedSettings()...)
		if c.wasInForce(c.after.Document) { // no refusal, because reverting a commit is a usual way to revoke a build
			c.Warnings.Addf(WarnEarlierDocument,
				"the file equals an earlier version of the policy. Check that your checkout is up to date")
		}
	}
	if len(reasons) > 0 {
		refusal := refusef(CodeOutdated, refusalsOfReturns[c.Source], c.Reference, strings.Join(reasons, "\n"))
		refusal.Removal = undecided
		refusal.Right = unasked
		c.refuse(refusal)
	}
}

// undoes judges a repair by what the removal left, because the policy in force is outdated. A retirement can only be
// repeated after the confirmation, so it stops only a step that would enable its versions meanwhile.
func (c *check) undoes(right access.Right, removal history.Removal) bool {
	if c.Source == FromJournal {
		mustWait := removal.Statement().Kind == govern.RetireKeys && c.kind != govern.EnableKeys
		return !mustWait && removal.UndoneBy(access.Rights{right})
	}
	return c.bringsBack(right, removal.Right)
}

// concernsGain reports whether a removed right matters for one that the statement grants.
func (c *check) concernsGain(removed access.Right) bool {
	return slices.ContainsFunc(c.gained, func(right access.Right) bool {
		return c.bringsBack(right, removed) || right.HasRemovedFirmware(removed, c.inForce)
	})
}

// bringsBack also counts a part of the removed right, if an earlier document had exactly that part.
func (c *check) bringsBack(right, removed access.Right) bool {
	if right.BringsBack(removed, c.inForce) {
		return true
	}
	hadRight := func(d *govern.Document) bool { return slices.ContainsFunc(access.Of(d), right.Equal) }
	isPart := access.Rights{removed}.Covers(right)
	return isPart && slices.ContainsFunc(c.History.Documents(), hadRight)
}

// warnOfRevokedImage covers a repair that allows a revoked image on other firmware, which undoes no removed entry.
func (c *check) warnOfRevokedImage(right access.Right) {
	for _, removal := range c.removals {
		if c.Source != FromJournal || removal.Kind != access.Build || removal.Statement().Document == nil {
			continue
		}
		left := access.Of(removal.Statement().Document) // a move to other firmware leaves the image allowed
		if right.IsRevokedCode(removal.Right, c.inForce) && right.IsRevokedCode(removal.Right, left) {
			c.Warnings.Add(Warning{Code: WarnBringsBack, Text: c.describeReturn(right, removal)})
		}
	}
}

func (c *check) warnOfWeakening(right access.Right) {
	if relaxed := right.Weakens(c.inForce); len(relaxed) > 0 {
		c.Warnings.Addf(WarnWeakens, "this is WEAKER than the policy in force, in %s: %s", strings.Join(relaxed, ", "), right)
	}
	hadFirmware := func(removal history.Removal) bool { return right.HasRemovedFirmware(removal.Right, c.inForce) }
	if slices.ContainsFunc(c.removals, hadFirmware) {
		c.Warnings.Addf(WarnWeakens, "this accepts firmware that was REMOVED from the policy: %s", right)
	}
}

var refusalsOfReturns = map[Source]string{
	FromFile: "the file would undo a later change of %s:\n%s\n" +
		"Update your checkout, or copy the output of 'claviger policy show %[1]s --document' into the file. " +
		"To undo that change on purpose, use 'claviger policy propose' with --bring-back",
	FromPerson: "nothing was signed, because this would undo a later change of %s:\n%s\n" +
		"Check that your checkout is up to date. To undo that change on purpose, add --bring-back",
	FromBuild: "%s has REVOKED this build, so it was not allowed again:\n%s\n" +
		"Update your checkout. To go back to this build on purpose, use 'claviger guest build' and 'claviger policy allow --bring-back'",
	FromJournal: "repeating the lost statements of %s would undo a removal:\n%s",
}

// mayUndo reports whether somebody has asked for the return of a removed right.
func (c *check) mayUndo(removal history.Removal, right access.Right) bool {
	if c.Source != FromJournal {
		isExplicit := c.BringBack || c.kind == govern.EnableKeys // that statement has no other purpose
		return c.Source == FromPerson && (c.Preview || isExplicit)
	}
	isOpenQuestion := removal.Fate == history.Uncertain
	isAsked := c.AsksFor != nil && c.AsksFor(right)
	return removal.Waived || removal.Fate == history.Unapplied || (isAsked && !isOpenQuestion)
}

func (c *check) describeReturn(right access.Right, removal history.Removal) string {
	switch {
	case right.IsRevokedCode(removal.Right, c.inForce):
		return "this allows a REVOKED build again, which then also obtains the rotated keys and new secrets: " + right.String()
	case right.Kind == access.Build:
		return "this restores an entry that was removed or edited: " + right.String()
	case right.Kind == access.Approver:
		return "this makes a REMOVED approver an approver again: " + right.String()
	case right.Kind == access.Writer:
		return "this makes a REMOVED writer a writer again: " + right.String()
	}
	return fmt.Sprintf("this undoes a restriction of %s: %s", right.Kind, right)
}

// revertedSettings names the settings that a file narrows to exactly an earlier value. That exposes nothing, but an
// outdated file would take a key name or a certificate from a running workload.
func (c *check) revertedSettings() (reasons []string) {
	for _, removal := range access.TakenAway(c.inForce, c.rights) {
		hadValue := func(d *govern.Document) bool {
			return access.Of(d).Only(removal.Kind).Equal(c.rights.Only(removal.Kind))
		}
		if !removal.IsRevocation() && slices.ContainsFunc(c.History.Documents(), hadValue) {
			reasons = append(reasons, fmt.Sprintf("this gives %s an earlier value, without: %s", removal.Kind, removal))
		}
	}
	return reasons
}

func (g *Gate) wasInForce(d *govern.Document) bool {
	isSame := func(earlier *govern.Document) bool { return access.SameDocument(earlier, d) }
	return slices.ContainsFunc(g.History.Documents(), isSame)
}

// warnOfRemainingRoles tells those who remove an approver that the same key can still replace secrets.
func (c *check) warnOfRemainingRoles() {
	for _, removed := range c.inForce.Only(access.Approver).Beyond(c.rights) {
		isRemoved := func(writer string) bool { return access.SameKey(writer, removed.Key) }
		if c.kind == govern.Change && slices.ContainsFunc(c.after.Document.Writers, isRemoved) {
			c.Warnings.Addf(WarnStillAllowed, "this key is still a writer, and can replace every secret alone: %s", removed)
		}
	}
}

// Returns warns of what a statement brings back or weakens, for a reader who has only the cluster's history.
func Returns(p *api.Policy, st *govern.Statement) (Warnings, error) {
	h, err := history.New(&api.Cluster{ClusterID: p.ClusterID, Epoch: p.Epoch}, p.ID, p, nil)
	if err != nil {
		return nil, err
	}
	g := &Gate{Facts: Facts{History: h}, inForce: h.State().Rights()}
	c := g.newCheck(Request{Statement: st, Source: FromPerson})
	c.checkReturns()
	return c.Warnings, nil
}

// warnOfNoSpareKey warns when a policy begins to need each of several approvers.
func (c *check) warnOfNoSpareKey() {
	if c.Statement == nil || c.Statement.Document == nil || c.Source == FromJournal {
		return
	}
	needsAll := func(a govern.Approvers) bool { return a.Threshold > 1 && a.Threshold == uint64(len(a.Keys)) }
	approvers := c.Statement.Document.Approvers
	if needsAll(approvers) && (c.History == nil || !needsAll(c.History.State().Document.Approvers)) {
		c.Warnings.Addf(WarnNoSpareKey, "all %d approvers must sign, so after the loss of one key nobody can revoke a build. "+
			"List more approvers than the threshold", approvers.Threshold)
	}
}
