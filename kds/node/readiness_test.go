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
	s, clock := movedSite(t)
	src := &switched{s: s}
	cfg := s.config("a", s.launch("machine-a", nodeImage))
	cfg.Collateral = src.get
	s.genesis(&cfg)
	a := s.run(cfg)
	s.awaitReady(a)
	src.down.Store(true)
	clock.days(20)
	if code, body := readyz(t, a); code != http.StatusOK || a.prover.collateralTimeLeft() <= 0 || a.prover.collateralTimeLeft() > 10*24*time.Hour {
		t.Errorf("20 days without a source: %d %s, %s left, want ready with at most 10 days left", code, body, a.prover.collateralTimeLeft())
	}
	clock.days(20)
	if code, body := readyz(t, a); code == http.StatusOK || !strings.Contains(body, "expired 2") || !strings.HasPrefix(body, "not ready: collateral: ") || a.prover.collateralTimeLeft() >= 0 {
		t.Errorf("40 days without a source: %d %s, %s left, want not ready because the collateral expired", code, body, a.prover.collateralTimeLeft())
	}
}

// A joiner without collateral or disk space reports that cause. If it reported a lost quorum, operators might begin a needless
// recovery.
func TestFaultsOfAJoinerAreNoLostMajority(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.start("a")
	s.tune = func(n *Node) { n.tune.joinWarnAfter = 100 * time.Millisecond }
	src := &switched{s: s}
	src.down.Store(true)
	cfg := s.config("b", s.launch("machine-b", nodeImage))
	cfg.Collateral = src.get
	b := s.run(cfg)
	poll(t, "it says what is missing, also after its patience", func() bool {
		code, body := readyz(t, b)
		return src.asked.Load() > 4 && code != http.StatusOK && strings.HasPrefix(body, "not ready: collateral: ") && strings.Contains(body, "collateral for this node's platform: unreachable")
	})
	cfg = s.config("c", s.launch("machine-c", nodeImage))
	onDisk(&cfg).Store(true)
	c := s.run(cfg)
	poll(t, "it has tried to write", func() bool { return c.archiveMaker.lastError() != nil })
	if code, body := readyz(t, c); code == http.StatusOK || !strings.Contains(body, "cannot write its archive: ") || !strings.HasPrefix(body, "not ready: disk: ") {
		t.Errorf("a full disk: %d %s, want not ready because of the disk", code, body)
	}
}

// A boot that joins a cluster without a quorum reports the missing quorum, and does not ask for an operator's action.
func TestABootWithoutALeaderLacksAQuorum(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.start("a", "b", "c")
	b, c := s.slot("b"), s.slot("c")
	for _, n := range []*running{b, c} {
		n.Close()
		<-n.done
	}
	again := s.run(s.config("c", s.launch("machine-c", nodeImage)))
	poll(t, "it says that too few nodes are up", func() bool {
		code, body := readyz(t, again)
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
	s.start("a", "b")
	var held sync.Mutex
	cfg := s.config("c", s.launch("machine-c", nodeImage))
	cfg.Archive = func(dir string, id raftstore.ServerID) (raftstore.Archive, error) {
		a, err := file.Create(dir, id)
		return hangingDisk{a, &held}, err
	}
	c := s.run(cfg)
	s.awaitReady(c)
	held.Lock()
	answer := sync.OnceFunc(held.Unlock)
	defer answer()
	poll(t, "an entry for its disk", func() bool { return s.commits(s.leader())() == nil })
	poll(t, "it names the disk", func() bool {
		code, body := readyz(t, c)
		return code != http.StatusOK && strings.HasPrefix(body, "not ready: disk: a write to the archive is stalled")
	})
	if r := c.reportForOperators(); r.Disk != api.DiskHangs {
		t.Errorf("report for operators = %+v, want DiskHangs", r)
	}
	if err := s.commits(c)(); !errors.Is(err, errDiskUnresponsive) {
		t.Errorf("commit through the node with the hanging disk: %v, want errDiskUnresponsive", err)
	}
	answer()
	poll(t, "it is ready again", func() bool { code, _ := readyz(t, c); return code == http.StatusOK })
}

// A follower whose clock jumps ahead considers all collateral expired. It answers "busy" instead of refusing, so clients use the
// other nodes.
func TestAWrongClockRefusesNobody(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s, clock := newSite(t), &offset{}
		s.start("a", "b")
		cfg := s.config("c", s.launch("machine-c", nodeImage))
		cfg.Clock = clock.now
		c := s.run(cfg)
		s.awaitReady(c)
		follows := s.client(c.APIAddr())
		alone, err := client.New(client.Config{ClusterID: s.pins.ClusterID, Endpoints: []string{c.APIAddr()}, NoMembers: true, Root: s.world.Root(),
			Net: s.dial, Attest: s.attest(s.launch("machine-app", appImage))})
		if err != nil {
			t.Fatal(err)
		}
		defer alone.Close()
		s.key(follows)
		s.key(alone)
		time.Sleep(2 * time.Second) // the first client learns the members
		clock.days(40)
		s.key(follows)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, _, err := alone.Key(ctx, api.KeyRequest{Constraint: appImage.Constraint(), Name: "db", Purpose: "aes-256"}); !errors.Is(err, &api.Problem{Code: api.CodeBusy}) {
			t.Errorf("the node with the wrong clock says: %v, want api.CodeBusy", err)
		}
		clock.days(-40)
		s.key(alone)
	})
}

