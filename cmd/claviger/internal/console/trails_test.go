package console

import (
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/audit"
	"github.com/claviger/claviger/kds/api"
)

func TestTrailKeepsItsNewestLines(t *testing.T) {
	t.Parallel()
	tail := &trailTail{}
	refusal := audit.Line{Kind: "key", Code: api.CodePolicyDenied, Count: 2}
	tail.addPage(audit.Page{Gaps: []audit.Line{{Reason: "node_silent", Detail: "silent"}, {Reason: api.GapEvicted, Detail: "evicted"}}})
	for i := range 100 {
		release := audit.Line{BuildID: fmt.Sprint(i), Time: time.Unix(int64(i/10), 0)}
		tail.addPage(audit.Page{Lines: []audit.Line{release}, Refusals: []audit.Line{refusal}})
	}
	view := viewOfTrails([]*trailTail{tail})
	if len(tail.releases) != maxEvents || view.Releases[0].Build != "99" {
		t.Errorf("%d releases are kept, and %s is shown first; want %d and 99", len(tail.releases), view.Releases[0].Build, maxEvents)
	}
	if len(view.Refusals) != 1 || view.Refusals[0].Count != 200 {
		t.Errorf("equal refusals are shown as %+v, want one with the count 200", view.Refusals)
	}
	if gaps := slices.Sorted(maps.Keys(view.Gaps)); !slices.Equal(gaps, []string{"evicted"}) {
		t.Errorf("the gaps are %q after the node has answered again, want only the eviction", gaps)
	}
}

func TestUnreadTrailsAreNamed(t *testing.T) {
	t.Parallel()
	late := &trailTail{policy: api.PolicyLine{Name: "acme/late"}}
	late.recordOutcome(late.readToEnd(t.Context(), audit.Trail{}, time.Time{}))
	denied := &trailTail{policy: api.PolicyLine{Name: "acme/theirs"}, releases: make([]trailEvent, 1)}
	denied.recordOutcome(&api.Problem{Code: api.CodeStatement, Stage: "signatures"})
	view := viewOfTrails([]*trailTail{late, denied})
	if view.Readable != 1 || len(view.Unread) != 2 || len(view.Releases) != 0 {
		t.Errorf("got %+v, want one readable policy, a remark on each, and no line of the denied one", view)
	}
}
