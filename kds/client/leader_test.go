package client

import (
	"context"
	"net/http"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/internal/pause"
	"github.com/claviger/claviger/kds/api"
)

// busyGap is the pause between the calls of a busy client.
const busyGap = 250 * time.Millisecond

// countingNode is a node that counts its key requests.
type countingNode struct {
	*member
	id          api.ID
	keyRequests atomic.Int64
}

func (s *site) startCountingNode(addr string, changes ...func(*nodeConfig)) *countingNode {
	n := &countingNode{}
	n.member = s.startNode(addr, append(changes, func(cfg *nodeConfig) {
		id, err := ratls.KeyHash(cfg.key.Public())
		if err != nil {
			s.Fatal(err)
		}
		n.id = id
		cfg.build = func(next http.Handler) http.Handler {
			return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if r.URL.Path == pathKeys {
					n.keyRequests.Add(1)
				}
				next.ServeHTTP(w, r)
			})
		}
	})...)
	return n
}

// nameLeader makes the node list a leader and itself as members.
func (n *countingNode) nameLeader(leader *countingNode) {
	n.service.mu.Lock()
	defer n.service.mu.Unlock()
	n.service.describe = func(c *api.Cluster) {
		c.Members = []api.Member{{Slot: "a", Incarnation: 1, ServerID: leader.id, APIAddr: leader.addr, Voter: true, Leader: true}}
		if n != leader {
			c.Members = append(c.Members, api.Member{Slot: "b", Incarnation: 1, ServerID: n.id, APIAddr: n.addr, Voter: true})
		}
	}
}

// injectFault delays each request, and then fails it with err unless that is nil.
func (n *countingNode) injectFault(delay time.Duration, err error) {
	n.service.mu.Lock()
	defer n.service.mu.Unlock()
	n.service.before = func(ctx context.Context) error {
		if ended := pause.For(ctx, delay); ended != nil {
			return ended
		}
		return err
	}
}

// routeTest is a client whose home node is a follower.
type routeTest struct {
	*site
	home, leader *countingNode
	keys         *Client
}

func newRouteTest(s *site, changes ...func(*Config)) *routeTest {
	r := &routeTest{site: s, home: s.startCountingNode("home:1"), leader: s.startCountingNode("leader:1")}
	r.home.nameLeader(r.leader)
	r.leader.nameLeader(r.leader)
	r.keys = s.newClient([]string{r.home.addr}, changes...)
	return r
}

func (r *routeTest) requestKey(timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(r.Context(), timeout)
	defer cancel()
	_, _, err := r.keys.Key(ctx, api.KeyRequest{Constraint: appImage.Constraint(), Name: "k", Purpose: "aes-256", Newest: true})
	return err
}

// getKeys returns how long the calls took, without the gaps.
func (r *routeTest) getKeys(n int, gap time.Duration) (waited time.Duration) {
	r.Helper()
	for range n {
		start := time.Now()
		if err := r.requestKey(time.Minute); err != nil {
			r.Fatalf("get a key: %v", err)
		}
		waited += time.Since(start)
		time.Sleep(gap)
	}
	return waited
}

func (r *routeTest) checkNextKeyComesFrom(want *countingNode) {
	r.Helper()
	before := want.keyRequests.Load()
	r.getKeys(1, 0)
	if got := want.keyRequests.Load() - before; got != 1 {
		r.Fatalf("%s got %d requests for the next key, want 1", want.addr, got)
	}
}

func (r *routeTest) moveToLeader() {
	r.Helper()
	r.getKeys(2*minBusyCalls, busyGap)
	r.checkNextKeyComesFrom(r.leader)
}

func (r *routeTest) checkDials(want ...string) {
	r.Helper()
	if got := r.net.dialledAddresses(); !slices.Equal(got, want) {
		r.Errorf("the client dialled %v, want %v", got, want)
	}
}

