package cluster

import (
	"errors"
	"testing"

	"github.com/claviger/claviger/kds/api"
)

func TestTeamOfAnOlderNodeDoesNotLookEmpty(t *testing.T) {
	t.Parallel()
	if _, err := parseTeam(api.TeamUse{Rights: api.TeamRights{Name: "acme"}}); !errors.Is(err, errMembersUnknown) {
		t.Errorf("a reply without a limit gives %v, want %v", err, errMembersUnknown)
	}
}
