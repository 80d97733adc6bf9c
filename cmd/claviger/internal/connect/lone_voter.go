package connect

import (
	"slices"

	"github.com/claviger/claviger/kds/api"
)

// LoneVoterCode is the stable code of the warning from LoneVoterWarning.
const LoneVoterCode = "lone_voter"

// LoneVoter returns the slot of the only voter in a cluster that has several slots, or "" if that is not the case.
func LoneVoter(c *api.Cluster) string {
	voter := slices.IndexFunc(c.Members, func(m api.Member) bool { return m.Voter })
	if voter < 0 || len(c.Voters) != 1 || len(c.Members) == 1 {
		return ""
	}
	return c.Members[voter].Slot
}

// LoneVoterWarning returns a text for signers if their change would be stored on one disk only. It returns "" until a
// second node has joined after a recovery, because every new epoch begins with one voter, and a repair must not wait.
func LoneVoterWarning(c *api.Cluster) string {
	slot := LoneVoter(c)
	hasJoined := func(m api.Member) bool { return m.Slot != slot && m.Admitted > 0 }
	if slot == "" || !slices.ContainsFunc(c.Members, hasJoined) {
		return ""
	}
	return "only node " + slot + " votes, so changes are stored on one disk until another node has joined. " +
		"They are lost if that disk fails first"
}
