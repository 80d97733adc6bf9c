package node

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
	"github.com/claviger/claviger/kds/state"
	"github.com/claviger/claviger/raftstore"
	"github.com/claviger/claviger/raftstore/archive/file"
)

// A node whose collateral source is down stays ready until its bundle expires. It reports the time left, and afterwards the
// expiry.
func TestExpiringCollateralIsReported(t *testing.T) {
	t.Parallel()
	s, clock := newSiteWithClock(t)
	src := &faultySource{s: s}
	cfg := s.nodeConfig("a", s.launchEnclave("machine-a", nodeImage))
	cfg.Collateral = src.getCollateral
	s.configureGenesis(&cfg)
	a := s.runNewNode(cfg)
	s.awaitReady(a)
	src.down.Store(true)
	clock.advanceDays(20)
	if code, body := getReadyz(t, a); code != http.StatusOK || a.prover.collateralTimeLeft() <= 0 || a.prover.collateralTimeLeft() > 10*24*time.Hour {
		t.Errorf("20 days without a source: %d %s, %s left, want ready with at most 10 days left", code, body, a.prover.collateralTimeLeft())
	}
	clock.advanceDays(20)
	if code, body := getReadyz(t, a); code == http.StatusOK || !strings.Contains(body, "expired 2") || !strings.HasPrefix(body, "not ready: collateral: ") || a.prover.collateralTimeLeft() >= 0 {
		t.Errorf("40 days without a source: %d %s, %s left, want not ready because the collateral expired", code, body, a.prover.collateralTimeLeft())
	}
}

// A joiner without collateral or disk space reports that cause. If it reported a lost quorum, operators might begin a needless
// recovery.
func TestJoinerFaultsAreNotReportedAsALostQuorum(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.startNodes("a")
	s.tune = func(n *Node) { n.tune.joinWarnAfter = 100 * time.Millisecond }
	src := &faultySource{s: s}
	src.down.Store(true)
	cfg := s.nodeConfig("b", s.launchEnclave("machine-b", nodeImage))
	cfg.Collateral = src.getCollateral
	b := s.runNewNode(cfg)
	waitUntil(t, "it reports what is missing, also after its timeout", func() bool {
		code, body := getReadyz(t, b)
		return src.asked.Load() > 4 && code != http.StatusOK && strings.HasPrefix(body, "not ready: collateral: ") && strings.Contains(body, "collateral for this node's platform: unreachable")
	})
	cfg = s.nodeConfig("c", s.launchEnclave("machine-c", nodeImage))
	useFillableDisk(&cfg).Store(true)
	c := s.runNewNode(cfg)
	waitUntil(t, "it has tried to write", func() bool { return c.archiveMaker.lastError() != nil })
	if code, body := getReadyz(t, c); code == http.StatusOK || !strings.Contains(body, "cannot write its archive: ") || !strings.HasPrefix(body, "not ready: disk: ") {
		t.Errorf("a full disk: %d %s, want not ready because of the disk", code, body)
	}
}

// A boot that joins a cluster without a quorum reports the missing quorum, and does not ask for an operator's action.
func TestABootWithoutALeaderLacksAQuorum(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	s := newSite(t)
	s.startNodes("a", "b", "c")
	b, c := s.nodeInSlot("b"), s.nodeInSlot("c")
	for _, n := range []*runningNode{b, c} {
		n.Close()
		<-n.done
	}
	again := s.runNewNode(s.nodeConfig("c", s.launchEnclave("machine-c", nodeImage)))
	waitUntil(t, "it says that too few nodes are up", func() bool {
		code, body := getReadyz(t, again)
		return code != http.StatusOK && strings.HasPrefix(body, "not ready: quorum: ") && strings.Contains(body, noLeaderText)
	})
}

// hangingDisk is an archive whose writes wait while the test holds the lock.
type hangingDisk struct {
	raftstore.Archive
	held *sync.Mutex
}

func (d hangingDisk) Sync() error {
	d.held.Lock()
	defer d.held.Unlock()
	return d.Archive.Sync()
}

// A follower whose disk hangs still hears its leader. It is not ready, because the cluster cannot count on it.
func TestAFollowerWhoseDiskHangsIsNotReady(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	s := newSite(t)
	s.startNodes("a", "b")
	var held sync.Mutex
	cfg := s.nodeConfig("c", s.launchEnclave("machine-c", nodeImage))
	cfg.Archive = func(dir string, id raftstore.ServerID) (raftstore.Archive, error) {
		a, err := file.Create(dir, id)
		return hangingDisk{a, &held}, err
	}
	c := s.runNewNode(cfg)
	s.awaitReady(c)
	held.Lock()
	answer := sync.OnceFunc(held.Unlock)
	defer answer()
	waitUntil(t, "an entry for its disk", func() bool { return s.dummyCommitter(s.awaitLeader())() == nil })
	waitUntil(t, "it names the disk", func() bool {
		code, body := getReadyz(t, c)
		return code != http.StatusOK && strings.HasPrefix(body, "not ready: disk: a write to the archive is stalled")
	})
	if r := c.reportForOperators(); r.Disk != api.DiskHangs {
		t.Errorf("report for operators = %+v, want DiskHangs", r)
	}
	if err := s.dummyCommitter(c)(); !errors.Is(err, errDiskUnresponsive) {
		t.Errorf("commit through the node with the hanging disk: %v, want errDiskUnresponsive", err)
	}
	answer()
	waitUntil(t, "it is ready again", func() bool { code, _ := getReadyz(t, c); return code == http.StatusOK })
}

