package console

import (
	"fmt"
	"slices"
	"strings"

	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// pendingChange is a statement about a policy that is waiting for signatures.
type pendingChange struct {
	policy  string
	address string   // of the proposal on the page
	needs   int      // how many more signatures are needed
	missing []string // the approvers who have neither signed nor rejected it
	revokes bool     // it takes away a build, an approver or a writer
}

// changesOf returns the open statements in a policy's history, each with the approvers who can still sign it.
func changesOf(life *admin.Life) (all []pendingChange) {
	if life.Document == nil {
		return nil
	}
	for _, open := range life.Open {
		if open.Expired {
			continue
		}
		c := pendingChange{
			policy:  life.Name,
			address: policyAddress(life.ID, "proposal", open.Statement),
			revokes: open.Revokes,
			needs:   int(life.Document.Approvers.Threshold),
		}
		for _, text := range life.Document.Approvers.Keys {
			key, err := govern.ParseKey(text)
			if err != nil {
				continue
			}
			fingerprint := key.Fingerprint()
			// A signer is listed as "FINGERPRINT" or as "COMMENT (FINGERPRINT)".
			isThisKey := func(who string) bool { return who == fingerprint || strings.HasSuffix(who, "("+fingerprint+")") }
			switch {
			case slices.ContainsFunc(open.Signed, isThisKey):
				c.needs--
			case !slices.ContainsFunc(open.Rejected, isThisKey):
				name := key.Comment
				if name == "" {
					name = fingerprint
				}
				c.missing = append(c.missing, name)
			}
		}
		all = append(all, c)
	}
	return all
}

func (c *pendingChange) toFinding() finding {
	needed := max(1, c.needs) // the statement is still open, so never report that it needs no signature
	signatures := countOf(needed, "more signature", "more signatures")
	subject := "A change to"
	if c.revokes {
		subject = "A revocation in"
	}
	return finding{
		Grade: gradeAsks,
		What:  fmt.Sprintf("%s the policy %s needs %s.", subject, c.policy, signatures),
		Why:   "It can be signed by " + strings.Join(c.missing, " or ") + ".",
		Link:  c.address,
	}
}

// repairFindings reports the policies that await their repair after a restore. The cluster counts those of all teams, and
// policies has those that the console can name.
func repairFindings(c *api.Cluster, policies []admin.ListedPolicy) (all []finding) {
	var closed, unconfirmed []string
	for _, p := range policies {
		if p.Closed {
			closed = append(closed, p.Name)
		} else if p.Unconfirmed {
			unconfirmed = append(unconfirmed, p.Name)
		}
	}
	add := func(count int, what, why, who string, names []string) {
		if count > 0 {
			all = append(all, finding{
				Grade:   gradeStops,
				What:    countOf(count, "policy is", "policies are") + " " + what,
				Why:     why,
				For:     names,
				Do:      "Each of the " + who + " runs:",
				Command: "claviger repair --key YOUR_KEY",
			})
		}
	}
	add(int(c.ClosedPolicies), "closed after a restore.",
		"A closed policy releases no keys, because the restore may have lost a revocation.", "approvers and writers", closed)
	add(int(c.UnconfirmedPolicies)-int(c.ClosedPolicies), "unconfirmed after a restore.",
		"Such a policy may allow revoked builds again, and its secrets cannot be read.", "approvers and writers", unconfirmed)
	if c.UnconfirmedPolicies == 0 {
		add(int(c.PoliciesAwaitingWriters), "waiting for writers after a restore.",
			"The secrets of such a policy are withheld, because a newer value may be lost.", "writers", nil)
	}
	return all
}
