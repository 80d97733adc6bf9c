package audit

import (
	"testing"

	"github.com/claviger/claviger/internal/testing/testtier"
)

func TestInventoryNamesBuildsAsTheTrailDoes(t *testing.T) {
	testtier.Long(t)
	withShop(t, func(s *shop) {
		s.allow("shop-1")
		s.obtainKey("shop-1")
		s.run(0, "key inventory acme/shop --key alice", `last on .* \(shop-1\)$`)
		s.run(0, "policy revoke acme/shop shop-1"+bothKeys)
		s.run(0, "key inventory acme/shop --key alice", `last on .* \(shop-1, revoked\)$`)
	})
}