// A follower whose clock jumps ahead considers all collateral expired. It answers "busy" instead of refusing, so clients use the
// other nodes.
func TestFollowerWithAWrongClockAnswersBusy(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s, clock := newSite(t), &offsetClock{}
		s.startNodes("a", "b")
		cfg := s.nodeConfig("c", s.launchEnclave("machine-c", nodeImage))
		cfg.Clock = clock.now
		c := s.runNewNode(cfg)
		s.awaitReady(c)
		follows := s.newAppClient(c.APIAddr())
		alone, err := client.New(client.Config{ClusterID: s.pins.ClusterID, Endpoints: []string{c.APIAddr()}, NoMembers: true, Root: s.world.Root(),
			Net: s.dialNode, Attest: s.attesterFor(s.launchEnclave("machine-app", appImage))})
		if err != nil {
			t.Fatal(err)
		}
		defer alone.Close()
		s.mustGetKey(follows)
		s.mustGetKey(alone)
		time.Sleep(2 * time.Second) // the first client learns the members
		clock.advanceDays(40)
		s.mustGetKey(follows)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, _, err := alone.Key(ctx, api.KeyRequest{Constraint: appImage.Constraint(), Name: "db", Purpose: "aes-256", Newest: true}); !errors.Is(err, &api.Problem{Code: api.CodeBusy}) {
			t.Errorf("the node with the wrong clock says: %v, want api.CodeBusy", err)
		}
		clock.advanceDays(-40)
		s.mustGetKey(alone)
	})
}

// A clock that is three days ahead makes valid collateral too old for EXPIRE. A node denies the request only if most clocks
// agree with its own, and otherwise answers "busy".
func TestDenialForExpiryNeedsAMajorityOfClocks(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		days map[string]int      // how far each node's clock is ahead; a is the leader
		want map[string]api.Code // each node's answer; empty means that it releases the key
	}{
		"a follower is ahead":  {map[string]int{"c": 3}, map[string]api.Code{"a": "", "b": "", "c": api.CodeBusy}},
		"the leader is ahead":  {map[string]int{"a": 3}, map[string]api.Code{"a": api.CodeBusy, "b": "", "c": ""}},
		"the days have passed": {map[string]int{"a": 3, "b": 3, "c": 3}, map[string]api.Code{"a": api.CodePolicyDenied, "c": api.CodePolicyDenied}},
		"the leader is behind": {map[string]int{"b": 3, "c": 3}, map[string]api.Code{"b": api.CodePolicyDenied, "c": api.CodePolicyDenied}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			inFakeTime(t, func(t *testing.T) {
				s, clocks, clients := newSite(t), map[string]*offsetClock{}, map[string]*client.Client{}
				for _, slot := range []string{"a", "b", "c"} {
					clocks[slot] = &offsetClock{}
					cfg := s.nodeConfig(slot, s.launchEnclave("machine-"+slot, nodeImage))
					cfg.Clock = clocks[slot].now
					if slot == "a" {
						s.configureGenesis(&cfg)
					}
					n := s.runNewNode(cfg)
					s.awaitReady(n)
					alone, err := client.New(client.Config{ClusterID: s.pins.ClusterID, Endpoints: []string{n.APIAddr()}, NoMembers: true,
						Root: s.world.Root(), Net: s.dialNode, Attest: s.attesterFor(s.launchEnclave("machine-app", appImage))})
					if err != nil {
						t.Fatal(err)
					}
					defer alone.Close()
					s.mustGetKey(alone)
					clients[slot] = alone
				}
				for slot, days := range c.days {
					clocks[slot].advanceDays(days)
				}
				for slot, want := range c.want {
					ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
					_, _, err := clients[slot].Key(ctx, api.KeyRequest{Constraint: appImage.Constraint() + " EXPIRE:P2D", Name: "db", Purpose: "aes-256", Newest: true})
					cancel()
					if (want == "" && err != nil) || (want != "" && !errors.Is(err, &api.Problem{Code: want})) {
						t.Errorf("node %s says %v, want %q", slot, err, want)
					}
				}
			})
		})
	}
}

