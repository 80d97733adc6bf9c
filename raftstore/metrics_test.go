package raftstore

import (
	"bytes"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus"
)

// gatherMetrics returns a server's metrics, keyed by name/label. A histogram appears as name/count and name/sum.
func gatherMetrics(t *testing.T, n *testNode) map[string]float64 {
	t.Helper()
	r := prometheus.NewPedanticRegistry()
	r.MustRegister(n.metrics.collectors...)
	families, err := r.Gather()
	if err != nil {
		t.Fatal(err)
	}
	out := map[string]float64{}
	for _, f := range families {
		for _, m := range f.GetMetric() {
			name := strings.TrimPrefix(f.GetName(), "claviger_raft_")
			for _, l := range m.GetLabel() {
				name += "/" + l.GetValue()
			}
			switch {
			case m.GetHistogram() != nil:
				out[name+"/count"], out[name+"/sum"] = float64(m.GetHistogram().GetSampleCount()), m.GetHistogram().GetSampleSum()
			case m.GetGauge() != nil:
				out[name] = m.GetGauge().GetValue()
			default:
				out[name] = m.GetCounter().GetValue()
			}
		}
	}
	return out
}

func TestMetrics(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newTestNet()
		nodes := net.startCluster(t, "a", "b", "c")
		a, b, c := nodes[0], nodes[1], nodes[2]
		awaitFollowing(t, b, a)
		for _, e := range numberedEntries("x", 10) {
			if _, _, err := b.Submit(t.Context(), []byte(e)); err != nil {
				t.Fatal(err)
			}
		}
		if err := b.Read(t.Context()); err != nil {
			t.Fatal(err)
		}
		a.raft.ReloadConfig(reloadTrailing(a, 1))
		net.isolateNode(c.id)
		for _, e := range numberedEntries("lag", 20) {
			mustPropose(t, a, e)
		}
		leader, follower := gatherMetrics(t, a), gatherMetrics(t, b)
		for what, ok := range map[string]bool{
			"forwarded":         follower["forwarded_total"] == 10 && leader["forwarded_taken_total"] == 10,
			"submit latency":    follower["submit_seconds/count"] == 10,
			"commit latency":    leader["commit_seconds/count"] >= 30,
			"batches":           leader["append_entries/count"] > 0 && leader["append_entries/sum"] >= 40,
			"archive":           leader["archive_write_seconds/count"] >= 30,
			"leader":            leader["leader"] == 1 && follower["leader"] == 0,
			"leader changes":    follower["leader_changes_total"] == 1,
			"rounds, questions": leader["read_rounds_total"] > 0 && follower["read_questions_total"] == 1,
			"lag of c":          leader["peer_lag/"+c.id.short()] >= 20,
			"lag of b":          hasMetric(leader, "peer_lag/"+b.id.short()) && leader["peer_lag/"+b.id.short()] <= 1,
			"no lag elsewhere":  !hasMetric(follower, "peer_lag/"+c.id.short()),
			"nothing waits":     follower["forward_queue"] == 0 && follower["forward_frames"] == 0 && leader["proposals"] == 0,
		} {
			if !ok {
				t.Errorf("%s: leader %v, follower %v", what, leader, follower)
			}
		}
		if err := a.Compact(t.Context()); err != nil {
			t.Fatal(err)
		}
		net.reconnectNode(c.id)
		eventually(t, "a snapshot", func() bool { return gatherMetrics(t, c)["snapshots_received_total"] == 1 })
		eventually(t, "it is counted", func() bool { return gatherMetrics(t, a)["snapshots_sent_total"] == 1 })
		a.Shutdown()
		leaderOf(t, b, c)
		eventually(t, "another leader is counted", func() bool { return gatherMetrics(t, b)["leader_changes_total"] >= 2 })
	})
}

// lines collects what is logged.
type lines struct {
	mu  sync.Mutex
	buf bytes.Buffer
}

