package node

import (
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/claviger/claviger/internal/testing/testtier"
)

// The clocks of all nodes fall several minutes behind AWS's. One node reboots with the correct time, so its attestation document seems to come
// from the future. It must still rejoin.
func TestRebootedNodeJoinsNodesWhoseClocksAreBehindAWS(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	for _, drift := range []time.Duration{4 * time.Minute, 6 * time.Minute} {
		t.Run(drift.String(), func(t *testing.T) {
			inFakeTime(t, func(t *testing.T) {
				s := withAWS(newSite(t))
				var behind atomic.Int64
				for i, slot := range []string{"a", "b", "c"} {
					cfg := s.instanceConfig(slot, "machine-"+slot)
					cfg.Clock = func() time.Time { return s.now().Add(-time.Duration(behind.Load())) }
					if i == 0 {
						s.configureGenesis(&cfg)
					}
					s.awaitReady(s.runNewNode(cfg))
				}
				s.wantKeyOnAWS(nil, s.apiEndpoints()...)

				// Half an hour passes at AWS, and less on the nodes. No clock goes back.
				s.advanceClock(30 * time.Minute)
				behind.Store(int64(drift))
				time.Sleep(time.Minute)

				old := s.crashFollower()
				cfg := s.instanceConfig(old.slot, "machine-"+old.slot)
				cfg.PeerListen, cfg.APIListen = old.PeerAddr(), old.APIAddr()
				cfg.Join = slices.DeleteFunc(cfg.Join, func(a string) bool { return a == old.PeerAddr() })
				rebooted := s.runNewNode(cfg)
				select {
				case <-rebooted.Ready():
				case err := <-rebooted.done:
					t.Fatalf("the rebooted node has ended: %v", err)
				case <-time.After(3 * time.Minute):
					t.Fatalf("the rebooted node is not back after 3 minutes: %v", rebooted.whyNotVoter())
				}
			})
		})
	}
}

// A node without traffic periodically corrects its time by AWS's: first after its clock jumps three minutes ahead, and again after the clock
// is set back. Clients see the corrected time.
func TestIdleNodeFollowsAWSTime(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := withAWS(newSite(t))
		var ahead atomic.Int64
		cfg := s.instanceConfig("a", "machine-a")
		s.configureGenesis(&cfg)
		cfg.Clock = func() time.Time { return s.now().Add(time.Duration(ahead.Load())) }
		n := s.runNewNode(cfg)
		s.awaitReady(n)
		wantSeen := func(want time.Duration) {
			t.Helper()
			c := s.newAppClient(n.APIAddr())
			if _, err := c.Cluster(t.Context()); err != nil || (c.NodeClockAhead()-want).Abs() > time.Second {
				t.Errorf("the node is %v ahead, want %v: %v", c.NodeClockAhead(), want, err)
			}
		}
		wantSeen(0)
		ahead.Store(int64(3 * time.Minute))
		wantSeen(3 * time.Minute)
		time.Sleep(compareClockEvery + time.Second)
		wantSeen(0)
		ahead.Store(0)
		time.Sleep(compareCorrectedClockEvery + time.Second)
		wantSeen(0)
	})
}
