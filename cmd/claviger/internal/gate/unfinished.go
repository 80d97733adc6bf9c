package gate

import (
	"fmt"
	"slices"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/access"
	"github.com/claviger/claviger/cmd/claviger/internal/history"
	"github.com/claviger/claviger/internal/buildmatch"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// believes reports whether the signers have reason to believe in a removal. A proposal that only others have signed does
// not count, so no key can block another.
func (g *Gate) believes(removal history.Removal) bool {
	return removal.WasApplied || len(g.Signers) == 0 || slices.ContainsFunc(g.Signers, removal.IsSignedBy)
}

func (g *Gate) isUnfinished(removal history.Removal, rights access.Rights) bool {
	isSettled := removal.Fate == history.Kept || removal.Waived || g.Answers.GivenUp[removal.ID]
	return !isSettled && g.believes(removal) && removal.IsIncompleteIn(rights)
}

// Unfinished describes what a statement in the signers' journals takes away, as far as the policy still has it.
func (g *Gate) Unfinished(id api.ID) (rights []string) {
	for _, removal := range g.History.Removals(g.Answers, g.Signers, nil) {
		if removal.ID == id && g.isUnfinished(removal, g.inForce) {
			rights = append(rights, removal.Remaining(g.inForce).String())
		}
	}
	return rights
}

// checkUnfinished handles the removals that have expired, were replaced, or ended with a recovery.
func (c *check) checkUnfinished() {
	if c.kind == govern.Reject {
		return
	}
	for _, removal := range c.removals {
		// Other rules report a removal that is waiting, unless an earlier step of the chain has ended it.
		isWaiting := c.isWaiting(removal.ID) && (c.Statement == nil || c.isNext())
		if isWaiting || c.isOnlyUndoneNow(removal) || !c.isUnfinished(removal, c.rights) {
			continue
		}
		removal.Removal = removal.Remaining(c.rights)
		problem := fmt.Sprintf("the revocation %.16s is NOT in force, because it has expired, was replaced, "+
			"or ended with a recovery. The policy still has: %s", removal.ID, removal)
		if !removal.IsRevocation() {
			problem = fmt.Sprintf("the restriction of %s in statement %.16s is NOT in force. The policy still permits: %s",
				removal.Kind, removal.ID, removal)
		}
		giveUp := fmt.Sprintf("If you no longer want it: claviger policy reject %s --proposal %s%s --key …",
			c.Reference, removal.ID, c.SameCluster)
		c.Warnings.Addf(WarnRemovalUnfinished, "%s. Sign it again. %s", problem, giveUp)
		if c.createsKeyVersion() && removal.IsRevocation() && c.refusal == nil {
			for _, other := range c.Unfinished(removal.ID) {
				if other != removal.String() {
					problem += "\nThe same statement also removes: " + other
				}
			}
			refusal := refusef(CodeRevocationUnfinished, "the keys were not rotated: %s\n%s\n%s",
				problem, c.adviseRevocation(removal), giveUp)
			refusal.Removal = removal.ID
			c.refuse(refusal)
		}
	}
}

// isOnlyUndoneNow reports whether a removal is in force until this statement undoes it, which checkReturns reports. That does
// not apply to a repair, for which the policy in force is outdated.
func (c *check) isOnlyUndoneNow(removal history.Removal) bool {
	undoes := func(right access.Right) bool { return c.undoes(right, removal) }
	return c.Source != FromJournal && slices.ContainsFunc(c.gained, undoes) && !removal.IsIncompleteIn(c.inForce)
}

func (c *check) adviseRevocation(removal history.Removal) string {
	expires := c.otherExpiry()
	if !buildmatch.IdentifiesBuild(removal.Entry) || !removal.IsWhole() {
		return "Make that change again with 'claviger policy propose" + expires + "', and have it approved first"
	}
	build := buildmatch.ID(removal.Entry)
	if d := removal.Statement().Document; d != nil && buildmatch.HasBuildOf(removal.Entry, d.Allow) {
		build += " --entry-only"
	}
	return fmt.Sprintf("Sign it again, and have it approved first: claviger policy revoke %s %s%s%s --key …",
		c.Reference, build, expires, c.SameCluster)
}

// otherExpiry returns the flag, if any is needed, that makes a new proposal differ from the signers' earlier attempts.
// The cluster refuses a statement that was rejected or replaced.
func (c *check) otherExpiry() string {
	taken := map[string]bool{} // the expiry dates of the attempts that a new proposal could equal
	for _, removal := range c.removals {
		st := removal.Statement()
		if st.After == c.History.Policy.Last && st.Epoch == c.History.Policy.Epoch && !st.Expired(c.Now) {
			taken[st.Expires] = true
		}
	}
	if len(taken) == 0 {
		return ""
	}
	const shortestDays = 7
	for days := shortestDays; ; days++ {
		if day := c.Now.UTC().AddDate(0, 0, days).Format(time.DateOnly); !taken[day] {
			return " --expires " + day
		}
	}
}