func (l *lines) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.buf.Write(p)
}

func (l *lines) countContaining(parts ...string) (n int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for line := range strings.Lines(l.buf.String()) {
		all := true
		for _, p := range parts {
			all = all && strings.Contains(line, p)
		}
		if all {
			n++
		}
	}
	return n
}

// A server logs each change of leader and configuration, with "v:" for voters and "n:" for nonvoters. It logs repeated refusals of one
// peer only once, but counts them all.
func TestLogs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := &lines{}
		s := startScriptedWithLog(t, slog.New(slog.NewTextHandler(log, nil)))
		synctest.Wait() // the goroutine that logs the leader is independent of the one that applies entries
		if log.countContaining("level=INFO", "leader changed", "leader="+s.leaderID.short(), "term=5") != 1 {
			t.Errorf("the leader is not in the log:\n%s", log.buf.String())
		}
		if log.countContaining("level=INFO", "the configuration has changed", "index=1", "v:"+s.leaderID.short(), "v:"+s.id.short()) != 1 {
			t.Errorf("the configuration is not in the log:\n%s", log.buf.String())
		}
		only := raft.EncodeConfiguration(raft.Configuration{Servers: []raft.Server{
			{ID: s.leaderID.raftID(), Address: raftAddress(s.leaderID, "boss:1")}, {ID: s.id.raftID(), Address: raftAddress(s.id, s.addr), Suffrage: raft.Nonvoter}}})
		s.sendAppend(5, 4, wireEntry{Type: uint8(raft.LogConfiguration), Data: only})
		eventually(t, "the change is in the log", func() bool { return log.countContaining("index=4", "n:"+s.id.short()) == 1 })
		for range 50 {
			c := dialAs(s.testNode, ServerID{})
			c.SetDeadline(time.Now().Add(time.Second))
			c.Read(make([]byte, 1))
			c.Close()
		}
		if n := log.countContaining("level=WARN", "refused a raft peer"); n != 1 {
			t.Errorf("50 refusals of one peer made %d lines; want 1", n)
		}
		if got := s.trans.refused.Load(); got != 50 {
			t.Errorf("%d refusals were counted; want 50", got)
		}
	})
}

func hasMetric(m map[string]float64, name string) bool {
	_, ok := m[name]
	return ok
}

func TestReplayedConfigurationsAreLoggedAtDebugLevel(t *testing.T) {
	log, m := &lines{}, newMembers(func(ServerID) {})
	m.log, m.self = slog.New(slog.NewTextHandler(log, nil)), ServerID{2}
	for _, id := range []ServerID{{1}, {2}, {3}} { // before this server joined, while it is a member, and after its removal
		m.applyConfiguration(uint64(id[0]), raft.Configuration{Servers: []raft.Server{{ID: id.raftID(), Address: raftAddress(id, "a")}}})
	}
	if log.countContaining("index=1") != 0 || log.countContaining("the configuration has changed") != 2 {
		t.Errorf("the log says:\n%s", log.buf.String())
	}
}

// Two stores share a registry. Shutting down the second must not unregister the metrics of the first.
func TestStoresSharingARegistryKeepTheirMetrics(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r, net := prometheus.NewRegistry(), newTestNet()
		first := net.startNode(t, "first")
		second := net.startNode(t, "second")
		for _, n := range []*testNode{first, second} {
			n.metrics.registerer = r
			n.metrics.register()
		}
		shown := func() int {
			list, err := r.Gather()
			if err != nil {
				t.Error(err)
			}
			return len(list)
		}
		all := shown()
		second.Shutdown()
		if got := shown(); got != all || all == 0 {
			t.Errorf("%d metrics remain after the second store stopped, want all %d", got, all)
		}
		first.Shutdown()
		if got := shown(); got != 0 {
			t.Errorf("%d metrics remain after both stores stopped, want none", got)
		}
	})
}
