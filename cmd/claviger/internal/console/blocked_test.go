package console

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/kds/api"
)

func TestOverviewShowsRefusedWorkloads(t *testing.T) {
	for name, c := range map[string]struct {
		disabled, retired uint64
		reason, want      string
	}{
		"disabled":      {1, 0, "", "claviger key enable acme/shop"},
		"enabled again": {},
		"retired":       {1, 1, "", ""},
		"lost rotation": {0, 0, api.WantedMissing, "version 3"},
		"other root":    {0, 0, api.WantedRoot, "another root"},
		"conflict":      {1, 0, api.WantedConflict, "claviger repair acme/shop"},
	} {
		var p api.Policy
		p.Name, p.Counter, p.Disabled, p.Retired = "acme/shop", 2, c.disabled, c.retired
		asked := api.PolicyHolder{Kind: api.HolderAsked, Name: "db@1f", Counter: 1, Build: new(api.Build)}
		if c.reason != "" {
			asked.Wanted = &api.Wanted{Reason: c.reason, Generation: 1, Counter: 3}
		}
		s := observations{blocked: blockedFindings(&p, []api.PolicyHolder{asked, {Kind: api.HolderBuild, Counter: 1, Build: asked.Build}})}
		got := s.findings(time.Time{}, nil)
		if len(got) != min(len(c.want), 1) || !strings.Contains(fmt.Sprint(got), c.want) {
			t.Errorf("%s: got %v, want %q", name, got, c.want)
		}
	}
}
