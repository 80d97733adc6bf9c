package repair

import "testing"

func TestRepairListsTheRevocationThatItEnds(t *testing.T) {
	onSite(t, func(s *site) {
		s.agree(s.allow("old", "new"))
		s.lose(true, func() { s.agree("key rotate acme/shop") })
		s.run(s.allow("new") + " --key alice")
		s.run("repair acme/shop --dry-run"+both, "ends            proposal", "revokes", "DISCARDS")
	})
}