func TestClientUsesTheLeaderOnlyWhileBusy(t *testing.T) {
	inSite(t, func(s *site) {
		r := newRouteTest(s)
		r.moveToLeader()
		time.Sleep(maxSampleTime + time.Second)
		r.checkNextKeyComesFrom(r.home)
	})
}

func TestClientsThatStayAtTheirHomeNode(t *testing.T) {
	for name, run := range map[string]func(*site) *routeTest{
		"a key each second": func(s *site) *routeTest {
			r := newRouteTest(s)
			r.getKeys(100, time.Second)
			return r
		},
		"a burst at the start": func(s *site) *routeTest {
			r := newRouteTest(s)
			r.getKeys(100, time.Millisecond)
			time.Sleep(time.Minute)
			return r
		},
		"busy with NoMembers": func(s *site) *routeTest {
			r := newRouteTest(s, noMembers)
			r.getKeys(100, busyGap)
			return r
		},
		"the home node leads under another address": func(s *site) *routeTest {
			r := newRouteTest(s)
			r.home.nameLeader(&countingNode{member: &member{addr: "alias:1"}, id: r.home.id})
			r.getKeys(100, busyGap)
			return r
		},
	} {
		t.Run(name, func(t *testing.T) {
			inSite(t, func(s *site) {
				r := run(s)
				r.checkNextKeyComesFrom(r.home)
				r.checkDials("home:1")
			})
		})
	}
}

func TestLeavingTheLeaderTakesNoHandshake(t *testing.T) {
	for name, c := range map[string]struct {
		fail     func(*countingNode)
		wantWait time.Duration
	}{
		"stopped":       {func(n *countingNode) { n.stop() }, 0},
		"frozen":        {func(n *countingNode) { n.injectFault(time.Hour, nil) }, firstHedgeDelay},
		"no quorum":     {func(n *countingNode) { n.injectFault(0, api.NewProblem(api.CodeNoQuorum, "test")) }, 0},
		"quota used up": {func(n *countingNode) { n.injectFault(0, api.NewProblem(api.CodeQuota, "test")) }, 0},
	} {
		t.Run(name, func(t *testing.T) {
			inSite(t, func(s *site) {
				r := newRouteTest(s)
				r.moveToLeader()
				r.getKeys(250, 400*time.Millisecond) // an unused channel would close in this time
				r.checkNextKeyComesFrom(r.leader)
				c.fail(r.leader)
				if waited := r.getKeys(10, busyGap); waited != c.wantWait {
					s.Errorf("ten calls after the failure took %v, want %v", waited, c.wantWait)
				}
				if dials := s.net.dialledAddresses(); slices.Contains(dials[1:], r.home.addr) {
					s.Errorf("the client dialled %v, want its home node only at the start", dials)
				}
			})
		})
	}
}

func TestOneFailedCallEndsTheRouteToTheLeader(t *testing.T) {
	for name, delay := range map[string]time.Duration{"final refusal": 0, "deadline before the hedge": time.Hour} {
		t.Run(name, func(t *testing.T) {
			inSite(t, func(s *site) {
				r := newRouteTest(s)
				r.moveToLeader()
				r.leader.injectFault(delay, api.NewProblem(api.CodeNotFound, "test"))
				if err := r.requestKey(firstHedgeDelay / 2); err == nil {
					s.Fatal("the call to the faulty leader succeeded, want an error")
				}
				r.checkNextKeyComesFrom(r.home)
			})
		})
	}
}

func TestSlowLeaderCannotKeepAClient(t *testing.T) {
	for _, delay := range []time.Duration{50 * time.Millisecond, firstHedgeDelay * 9 / 10} {
		t.Run(delay.String(), func(t *testing.T) {
			inSite(t, func(s *site) {
				r := newRouteTest(s)
				r.moveToLeader()
				r.leader.injectFault(delay, nil)
				start := time.Now()
				for r.getKeys(1, busyGap) > 0 {
					if stayed := time.Since(start); stayed > 2*maxSampleTime {
						s.Fatalf("the client still uses the slow leader after %v, want at most two samples", stayed)
					}
				}
				r.checkNextKeyComesFrom(r.home)
			})
		})
	}
}

