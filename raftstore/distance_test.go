package raftstore

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// The leader is isolated in a network with high latency, and the others elect a new one. A handshake takes four round trips,
// which is longer than a lease. The first winner must still remain leader.
func TestFailoverBetweenRegions(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		oneWay time.Duration // the network's latency
		scale  uint8         // Timeouts.Scale
	}{{0, 1}, {30 * time.Millisecond, 1}, {75 * time.Millisecond, 1}, {150 * time.Millisecond, 1}, {600 * time.Millisecond, 4}} {
		t.Run(fmt.Sprint(c.oneWay), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				net := newTestNet()
				for _, name := range []string{"a", "b", "c"} {
					net.timeouts[name] = Timeouts{Scale: c.scale}
				}
				nodes := net.startCluster(t, "a", "b", "c")
				a, b, third := nodes[0], nodes[1], nodes[2]
				var lost atomic.Bool
				net.dropRequests(func(from, to ServerID, _ []byte) bool {
					time.Sleep(2 * c.oneWay)
					return lost.Load() && (from == a.id || to == a.id)
				})
				defer time.Sleep(time.Minute) // for the requests that are under way
				defer net.dropRequests(nil)
				time.Sleep(10 * time.Second)
				leader := leaderOf(t, nodes...)
				if leader != a {
					t.Fatal("the distance alone has cost the leader")
				}
				net.handshake.Store(int64(8 * c.oneWay))
				lost.Store(true)
				began := time.Now()
				for b.raft.State() != raft.Leader && third.raft.State() != raft.Leader {
					time.Sleep(10 * time.Millisecond)
					if time.Since(began) > time.Duration(c.scale)*time.Minute {
						t.Fatalf("no leader after %d terms", b.Term())
					}
				}
				won := max(b.Term(), third.Term())
				for b.Read(t.Context()) != nil {
					if time.Since(began) > time.Duration(c.scale)*time.Minute {
						t.Fatalf("no answer after %d terms", b.Term())
					}
				}
				t.Logf("the first answer after %v, in term %d", time.Since(began), b.Term())
				time.Sleep(10 * time.Second)
				if b.Term() != won {
					t.Errorf("the winner of term %d did not stay: the term is %d", won, b.Term())
				}
			})
		})
	}
}

// lineCounter counts the lines of a log that have a text.
type lineCounter struct {
	text  string
	lines atomic.Int64
}

func (c *lineCounter) Write(p []byte) (int, error) {
	if strings.Contains(string(p), c.text) {
		c.lines.Add(1)
	}
	return len(p), nil
}

// If round trips are consistently too slow for the timeouts, the transport logs one warning that mentions timeout_scale.
func TestLongRoundTripsAreLogged(t *testing.T) {
	for _, c := range []struct {
		name        string
		scale       uint8
		trips       []time.Duration // in ms, repeated
		wantWarning bool
	}{
		{"three regions", 1, []time.Duration{300}, false},
		{"hiccups", 1, []time.Duration{900, 900, 900, 10}, false},
		{"too far", 1, []time.Duration{450}, true},
		{"scaled", 2, []time.Duration{450}, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			log := &lineCounter{text: "timeout_scale"}
			tr := newTransport(ServerID{1}, "a:1", failingDialer{}, Timeouts{Scale: c.scale}.withDefaults(), newFence(), slog.New(slog.NewTextHandler(log, nil)))
			defer tr.Close()
			for i := range 3 * slowRoundTripsToWarn {
				tr.noteRoundTrip(ServerID{2}.raftID(), time.Now().Add(-c.trips[i%len(c.trips)]*time.Millisecond))
			}
			if n := log.lines.Load(); n > 1 || (n == 1) != c.wantWarning {
				t.Errorf("%s: %d warnings; want a single warning: %t", c.name, n, c.wantWarning)
			}
		})
	}
}

// A call waits through a short loss of quorum. During a long outage it fails quickly with ErrNoQuorum.
func TestACallWaitsForALeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newTestNet()
		nodes := net.startCluster(t, "a", "b", "c")
		a := nodes[0]
		everyRequest := func(ServerID, ServerID, []byte) bool { return true }
		net.dropRequests(everyRequest)
		time.Sleep(2 * time.Second)
		done := startSubmit(t.Context(), a, "held")
		time.Sleep(1500 * time.Millisecond)
		net.dropRequests(nil)
		if got := <-done; got.err != nil {
			t.Fatalf("after a pause: %v", got.err)
		}
		net.dropRequests(everyRequest)
		time.Sleep(time.Minute)
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		if _, _, err := a.Submit(ctx, []byte("refused")); !errors.Is(err, ErrNoQuorum) {
			t.Errorf("in an outage: %v; want ErrNoQuorum", err)
		}
	})
}

// Two servers ask each other for a pre-vote at the same time. Only the one with the lower id gets it, which avoids a split vote.
func TestCrossingPreVotesElectOneCandidate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newTestNet()
		nodes := net.startCluster(t, "a", "b", "c")
		low, high := nodes[1], nodes[2]
		if low.id.raftID() > high.id.raftID() {
			low, high = high, low
		}
		time.Sleep(10 * time.Second)
		// The test's requests come on top of raft's own. They claim more entries of the last term, so they are not refused as too frequent.
		lastTerm := nodes[0].Term()
		var delay atomic.Int64
		net.dropRequests(func(_, _ ServerID, request []byte) bool {
			time.Sleep(time.Duration(delay.Load()))
			return len(request) < 5 || frameType(request[4]) != framePreVote // only pre-votes pass, so no server leads
		})
		defer time.Sleep(time.Minute) // for the requests that are under way
		defer net.dropRequests(nil)
		time.Sleep(10 * time.Second)
		granted := func(from, to *testNode) bool {
			var resp raft.RequestPreVoteResponse
			args := &raft.RequestPreVoteRequest{RPCHeader: from.trans.rpcHeader(), Term: 1000, LastLogIndex: 1000, LastLogTerm: lastTerm}
			if err := from.trans.RequestPreVote(to.id.raftID(), to.trans.addr, args, &resp); err != nil {
				t.Error(err)
			}
			return resp.Granted
		}
		synctest.Wait()
		if !granted(high, low) {
			t.Fatal("a pre-vote that crosses no other is refused")
		}
		delay.Store(int64(100 * time.Millisecond))
		ofLow := make(chan bool)
		go func() { ofLow <- granted(low, high) }()
		time.Sleep(10 * time.Millisecond)
		if ofHigh, ofLow := granted(high, low), <-ofLow; ofHigh || !ofLow {
			t.Errorf("the server with the higher id goes on: %t; the other: %t; want false and true", ofHigh, ofLow)
		}
	})
}
