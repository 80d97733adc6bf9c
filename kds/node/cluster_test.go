package node

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/kds"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/state"
	"github.com/claviger/claviger/raftstore"
)

// A cluster is bootstrapped, and two nodes join. It releases the same key before and after the leader crashes. The crashed node
// then rejoins as a new server, and the test ends with a graceful stop.
func TestClusterLifecycle(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := newSite(t)
		s.startNodes("a", "b", "c")
		c := s.newAppClient(s.apiEndpoints()...)
		first := s.mustGetKey(c)
		if len(first) != 32 {
			t.Fatalf("a key of %d bytes, want 32", len(first))
		}
		checkMembers(t, s, 3)

		crashed := s.awaitLeader()
		crashed.Close()
		if err := <-crashed.done; !errors.Is(err, ErrClosed) {
			t.Fatalf("Run after Close: %v, want ErrClosed", err)
		}
		start := time.Now()
		if again := s.mustGetKey(c); !bytes.Equal(first, again) {
			t.Fatal("another key after the leader's crash")
		}
		t.Logf("the same key %v after the leader's crash", time.Since(start).Round(time.Millisecond))

		// The same machine boots again: another server, the next incarnation.
		back := s.runNewNode(s.nodeConfig(crashed.slot, s.launchEnclave("machine-"+crashed.slot, nodeImage)))
		s.awaitReady(back)
		s.nodes = slices.DeleteFunc(s.nodes, func(n *runningNode) bool { return n == crashed })
		checkMembers(t, s, 3)
		members, _ := s.awaitLeader().replica.store.Load().Members()
		if !containsServer(members, back.ServerID()) || containsServer(members, crashed.ServerID()) || len(members) != 3 {
			t.Fatalf("the configuration after the rejoin: %v, want 3 members, with the new boot in place of the old", members)
		}
		for _, m := range s.awaitLeader().replica.machine.View().Members {
			if m.Slot == crashed.slot && m.Incarnation != 2 {
				t.Fatalf("slot %s is at incarnation %d, want 2", m.Slot, m.Incarnation)
			}
		}

		// A graceful stop of the leader hands over; then the key is still the same.
		leader := s.awaitLeader()
		leader.stop()
		if err := <-leader.done; err != nil {
			t.Fatalf("a graceful stop: %v", err)
		}
		if again := s.mustGetKey(c); !bytes.Equal(first, again) {
			t.Fatal("another key after the leader's stop")
		}
	})
}

// checkMembers asks every node for its view until all show n voters.
func checkMembers(t *testing.T, s *site, n int) {
	t.Helper()
	for _, node := range s.nodes {
		if node.life.ctx.Err() != nil {
			continue
		}
		c := s.newAppClient(node.APIAddr())
		waitUntil(t, "all voters known", func() bool {
			cluster, err := c.Cluster(t.Context())
			voters, leaders := 0, 0
			for _, m := range cluster.Members {
				if m.Voter {
					voters++
				}
				if m.Leader {
					leaders++
				}
			}
			return err == nil && voters == n && leaders == 1
		})
	}
}

// A follower releases keys itself. It forwards the record to the leader, and does not redirect the client.
func TestFollowersAnswer(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.startNodes("a", "b", "c")
	leader := s.awaitLeader()
	want := s.mustGetKey(s.newAppClient(leader.APIAddr()))
	for _, n := range s.nodes {
		if n == leader {
			continue
		}
		if err := n.replica.store.Load().SafeRead(t.Context()); err == nil {
			t.Fatal("SafeRead succeeded on a follower")
		}
		forwarded, records := counterValue(t, n, "claviger_raft_forwarded_total"), counterValue(t, leader, "claviger_raft_forwarded_taken_total")
		if k := s.mustGetKey(s.newAppClient(n.APIAddr())); !slices.Equal(k, want) {
			t.Fatal("another key through a follower")
		}
		if counterValue(t, n, "claviger_raft_forwarded_total") <= forwarded || counterValue(t, leader, "claviger_raft_forwarded_taken_total") <= records {
			t.Error("the follower has not answered by itself")
		}
	}
}

// Store errors keep their kind when they are translated for clients. Clients retry both "busy" and "no quorum", but operators
// must be able to tell them apart.
func TestStoreErrorsKeepTheirMeaning(t *testing.T) {
	t.Parallel()
	kinds := []error{kds.ErrBusy, kds.ErrNoQuorum, state.ErrHalted}
	for from, want := range map[error]error{
		raftstore.ErrBusy: kds.ErrBusy, raftstore.ErrNoQuorum: kds.ErrNoQuorum, raftstore.ErrOutcomeUnknown: kds.ErrNoQuorum,
		raftstore.ErrStopped: kds.ErrNoQuorum, raftstore.ErrHalted: state.ErrHalted, raftstore.ErrEntryTooLarge: nil,
	} {
		got := translateStoreError(fmt.Errorf("proposing: %w", from))
		for _, kind := range kinds {
			if errors.Is(got, kind) != (kind == want) {
				t.Errorf("%v became %v, want the kind %v", from, got, want)
			}
		}
		if !errors.Is(got, from) {
			t.Errorf("%v is lost in %v, want %v", from, got, from)
		}
	}
}

