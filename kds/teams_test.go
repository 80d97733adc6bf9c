package kds

import (
	"fmt"
	"testing"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// A team's policy limit, policy count and members are shown only to clients of API revision 17 or later.
func TestTeamCanBeReadBack(t *testing.T) {
	t.Parallel()
	w, _ := newPolicyWorld(t, ordersDocument(3))
	wantFields := func(reader uint64, fields string) {
		t.Helper()
		use := must[api.TeamUse](t)(w.service.Team(t.Context(), "acme"))
		got := string(must[[]byte](t)(api.MarshalFor(use, reader)))
		if want := `{"rights":{"name":"acme","secret_quota":4194304}` + fields + "}"; got != want {
			t.Errorf("the team for a client of revision %d is %s, want %s", reader, got, want)
		}
	}
	member := must[govern.Key](t)(govern.ParseWire(alice.Wire()))
	wantFields(17, fmt.Sprintf(`,"policies":5,"created":1,"members":[%q]`, member))
	wantFields(16, "")

	// A closed team must not look like the reply of an older node.
	w.mustOperate(&api.Team{Name: "acme"})
	wantFields(17, `,"policies":0,"created":1`)
}
