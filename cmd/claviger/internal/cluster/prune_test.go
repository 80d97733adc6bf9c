package cluster

import (
	"bytes"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/internal/prune"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/raftstore"
	"github.com/claviger/claviger/raftstore/archive/remote"
)

// Pruning requires a status from the leader of a running epoch, whose voters are exactly its members. In any other state, an archive
// that looks obsolete may hold committed entries that a recovery needs.
func TestPruneNeedsTheLeaderOfAStableCluster(t *testing.T) {
	t.Parallel()
	lag := uint64(0)
	healthyCluster := func() api.Cluster {
		return api.Cluster{Members: []api.Member{{Slot: "a", Voter: true, Lag: &lag}, {Slot: "b", Voter: true, Leader: true, Lag: &lag}}, Voters: make([]api.ID, 2)}
	}
	if _, err := requireSettled(healthyCluster()); err != nil {
		t.Errorf("a healthy cluster is refused: %v", err)
	}
	for name, c := range map[string]struct {
		change func(*api.Cluster)
		says   string
	}{
		"nobody":               {func(c *api.Cluster) { c.Members = nil }, "leader"},
		"no leader":            {func(c *api.Cluster) { c.Members[1].Leader = false }, "leader"},
		"a follower's word":    {func(c *api.Cluster) { c.Members[1].Lag = nil }, "leader"},
		"a boot without vote":  {func(c *api.Cluster) { c.Members[0].Voter = false }, "slot a"},
		"an epoch has stopped": {func(c *api.Cluster) { c.Ended = true }, "ended"},
		"a removed voter":      {func(c *api.Cluster) { c.Voters = make([]api.ID, 3) }, "3 servers vote for 2 slots"},
	} {
		now := healthyCluster()
		c.change(&now)
		if _, err := requireSettled(now); err == nil || !strings.Contains(err.Error(), c.says) || !strings.Contains(err.Error(), "nothing was deleted") {
			t.Errorf("%s: got %v, want a refusal with %q", name, err, c.says)
		}
	}
}

// Pruning keeps all archives of a current member, and recently modified ones. It refuses a directory without any member's archive,
// which may belong to another cluster.
func TestPruneKeepsCurrentAndRecentArchives(t *testing.T) {
	t.Parallel()
	now := time.Now()
	id := func(b byte) raftstore.ServerID { return raftstore.ServerID{b} }
	members := []api.Member{{Slot: "a", ServerID: api.ID(id(1))}}
	p := &pruneResult{Directory: "data", Archives: []prune.Archive{
		{Name: remote.Name{Attempt: 1, Server: id(1)}, Bytes: 1}, {Name: remote.Name{Attempt: 2, Server: id(1)}, Bytes: 2},
		{Name: remote.Name{Attempt: 1, Server: id(2)}, Bytes: 4, Written: now.Add(-2 * time.Hour)},
		{Name: remote.Name{Attempt: 2, Server: id(2)}, Bytes: 8, Written: now.Add(-30 * time.Minute)},
		{Name: remote.Name{Attempt: 1, Server: id(3)}, Bytes: 16, Written: now.Add(time.Hour)}, // by a clock that was ahead
	}}
	if err := p.classifyArchives(members, now.Add(-time.Hour)); err != nil || p.Ended != 1 || p.Bytes != 4 {
		t.Fatalf("classification = %+v, %v; want one obsolete archive of 4 bytes", p, err)
	}
	for i, want := range []string{"runs in slot a", "runs in slot a", "", "recently modified", "recently modified"} {
		if p.Archives[i].Keep != want {
			t.Errorf("archive %d: keep %q, want %q", i, p.Archives[i].Keep, want)
		}
	}
	var out bytes.Buffer
	p.write(&out)
	if !strings.Contains(out.String(), "1 of 5 archives are from earlier boots") || !strings.Contains(out.String(), "--delete") {
		t.Errorf("the output lacks the count or the advice to use --delete:\n%s", &out)
	}
	foreign := &pruneResult{Directory: "data", Archives: p.Archives[2:]}
	if err := foreign.classifyArchives(members, now); err == nil || !strings.Contains(err.Error(), "belongs to this cluster") {
		t.Errorf("a directory without a member's archive: got %v, want a refusal", err)
	}
}