// heldArchive is the disk of a host that keeps its node from catching up.
type heldArchive struct {
	raftstore.Archive
	held     *atomic.Bool
	released <-chan struct{}
}

func (a heldArchive) Sync() error {
	if a.held.Load() {
		<-a.released
	}
	return a.Archive.Sync()
}

// A slot has two servers while its newer boot catches up, and its host decides how long that takes. Their clocks must count as one. Otherwise
// that host could make the honest nodes distrust their own clocks, and withhold their refusals.
func TestClocksOfOneSlotCountOnce(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s, clock := newSite(t), &offsetClock{}
		s.clock = clock.now
		honest := s.startNodes("a", "b")
		s.clock = nil
		s.startNodes("c")
		s.tune = func(n *Node) {
			n.openStore = func(cfg raftstore.Config) (*raftstore.Store, error) {
				var held atomic.Bool
				defer held.Store(true)
				cfg.Archive = heldArchive{cfg.Archive, &held, t.Context().Done()}
				return raftstore.Open(cfg)
			}
		}
		s.runNewNode(s.nodeConfig("c", s.launchEnclave("machine-c", nodeImage)))
		waitUntil(t, "both boots are members", func() bool { return len(honest[0].replica.members()) == 4 && len(honest[1].replica.members()) == 4 })
		clock.advanceBy(2 * clockMargin) // both boots of c stay behind
		for _, n := range honest {
			if got := n.peers.countAnswering(t.Context(), n.replica.members()); got != 4 {
				t.Fatalf("%d servers answer node %s, want 4", got, n.slot)
			}
			if err := n.cannotJudge(); err != nil {
				t.Errorf("node %s withholds refusals: it is %v", n.slot, err)
			}
		}
	})
}

// A member of an older build reports no time. Its clock does not count as behind, so other members' clocks gain no weight.
func TestAnUnknownClockIsNotBehind(t *testing.T) {
	t.Parallel()
	var clocks peerClocks
	now, slots := time.Now(), []state.Member{{ServerID: [32]byte{1}, Admitted: 1}, {ServerID: [32]byte{2}, Admitted: 2}, {ServerID: [32]byte{3}, Admitted: 3}}
	for i, want := range []bool{false, true} {
		clocks.recordClock(slots[i].ServerID, now.Add(-time.Hour))
		if got := clocks.mostAreBehind(now, slots); got != want {
			t.Errorf("%d of 3 clocks are behind: %t, want %v", i+1, got, want)
		}
	}
}

// A boot waits while its own clock or the leader's is wrong, and joins when the clock is right again.
func TestAWrongClockEndsNoJoiner(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	for _, wrong := range []string{"leader", "joiner"} {
		for _, days := range []int{40, -3000} {
			t.Run(fmt.Sprint(wrong, days), func(t *testing.T) {
				t.Parallel()
				inFakeTime(t, func(t *testing.T) {
					s, clocks := newSite(t), map[string]*offsetClock{"leader": {}, "joiner": {}}
					cfg := s.nodeConfig("a", s.launchEnclave("machine-a", nodeImage))
					cfg.Clock = clocks["leader"].now
					s.configureGenesis(&cfg)
					s.awaitReady(s.runNewNode(cfg))
					s.startNodes("b")

					clocks[wrong].advanceDays(days)
					cfg = s.nodeConfig("c", s.launchEnclave("machine-c", nodeImage))
					cfg.Clock = clocks["joiner"].now
					joiner := s.runNewNode(cfg)
					time.Sleep(20 * time.Second)
					clocks[wrong].advanceDays(-days)
					s.awaitReady(joiner)
				})
			})
		}
	}
}

// A node whose clock is weeks ahead refuses new channels, but can still become leader over its existing ones. It must then hand over
// leadership, so that the other nodes keep releasing keys.
func TestALeaderWithAWrongClockStopsNobody(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s, clock := newSite(t), &offsetClock{}
		s.startNodes("a", "b")
		cfg := s.nodeConfig("c", s.launchEnclave("machine-c", nodeImage))
		cfg.Clock = clock.now
		c := s.runNewNode(cfg)
		s.awaitReady(c)
		app := s.newAppClient(s.apiEndpoints()...)
		s.mustGetKey(app)
		time.Sleep(time.Minute)
		clock.advanceDays(40)
		for range 2 { // it can win again
			if err := s.awaitLeader().replica.store.Load().TransferLeadershipTo(t.Context(), c.replica.id); err != nil {
				t.Fatal(err)
			}
			time.Sleep(3 * time.Second)
			began := time.Now()
			s.mustGetKey(app)
			if time.Since(began) > 5*time.Second || s.awaitLeader() == c {
				t.Fatalf("the key came after %v, or the node with the wrong clock still leads", time.Since(began))
			}
		}
	})
}
