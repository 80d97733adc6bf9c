package console

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/audittrail"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

func TestTrailKeepsItsNewestLines(t *testing.T) {
	t.Parallel()
	tail := &trailTail{history: historyOf(nil)}
	refusal := audittrail.Line{Kind: "key", Code: api.CodePolicyDenied, Count: 2}
	tail.addPage(audittrail.Page{Gaps: []audittrail.Line{{Reason: "node_silent", Detail: "silent"}, {Reason: api.GapEvicted, Detail: "evicted"}}})
	for i := range 2 * maxTrailEvents {
		release := audittrail.Line{BuildID: fmt.Sprint(i), Time: time.Unix(int64(i/10), 0)}
		tail.addPage(audittrail.Page{Lines: []audittrail.Line{release}, Refusals: []audittrail.Line{refusal}})
	}
	view := viewOfTrails([]*trailTail{tail}, eventFilter{})
	if len(tail.releases) != maxTrailEvents || view.Releases[0].Build != "1999" {
		t.Errorf("%d releases are kept, and %s is shown first; want %d and 1999", len(tail.releases), view.Releases[0].Build, maxTrailEvents)
	}
	if len(view.Refusals) != 1 || view.Refusals[0].Count != 4000 {
		t.Errorf("equal refusals are shown as %+v, want one with the count 4000", view.Refusals)
	}
	if gaps := slices.Sorted(maps.Keys(view.Gaps)); !slices.Equal(gaps, []string{"evicted"}) {
		t.Errorf("the gaps are %q after the node has answered again, want only the eviction", gaps)
	}
}

func TestFilterFindsAnOlderBuildByName(t *testing.T) {
	t.Parallel()
	old, current := enclaveEntry("orders-1", "a1"), enclaveEntry("orders-2", "b2")
	tail := &trailTail{policy: api.PolicyLine{Name: "acme/orders"}, history: historyOf([]govern.Alternative{old}, []govern.Alternative{current})}
	releaseTo := func(entry govern.Alternative) audittrail.Page {
		return audittrail.Page{Lines: []audittrail.Line{{Build: api.Build{TEE: "sgx", Measurement: entry.SGX.Enclave}}}}
	}
	tail.addPage(releaseTo(old))
	for range 2 * maxEvents {
		tail.addPage(releaseTo(current))
	}
	found := viewOfTrails([]*trailTail{tail}, eventFilter{policy: "orders", build: "orders-1"}).Releases
	if len(found) != 1 || found[0].Label != "orders-1" || !found[0].Revoked {
		t.Errorf("got %+v, want the one release to the revoked build", found)
	}
	found = viewOfTrails([]*trailTail{tail}, eventFilter{build: "b2b2"}).Releases
	if len(found) != maxEvents || !strings.HasSuffix(found[0].Link, "/build/b2b2b2b2b2b2b2b2") {
		t.Errorf("got %+v, want %d releases that lead to the build's id", found, maxEvents)
	}
	if found = viewOfTrails([]*trailTail{tail}, eventFilter{policy: "billing"}).Releases; len(found) != 0 {
		t.Errorf("got %+v for another policy, want nothing", found)
	}
}

func TestUnreadTrailsAreNamed(t *testing.T) {
	t.Parallel()
	late := &trailTail{policy: api.PolicyLine{Name: "acme/late"}}
	late.recordOutcome(late.readToEnd(t.Context(), audittrail.Trail{}, time.Time{}))
	denied := &trailTail{policy: api.PolicyLine{Name: "acme/theirs"}, releases: make([]trailEvent, 1)}
	denied.recordOutcome(&api.Problem{Code: api.CodeStatement, Stage: "signatures"})
	view := viewOfTrails([]*trailTail{late, denied}, eventFilter{})
	if view.Readable != 1 || len(view.Unread) != 2 || len(view.Releases) != 0 {
		t.Errorf("got %+v, want one readable policy, a remark on each, and no line of the denied one", view)
	}
}