// A clock that is three days ahead makes valid collateral too old for EXPIRE. A node denies the request only if most clocks
// agree with its own, and otherwise answers "busy".
func TestAClockAheadDeniesNobody(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		days map[string]int
		want map[string]api.Code
	}{
		"a follower is ahead":  {map[string]int{"c": 3}, map[string]api.Code{"a": "", "b": "", "c": api.CodeBusy}},
		"the leader is ahead":  {map[string]int{"a": 3}, map[string]api.Code{"a": api.CodeBusy, "b": "", "c": ""}},
		"the days have passed": {map[string]int{"a": 3, "b": 3, "c": 3}, map[string]api.Code{"a": api.CodePolicyDenied, "c": api.CodePolicyDenied}},
		"the leader is behind": {map[string]int{"b": 3, "c": 3}, map[string]api.Code{"b": api.CodePolicyDenied, "c": api.CodePolicyDenied}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			inFakeTime(t, func(t *testing.T) {
				s, clocks, clients := newSite(t), map[string]*offset{}, map[string]*client.Client{}
				for _, slot := range []string{"a", "b", "c"} {
					clocks[slot] = &offset{}
					cfg := s.config(slot, s.launch("machine-"+slot, nodeImage))
					cfg.Clock = clocks[slot].now
					if slot == "a" {
						s.genesis(&cfg)
					}
					n := s.run(cfg)
					s.awaitReady(n)
					alone, err := client.New(client.Config{ClusterID: s.pins.ClusterID, Endpoints: []string{n.APIAddr()}, NoMembers: true,
						Root: s.world.Root(), Net: s.dial, Attest: s.attest(s.launch("machine-app", appImage))})
					if err != nil {
						t.Fatal(err)
					}
					defer alone.Close()
					s.key(alone)
					clients[slot] = alone
				}
				for slot, days := range c.days {
					clocks[slot].days(days)
				}
				for slot, want := range c.want {
					ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
					_, _, err := clients[slot].Key(ctx, api.KeyRequest{Constraint: appImage.Constraint() + " EXPIRE:P2D", Name: "db", Purpose: "aes-256"})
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

// A slot has two servers while its newer boot catches up, and its host decides how long that takes. Their clocks count as one.
func TestClocksOfOneSlotCountOnce(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s, clock := newSite(t), &offset{}
		s.clock = clock.now
		honest := s.start("a", "b")
		s.clock = nil
		s.start("c")
		s.tune = func(n *Node) {
			n.openStore = func(cfg raftstore.Config) (*raftstore.Store, error) {
				var held atomic.Bool
				defer held.Store(true)
				cfg.Archive = heldArchive{cfg.Archive, &held, t.Context().Done()}
				return raftstore.Open(cfg)
			}
		}
		s.run(s.config("c", s.launch("machine-c", nodeImage)))
		poll(t, "both boots are members", func() bool { return len(honest[0].replica.members()) == 4 && len(honest[1].replica.members()) == 4 })
		clock.advance(2 * clockMargin) // both boots of c stay behind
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
					s, clocks := newSite(t), map[string]*offset{"leader": {}, "joiner": {}}
					cfg := s.config("a", s.launch("machine-a", nodeImage))
					cfg.Clock = clocks["leader"].now
					s.genesis(&cfg)
					s.awaitReady(s.run(cfg))
					s.start("b")

					clocks[wrong].days(days)
					cfg = s.config("c", s.launch("machine-c", nodeImage))
					cfg.Clock = clocks["joiner"].now
					joiner := s.run(cfg)
					time.Sleep(20 * time.Second)
					clocks[wrong].days(-days)
					s.awaitReady(joiner)
				})
			})
		}
	}
}

// A node whose clock is weeks ahead refuses new channels. If it wins an election over its old ones, it hands over, and the others serve.
func TestALeaderWithAWrongClockStopsNobody(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s, clock := newSite(t), &offset{}
		s.start("a", "b")
		cfg := s.config("c", s.launch("machine-c", nodeImage))
		cfg.Clock = clock.now
		c := s.run(cfg)
		s.awaitReady(c)
		app := s.client(s.endpoints()...)
		s.key(app)
		time.Sleep(time.Minute)
		clock.days(40)
		for range 2 { // it can win again
			if err := s.leader().replica.store.Load().TransferLeadershipTo(t.Context(), c.replica.id); err != nil {
				t.Fatal(err)
			}
			time.Sleep(3 * time.Second)
			began := time.Now()
			s.key(app)
			if time.Since(began) > 5*time.Second || s.leader() == c {
				t.Fatalf("the key came after %v, or the node with the wrong clock still leads", time.Since(began))
			}
		}
	})
}
