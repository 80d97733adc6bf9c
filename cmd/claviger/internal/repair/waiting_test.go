package repair

import "testing"

func TestRepairListsTheRevocationThatItEnds(t *testing.T) {
	withCluster(t, func(s *testCluster) {
		s.proposeAndApprove(s.allowCommand("old", "new"))
		s.loseChanges(true, func() { s.proposeAndApprove("key rotate acme/shop") })
		s.mustRun(s.allowCommand("new") + " --key alice")
		s.mustRun("repair acme/shop --dry-run"+bothKeys, "ends            proposal", "revokes", "DISCARDS")
	})
}
