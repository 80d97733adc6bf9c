package kds

import (
	"slices"
	"testing"

	"github.com/claviger/claviger/kds/api"
)

// A partitioned leader believes that it leads for as long as its host holds its clock back. Operators delete archives based on
// the leader's report, so a node claims leadership only after a quorum has confirmed it. Its reply then includes everything
// that was committed before the request.
func TestLeadershipIsReportedOnlyWithAQuorum(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.mustRelease(w.newEvidence(w.newPlatform("one", ""), appReport()), newKeyRequest()) // replicates the collateral
	w.admitMember("a", 1)
	leads := func() (yes bool, members int) {
		t.Helper()
		c := must[api.Cluster](t)(w.service.Cluster(t.Context()))
		return slices.ContainsFunc(c.Members, func(m api.Member) bool { return m.Leader || m.Lag != nil }), len(c.Members)
	}
	w.peers = Peers{Leader: api.ID{1}, Voters: []api.ID{{1}}, Progress: map[api.ID]uint64{}}
	w.store.onRead = func() { w.admitMember("b", 2) }
	if yes, members := leads(); !yes || members != 2 {
		t.Errorf("a leader that has proved it: leads %t, %d members; want true and 2", yes, members)
	}
	w.store.onRead, w.store.readErr = nil, ErrNoQuorum
	if yes, members := leads(); yes || members != 2 {
		t.Errorf("a leader that reaches nobody: leads %t, %d members; want false and 2", yes, members)
	}
	w.store.onRead = func() { t.Error("a follower asked for a quorum, which only a leader needs to do") }
	w.peers.Progress = nil
	if yes, _ := leads(); !yes {
		t.Error("a follower does not name the leader that it knows")
	}
}

// Only the leader reports each member's lag. Its own is zero, and that of a member that has not responded yet is unknown.
func TestLag(t *testing.T) {
	t.Parallel()
	leader, slow, ahead, unheard := api.ID{1}, api.ID{2}, api.ID{3}, api.ID{4}
	lag := func(n uint64) *uint64 { return &n }
	progress := map[api.ID]uint64{leader: 3, slow: 6, ahead: 12}
	for name, c := range map[string]struct {
		peers Peers
		of    api.ID
		want  *uint64
	}{
		"the leader itself":      {Peers{Leader: leader, Last: 10, Progress: progress}, leader, lag(0)},
		"a slow follower":        {Peers{Leader: leader, Last: 10, Progress: progress}, slow, lag(4)},
		"heard of a later entry": {Peers{Leader: leader, Last: 10, Progress: progress}, ahead, lag(0)},
		"not heard of":           {Peers{Leader: leader, Last: 10, Progress: progress}, unheard, nil},
		"on a follower":          {Peers{Leader: leader, Last: 10}, leader, nil},
	} {
		got := c.peers.lagOf(c.of)
		if (got == nil) != (c.want == nil) {
			t.Fatalf("%s: lag is known: %t, want %t", name, got != nil, c.want != nil)
		}
		if got != nil && *got != *c.want {
			t.Errorf("%s: lag = %d, want %d", name, *got, *c.want)
		}
	}
}