// A leader that has lost both followers refuses a key request, and the client's error has CodeNoQuorum.
func TestNoQuorumIsQuickAndTyped(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := newSite(t)
		s.startNodes("a", "b", "c")
		leader := s.awaitLeader()
		s.mustGetKey(s.newAppClient(leader.APIAddr()))
		for _, n := range s.nodes {
			if n != leader {
				n.Close()
			}
		}
		waitUntil(t, "the leader has noticed", func() bool {
			return errors.Is(translateStoreError(leader.replica.store.Load().SafeRead(t.Context())), kds.ErrNoQuorum)
		})
		time.Sleep(time.Minute) // at first a node holds requests, because a leader may come
		ctx, cancel := context.WithTimeout(t.Context(), slow*4*time.Second)
		defer cancel()
		start := time.Now()
		k, _, err := s.newAppClient(leader.APIAddr()).Key(ctx, api.KeyRequest{Constraint: appImage.Constraint(), Name: "db", Purpose: "aes-256", Newest: true})
		if !errors.Is(err, &api.Problem{Code: api.CodeNoQuorum}) || !k.IsZero() {
			t.Fatalf("without a quorum: key %v, error %v, want no key and CodeNoQuorum", !k.IsZero(), err)
		}
		err = translateStoreError(leader.replica.store.Load().SafeRead(t.Context()))
		if !errors.Is(err, kds.ErrNoQuorum) {
			t.Fatalf("read without a quorum: %v, want ErrNoQuorum", err)
		}
		t.Logf("refused after %v: %v", time.Since(start).Round(time.Millisecond), err)
	})
}

func TestAdminListener(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	n := s.startNodes("a")[0]
	get := func(path string) (int, string) {
		res, err := http.Get("http://" + n.AdminAddr() + path)
		if err != nil {
			t.Fatal(err)
		}
		defer res.Body.Close()
		body, _ := io.ReadAll(res.Body)
		return res.StatusCode, string(body)
	}
	if code, _ := get("/healthz"); code != 200 {
		t.Errorf("healthz: %d, want 200", code)
	}
	if code, body := get("/readyz"); code != 200 {
		t.Errorf("readyz: %d %s, want 200", code, body)
	}
	s.mustGetKey(s.newAppClient(n.APIAddr()))
	waitUntil(t, "the request is counted", func() bool { // the reply may arrive first
		_, body := get("/metrics")
		return strings.Contains(body, "claviger_api_requests_total")
	})
	code, body := get("/metrics")
	for _, want := range []string{"claviger_raft_term", "claviger_node_clone_alarms_total", fmt.Sprint("claviger_node_feature_level ", state.KnownLevel()), "claviger_node_policy_version 1", "claviger_node_rejoin_seconds"} {
		if code != 200 || !strings.Contains(body, want) {
			t.Errorf("metrics: %d, %s missing", code, want)
		}
	}
}

func TestNotReadyBeforePromotion(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.pins.ClusterID = api.ID{9}
	cfg := s.nodeConfig("a", s.launchEnclave("machine-a", nodeImage))
	cfg.Join = []string{"127.0.0.1:1"} // nobody there
	r := s.runNewNode(cfg)
	waitUntil(t, "the admin listener says not ready", func() bool {
		res, err := http.Get("http://" + r.AdminAddr() + "/readyz")
		if err != nil {
			return false
		}
		res.Body.Close()
		return res.StatusCode == 503
	})
	r.stop()
	if err := <-r.done; err != nil {
		t.Fatalf("stopped while joining: %v", err)
	}
}

// The host starts a second boot in a running follower's slot. The new boot replaces the old one, the leader raises the clone alarm, and the
// old boot exits.
func TestCloneAlarm(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := newSite(t)
		s.tune = func(n *Node) { n.tune.supersedeGrace, n.tune.cloneProbeTimeout = 200*time.Millisecond, waitTimeout }
		s.startNodes("a", "b", "c")
		leader := s.awaitLeader()
		var old *runningNode
		for _, n := range s.nodes {
			if n != leader {
				old = n
				break
			}
		}
		clone := s.runNewNode(s.nodeConfig(old.slot, s.launchEnclave("machine-"+old.slot, nodeImage)))
		s.awaitReady(clone)
		waitUntil(t, "one clone alarm", func() bool { return counterValue(t, leader, "claviger_node_clone_alarms_total") == 1 })
		select {
		case err := <-old.done:
			if !errors.Is(err, ErrSuperseded) {
				t.Errorf("the older boot ended with %v, want ErrSuperseded", err)
			}
		case <-time.After(waitTimeout):
			t.Error("the older boot goes on")
		}
		members, _ := leader.replica.store.Load().Members()
		if containsServer(members, old.ServerID()) || !containsServer(members, clone.ServerID()) {
			t.Errorf("the configuration holds the older boot: %v", members)
		}
	})
}

// The host starts a second boot in the leader's own slot. The leader raises the clone alarm, and the next leader admits the new boot in its
// place.
func TestCloneOfTheLeader(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.startNodes("a", "b", "c")
	leader := s.awaitLeader()
	clone := s.runNewNode(s.nodeConfig(leader.slot, s.launchEnclave("machine-"+leader.slot, nodeImage)))
	s.awaitReady(clone)
	if got := counterValue(t, leader, "claviger_node_clone_alarms_total"); got < 1 {
		t.Errorf("%v clone alarms, want at least 1", got)
	}
	members, _ := s.awaitLeader().replica.store.Load().Members()
	if containsServer(members, leader.ServerID()) || len(members) != 3 {
		t.Errorf("members: %v, want 3, without the former leader", members)
	}
}

func counterValue(t *testing.T, n *runningNode, name string) float64 {
	t.Helper()
	families, err := n.registry.Gather()
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range families {
		if f.GetName() == name {
			return f.GetMetric()[0].GetCounter().GetValue()
		}
	}
	t.Fatalf("no metric %s", name)
	return 0
}
