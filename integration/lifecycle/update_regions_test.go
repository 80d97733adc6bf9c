//go:build linux

package lifecycle

import (
	"bytes"
	"context"
	"slices"
	"testing"
	"time"

	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/integration/internal/repo"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

// BenchmarkUpdateBetweenRegions measures the longest wait for a key during a rolling update of nodes with 150 ms of latency between them.
// With one and then two nodes updated, it pauses the leader for three seconds.
//
// In both states, one node runs a different release than the other two. Elections depend on the order of the nodes' ids, which are random
// at each start. So nodes are restarted until that node has had the lowest, the middle and the highest id.
//
//	go test ./integration/lifecycle -run - -bench UpdateBetweenRegions -benchtime 1x -v -timeout 30m
func BenchmarkUpdateBetweenRegions(b *testing.B) {
	for _, released := range []string{repo.PreviousRelease(b)[:8]} {
		b.Run(released, func(b *testing.B) {
			repo.BuildRelease(b, released, "clavigerd-sim", "claviger", "claviger-archive")
			old := "-" + released[:7]
			s := newFaultCluster(b, old)
			c := s.clientOfAllNodes()
			restart := func(node int, release string) {
				s.killProcess(s.Nodes[nodeSlots[node]])
				s.release = release
				s.startNode(node)
				s.awaitHealthy()
			}
			var longest time.Duration
			for updated, minority := range []struct {
				node    int
				release string
			}{{0, ""}, {2, old}} {
				restart(updated, "")
				for seen, tries := map[int]bool{}, 0; len(seen) < len(nodeSlots); tries++ {
					if rank := s.rankOfID(c, minority.node); !seen[rank] {
						gap := s.gapAfterLeaderPause(c)
						seen[rank] = true
						longest = max(longest, gap)
						b.Logf("%d updated, the single node has id %d of 3: %v without a key", updated+1, rank+1, gap.Round(100*time.Millisecond))
					} else if tries%3 == 2 { // the other two ids may make the missing rank unlikely, so redraw one of them
						restart(1, []string{old, ""}[updated])
					} else {
						restart(minority.node, minority.release)
					}
				}
			}
			b.ReportMetric(longest.Seconds(), "s-without-key")
		})
	}
}

func (s *faultCluster) clientOfAllNodes() *client.Client {
	world := s.simWorld()
	file, err := clusterfile.Read(s.filePath("cluster.json"))
	s.requireNoError(err)
	machine, err := world.Machine(s.uniqueName("vm-"))
	s.requireNoError(err)
	app, err := machine.Launch(sim.App("orders"))
	s.requireNoError(err)
	c, err := client.New(client.Config{ClusterID: file.ClusterID, Root: world.Root(), Attest: ratls.Attester(app.Quote, world.Collateral),
		Endpoints: []string{s.addresses[0].api, s.addresses[1].api, s.addresses[2].api}})
	s.requireNoError(err)
	s.T.Cleanup(func() { c.Close() })
	return c
}

// rankOfID returns how many members have a lower id than a node.
func (s *faultCluster) rankOfID(c *client.Client, node int) int {
	cluster, err := c.Cluster(s.T.Context())
	s.requireNoError(err)
	slices.SortFunc(cluster.Members, func(a, b api.Member) int { return bytes.Compare(a.ServerID[:], b.ServerID[:]) })
	return slices.IndexFunc(cluster.Members, func(m api.Member) bool { return m.Slot == nodeSlots[node] })
}

// gapAfterLeaderPause returns the longest wait for a key in the 15 seconds from the start of the pause. It gives up after 90 seconds.
func (s *faultCluster) gapAfterLeaderPause(c *client.Client) (longest time.Duration) {
	defer s.awaitHealthy()
	leader := s.awaitHealthy()
	defer s.network.delayBy(150 * time.Millisecond)()
	time.AfterFunc(3*time.Second, s.paused.pauseProcesses(s.Nodes[nodeSlots[leader]]))
	for end := time.Now().Add(15 * time.Second); time.Now().Before(end); {
		ctx, cancel := context.WithTimeout(s.T.Context(), 90*time.Second)
		began := time.Now()
		if _, _, err := c.Key(ctx, api.KeyRequest{Constraint: sim.App("orders").Constraint(), Name: "db", Purpose: "aes-256", Newest: true}); ctx.Err() == nil {
			s.requireNoError(err)
		}
		cancel()
		longest = max(longest, time.Since(began))
	}
	return longest
}
