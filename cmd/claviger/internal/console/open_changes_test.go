package console

import (
	"fmt"
	"strings"
	"testing"

	"github.com/claviger/claviger/kds/api"
)

func TestPoliciesThatAreLeftOutAreCounted(t *testing.T) {
	team := teamPolicies{Policies: []api.PolicyLine{{Name: "shop/quiet"}}}
	for i := range mostChanges {
		team.Policies = append(team.Policies, api.PolicyLine{Name: fmt.Sprint("shop/", i), Open: 1})
	}
	if open, leftOut := withOpenChanges([]teamPolicies{team}); len(open) != mostChanges || leftOut != "" {
		t.Errorf("all fit: %d policies, %q", len(open), leftOut)
	}
	more := teamPolicies{Policies: []api.PolicyLine{{Name: "bank/vault", Open: 2}}}
	open, leftOut := withOpenChanges([]teamPolicies{team, more})
	if len(open) != mostChanges || !strings.HasPrefix(leftOut, "21 policies") || !strings.Contains(leftOut, "bank/vault") {
		t.Errorf("one too many: %d policies, %q", len(open), leftOut)
	}
}