func TestFormerLeaderCannotKeepAClient(t *testing.T) {
	inSite(t, func(s *site) {
		r := newRouteTest(s)
		r.moveToLeader()
		next := s.startCountingNode("next:1")
		next.nameLeader(next)
		r.home.nameLeader(next) // the former leader still claims to lead
		r.getKeys(160, busyGap)
		r.checkNextKeyComesFrom(next)
	})
}

func TestFalseLeaderGetsNoCalls(t *testing.T) {
	for name, start := range map[string]func(*routeTest) *countingNode{
		"a follower": func(r *routeTest) *countingNode {
			n := r.startCountingNode("false:1")
			n.nameLeader(r.leader)
			return n
		},
		"a follower at the leader's address": func(r *routeTest) *countingNode {
			n := r.startCountingNode("false:1")
			n.id = r.leader.id
			n.nameLeader(r.leader)
			return n
		},
		"other code": func(r *routeTest) *countingNode {
			n := r.startCountingNode("false:1", func(cfg *nodeConfig) { cfg.image = otherImage })
			n.nameLeader(n)
			return n
		},
		"a silent node": func(r *routeTest) *countingNode {
			n := r.startCountingNode("false:1")
			n.injectFault(time.Hour, nil)
			return n
		},
	} {
		t.Run(name, func(t *testing.T) {
			inSite(t, func(s *site) {
				r := newRouteTest(s)
				named := start(r)
				r.home.nameLeader(named)
				if waited := r.getKeys(100, busyGap); waited != 0 {
					s.Errorf("the calls waited %v, want no wait", waited)
				}
				if got := named.keyRequests.Load(); got != 0 {
					s.Errorf("the false leader got %d key requests, want none", got)
				}
				if dials := s.net.dialledAddresses(); !slices.Contains(dials, named.addr) {
					s.Errorf("the client dialled %v, want a check of %s", dials, named.addr)
				}
			})
		})
	}
}

// simulateCall makes an instant call on a route, and reports whether it caused a handshake with the given leader.
func simulateCall(r *leaderRoute, leader string) (moved bool) {
	now := time.Now()
	address := r.addressAt(now)
	if !r.noteSuccess(address, now, now) {
		return false
	}
	r.finishLookup(address, leader, true)
	return address != leader
}

// In the worst rolling restart, each node leads when it stops.
func TestBusyFleetReachesEachNewLeaderGradually(t *testing.T) {
	const clients, maxPerSecond = 500, 125 // about 62 are expected at first; the limit is eight standard deviations above that
	inSite(t, func(s *site) {
		fleet := make([]leaderRoute, clients)
		for _, leader := range []string{"a:1", "b:1", "c:1"} {
			var total, peak int
			for range 90 { // seconds
				handshakes := 0
				for range time.Second / busyGap {
					time.Sleep(busyGap)
					for i := range fleet {
						if simulateCall(&fleet[i], leader) {
							handshakes++
						}
					}
				}
				total += handshakes
				peak = max(peak, handshakes)
			}
			if peak > maxPerSecond {
				s.Errorf("%s got %d handshakes in one second, want at most %d", leader, peak, maxPerSecond)
			}
			if total < clients*3/4 || total > clients {
				s.Errorf("%s got %d handshakes, want one from most of the %d clients", leader, total, clients)
			}
			for i := range fleet {
				fleet[i].noteFailure(leader)
			}
		}
	})
}

func TestFailingLeaderIsTriedLessAndLessOften(t *testing.T) {
	inSite(t, func(s *site) {
		var route leaderRoute
		moves := 0
		for range time.Hour / busyGap {
			time.Sleep(busyGap)
			if simulateCall(&route, "leader:1") {
				moves++
				route.noteFailure("leader:1")
			}
		}
		if moves < 10 || moves > 34 { // the extremes of the random pauses
			s.Errorf("the client tried the leader %d times in an hour, want 10 to 34", moves)
		}
	})
}
