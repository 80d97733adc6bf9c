package raftstore

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// isLeadershipError reports whether err is a NotLeaderError or ErrNoQuorum.
func isLeadershipError(err error) bool {
	_, elsewhere := errors.AsType[*NotLeaderError](err)
	return elsewhere || errors.Is(err, ErrNoQuorum)
}

// startSafeRead runs SafeRead in the background, and returns a channel for its result.
func startSafeRead(t *testing.T, n *testNode) <-chan error {
	done := make(chan error, 1)
	go func() { done <- n.SafeRead(t.Context()) }()
	return done
}

func TestReadsWriteNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := newTestNet().startCluster(t, "a", "b", "c")
		mustPropose(t, nodes[0], "x")
		eventually(t, "all have it", func() bool {
			return nodes[1].AppliedIndex() == nodes[0].AppliedIndex() && nodes[2].AppliedIndex() == nodes[0].AppliedIndex()
		})
		var before [3]int
		for i, n := range nodes {
			before[i] = len(n.archive.allRecords())
		}
		for range 500 {
			if err := nodes[0].SafeRead(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
		time.Sleep(time.Second)
		for i, n := range nodes {
			if got := len(n.archive.allRecords()); got != before[i] {
				t.Errorf("server %d wrote %d records for 500 reads", i, got-before[i])
			}
		}
	})
}

func TestReadsShareARound(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newTestNet()
		a := net.startCluster(t, "a", "b", "c")[0]
		before := a.reads.roundCount()
		release := net.holdReplies(t, a.id)
		var readers sync.WaitGroup
		for range 200 {
			readers.Go(func() {
				if err := a.SafeRead(t.Context()); err != nil {
					t.Error(err)
				}
			})
		}
		synctest.Wait()
		if got := a.reads.roundCount() - before; got != 1 {
			t.Fatalf("%d rounds run at once", got)
		}
		release()
		readers.Wait()
		if got := a.reads.roundCount() - before; got > 2 {
			t.Fatalf("200 reads took %d rounds: those of the first and those that came during it make 2", got)
		}
	})
}

// The attack: a leader can reach only a nonvoter. The library's VerifyLeader counts the nonvoter's reply towards the quorum and succeeds.
// SafeRead must refuse.
func TestNonvoterAcksDoNotCount(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newTestNet()
		nodes := net.startCluster(t, "a", "b", "c")
		a, d := nodes[0], net.startNode(t, "d")
		_, prev := a.Members()
		index, err := a.AddNonvoter(t.Context(), d.id, d.addr, prev)
		if err != nil {
			t.Fatal(err)
		}
		eventually(t, "the nonvoter follows", func() bool { return d.AppliedIndex() >= index })
		net.isolateNode(nodes[1].id)
		net.isolateNode(nodes[2].id)
		synctest.Wait()
		if err := a.raft.VerifyLeader().Error(); err != nil {
			t.Fatalf("the attack does not work on the library any more: %v", err)
		}
		if !a.IsLeader() {
			t.Fatal("the lease has ended before the read")
		}
		if err := a.SafeRead(t.Context()); !isLeadershipError(err) {
			t.Fatalf("a leader with a nonvoter only: %v; want a refusal", err)
		}
	})
}

// The attack: the host holds the replies to a leader's heartbeats until the others, whose clocks run faster, have elected another leader
// and acknowledged a write. It then starts a read on the old leader and delivers the old replies. The library's VerifyLeader accepts
// them. SafeRead must refuse.
func TestAcksOfOlderRequestsDoNotCount(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newTestNet()
		fast := Timeouts{Heartbeat: 100 * time.Millisecond, Election: 100 * time.Millisecond, Lease: 100 * time.Millisecond}
		net.timeouts["a"] = Timeouts{Heartbeat: 3 * time.Second, Election: 3 * time.Second, Lease: 3 * time.Second, RPC: time.Minute}
		net.timeouts["b"], net.timeouts["c"] = fast, fast
		nodes := net.startCluster(t, "a", "b", "c")
		a, rest := nodes[0], nodes[1:]
		mustPropose(t, a, "old")
		eventually(t, "old is everywhere", func() bool {
			return len(rest[0].machine.appliedEntries()) == 1 && len(rest[1].machine.appliedEntries()) == 1
		})
		release := net.holdReplies(t, a.id)
		a.raft.VerifyLeader() // sends heartbeats, which are answered
		synctest.Wait()
		net.partitionOff(a.id)
		mustPropose(t, leaderOf(t, rest...), "new")
		if !a.IsLeader() || slices.Contains(a.machine.appliedEntries(), "new") {
			t.Fatal("the old leader knows: the attack has not been set up")
		}
		stock, ours := a.raft.VerifyLeader(), startSafeRead(t, a)
		expectPending(t, ours, "no answer has arrived")
		release()
		if err := stock.Error(); err != nil {
			t.Fatalf("the attack does not work on the library any more: %v", err)
		}
		if a.IsLeader() && slices.Contains(a.machine.appliedEntries(), "new") {
			t.Fatal("the old leader has caught up: nothing was shown")
		}
		expectPending(t, ours, "only old answers have arrived")
		if err := <-ours; !isLeadershipError(err) {
			t.Fatalf("a deposed leader answered a read: %v", err)
		}
	})
}

// The attack: a leader is removing itself, and reaches only one of the two remaining voters. The library's VerifyLeader still counts the
// leader, and so finds a quorum. SafeRead must refuse.
func TestLeaderBeingRemovedDoesNotCountItself(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newTestNet()
		nodes := net.startCluster(t, "a", "b", "c")
		a := nodes[0]
		net.isolateNode(nodes[2].id)
		synctest.Wait()
		_, prev := a.Members()
		// Hold b's reply until the library has switched to the new voters. Counted among the old ones, it would commit the change.
		release := net.holdReplies(t, a.id)
		f := a.raft.RemoveServer(a.id.raftID(), prev, 0)
		synctest.Wait()
		if got := len(a.latestConfiguration().Servers); got != 2 {
			t.Fatalf("the change is not appended: %d servers", got)
		}
		release()
		if err := a.raft.VerifyLeader().Error(); err != nil {
			t.Fatalf("the attack does not work on the library any more: %v", err)
		}
		if err := a.SafeRead(t.Context()); !isLeadershipError(err) {
			t.Fatalf("with one of two voters: %v; want a refusal", err)
		}
		if err := f.Error(); err == nil {
			t.Fatal("the removal was committed without a majority of the rest")
		}
	})
}

func TestRemovedLeaderRefuses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := newTestNet().startCluster(t, "a", "b", "c")
		a := nodes[0]
		_, prev := a.Members()
		if _, err := a.Remove(t.Context(), a.id, prev); err != nil {
			t.Fatal(err)
		}
		if err := a.SafeRead(t.Context()); !isLeadershipError(err) {
			t.Fatalf("a removed leader answered a read: %v", err)
		}
		mustPropose(t, leaderOf(t, nodes[1:]...), "without it")
		if err := a.SafeRead(t.Context()); !isLeadershipError(err) {
			t.Fatalf("a removed leader answered a read: %v", err)
		}
	})
}

// A new leader hears from a majority, and still must not answer before an entry
// of its own term is committed: only then does it know what the last leader had
// acknowledged.
func TestNewLeaderCommitsBeforeItReads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newTestNet()
		nodes := net.startCluster(t, "a", "b", "c")
		a, b, c := nodes[0], nodes[1], nodes[2]
		eventually(t, "both follow", func() bool { return b.AppliedIndex() == a.AppliedIndex() && c.AppliedIndex() == a.AppliedIndex() })
		// b stores the entry and hears nothing after it; c hears nothing at all.
		var got atomic.Bool
		net.dropRequests(func(from, to ServerID, request []byte) bool {
			var w wireAppend
			entries := len(request) > 5 && request[4] == byte(frameAppend) && decodeCBOR(request[5:], &w) == nil && len(w.Entries) > 0
			first := entries && to == b.id && got.CompareAndSwap(false, true)
			return from == a.id && !first
		})
		mustPropose(t, a, "acknowledged")
		a.Shutdown()
		// Now only requests without entries pass: votes and heartbeats.
		net.dropRequests(func(from, to ServerID, request []byte) bool {
			var w wireAppend
			return len(request) > 5 && request[4] == byte(frameAppend) && (decodeCBOR(request[5:], &w) != nil || len(w.Entries) > 0)
		})
		eventually(t, "b leads", b.IsLeader)
		read := startSafeRead(t, b)
		time.Sleep(100 * time.Millisecond)
		if err := b.raft.VerifyLeader().Error(); err != nil || slices.Contains(b.machine.appliedEntries(), "acknowledged") {
			t.Fatalf("nothing was shown: %v, %q", err, b.machine.appliedEntries())
		}
		expectPending(t, read, "nothing of the new term is committed")
		net.dropRequests(nil)
		if err := <-read; err != nil || !slices.Contains(b.machine.appliedEntries(), "acknowledged") {
			t.Fatalf("after the first commit of the term: %v, %q", err, b.machine.appliedEntries())
		}
	})
}

// slowMachine blocks in Apply until the test closes the channel gate.
type slowMachine struct {
	listMachine
	gate chan struct{}
}

func (m *slowMachine) Apply(index uint64, entry []byte) any {
	<-m.gate
	return m.listMachine.Apply(index, entry)
}

func TestReadWaitsForApply(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net, m := newTestNet(), &slowMachine{gate: make(chan struct{})}
		net.machines["a"] = m
		a := net.startCluster(t, "a")[0]
		go a.Propose(t.Context(), []byte("x"))
		synctest.Wait()
		read := startSafeRead(t, a)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if err := a.SafeRead(ctx); !errors.Is(err, context.DeadlineExceeded) {
			t.Fatalf("a read with a deadline while an entry is not applied: %v", err)
		}
		expectPending(t, read, "a committed entry is not applied")
		close(m.gate)
		if err := <-read; err != nil || !slices.Contains(m.appliedEntries(), "x") {
			t.Fatalf("SafeRead: %v, with entries %q; want success and the entry x", err, m.appliedEntries())
		}
	})
}

// Losing leadership ends every round that waits for acknowledgements, long before its own timeout.
func TestLossOfLeadershipEndsEveryRound(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newTestNet()
		a := net.startCluster(t, "a", "b", "c")[0]
		term, _ := a.leaderTerm()
		net.partitionOff(a.id)
		begun, ended := time.Now(), make(chan error)
		for range 8 {
			go func() { ended <- a.awaitQuorumAcks(term, time.After(time.Hour), a.latestConfiguration) }()
		}
		for i := range 8 {
			if err := <-ended; !isLeadershipError(err) || a.stillLeads(term) {
				t.Errorf("round %d: %v, leads: %v", i, err, a.stillLeads(term))
			}
		}
		if took, lease := time.Since(begun), a.cfg.Timeouts.Lease+a.cfg.Timeouts.Heartbeat; took > lease {
			t.Errorf("the last round ended %v after the loss of all peers; leadership lasts %v at most", took, lease)
		}
	})
}

func TestShutdownEndsReads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newTestNet()
		a := net.startCluster(t, "a", "b", "c")[0]
		net.holdReplies(t, a.id)
		read := startSafeRead(t, a)
		expectPending(t, read, "no answer has arrived")
		go a.Shutdown()
		if err := <-read; !errors.Is(err, ErrStopped) {
			t.Fatalf("SafeRead during Shutdown: %v, want ErrStopped", err)
		}
	})
}

// Server a confirms its leadership of term 7. A peer's acknowledgement counts only if the peer is a voter, the term is 7, and the request
// was sent during the round. Server a counts itself if it is a voter. In conf, each letter is one server.
func TestAcks(t *testing.T) {
	id := func(b byte) raft.ServerID { return ServerID{b}.raftID() }
	conf := func(voters, nonvoters string) (c raft.Configuration) {
		for i := range len(voters) {
			c.Servers = append(c.Servers, raft.Server{ID: id(voters[i])})
		}
		for i := range len(nonvoters) {
			c.Servers = append(c.Servers, raft.Server{ID: id(nonvoters[i]), Suffrage: raft.Nonvoter})
		}
		return c
	}
	type ack struct {
		peer byte
		term uint64
		old  bool // sent before the round
	}
	for name, c := range map[string]struct {
		conf raft.Configuration
		acks []ack
		want bool // whether the round has a quorum
	}{
		"alone":                       {conf("a", ""), nil, true},
		"nobody answers":              {conf("abc", ""), nil, false},
		"one of three":                {conf("abc", ""), []ack{{'b', 7, false}}, true},
		"one of four":                 {conf("abcd", ""), []ack{{'b', 7, false}}, false},
		"two of five, one twice":      {conf("abcde", ""), []ack{{'b', 7, false}, {'b', 7, false}}, false},
		"two of five":                 {conf("abcde", ""), []ack{{'b', 7, false}, {'c', 7, false}}, true},
		"a nonvoter":                  {conf("abc", "d"), []ack{{'d', 7, false}}, false},
		"a non-member":                {conf("abc", ""), []ack{{'x', 7, false}}, false},
		"sent before":                 {conf("abc", ""), []ack{{'b', 7, true}, {'c', 7, true}}, false},
		"of an earlier term":          {conf("abc", ""), []ack{{'b', 6, false}}, false},
		"of a later term":             {conf("abc", ""), []ack{{'b', 8, false}}, false},
		"we are no voter":             {conf("bc", "a"), []ack{{'b', 7, false}}, false},
		"we are out":                  {conf("bc", ""), []ack{{'b', 7, false}}, false},
		"we are out, all others here": {conf("bc", ""), []ack{{'b', 7, false}, {'c', 7, false}}, true},
		"no voters":                   {conf("", "ab"), []ack{{'b', 7, false}}, false},
	} {
		a := newAckTracker()
		before := a.currentStamp()
		r := a.beginRound(7)
		for _, k := range c.acks {
			stamp := a.currentStamp()
			if k.old {
				stamp = before
			}
			a.recordAck(id(k.peer), k.term, stamp)
		}
		if got := r.hasQuorum(c.conf, id('a')); got != c.want {
			t.Errorf("%s: majority %v; want %v", name, got, c.want)
		}
		r.stopCounting()
		if next := a.beginRound(7); len(next.from) != 0 || len(a.rounds) != 1 {
			t.Errorf("%s: a round begins with the answers of the last", name)
		}
	}
}

// benchNet is testNet without an adversary.
type benchNet struct {
	mu    sync.Mutex
	nodes map[ServerID]*Store
}

func (n *benchNet) startNode(b *testing.B, name string) (*Store, ServerID) {
	b.Helper()
	id := ServerID(sha256.Sum256([]byte(name)))
	dial := benchDialer(func(to ServerID) (net.Conn, error) {
		n.mu.Lock()
		defer n.mu.Unlock()
		s := n.nodes[to]
		if s == nil {
			return nil, errors.New("no such server")
		}
		near, far := net.Pipe()
		go s.Serve(far, id)
		return near, nil
	})
	s, err := Open(Config{ID: id, Address: "a", ClusterID: [32]byte{1}, Machine: &listMachine{}, Dialer: dial,
		Archive: &memArchive{}, ArchiveKey: testKey(b)})
	if err != nil {
		b.Fatal(err)
	}
	n.mu.Lock()
	n.nodes[id] = s
	n.mu.Unlock()
	b.Cleanup(func() { s.Shutdown() })
	return s, id
}

type benchDialer func(ServerID) (net.Conn, error)

func (d benchDialer) Dial(_ context.Context, id ServerID, _ string) (net.Conn, error) { return d(id) }

// BenchmarkRead measures one linearizable read three ways on three servers in
// one process, in turns within one run: SafeRead; the library's VerifyLeader,
// which is no proof; and its Barrier, which writes to archives in memory here,
// so without the fsyncs a disk would add. It reports microseconds for each and
// the rate of SafeRead as a multiple of the others'.
func BenchmarkRead(b *testing.B) {
	n := &benchNet{nodes: map[ServerID]*Store{}}
	leader, _ := n.startNode(b, "a")
	leads := leader.LeaderChanges()
	if err := leader.Genesis(); err != nil {
		b.Fatal(err)
	}
	<-leads
	for _, name := range []string{"b", "c"} {
		_, id := n.startNode(b, name)
		if err := leader.SafeRead(b.Context()); err != nil {
			b.Fatal(err)
		}
		_, prev := leader.Members()
		index, err := leader.AddNonvoter(b.Context(), id, "a", prev)
		if err != nil {
			b.Fatal(err)
		}
		if _, err := leader.AddVoter(b.Context(), id, "a", index); err != nil { // AddVoter's own timeout gives the nonvoter time to respond
			b.Fatal(err)
		}
	}
	kinds := []func() error{
		func() error { return leader.SafeRead(b.Context()) },
		func() error { return leader.raft.VerifyLeader().Error() },
		func() error { return leader.raft.Barrier(0).Error() },
	}
	for _, callers := range []int{1, 16, 256} {
		b.Run(fmt.Sprintf("callers=%d", callers), func(b *testing.B) {
			const turns = 8
			var took [3]time.Duration
			for range turns {
				for k, read := range kinds {
					took[k] += benchCalls(b, callers, max(b.N/turns, callers), read)
				}
			}
			per := func(k int) float64 { return float64(took[k].Microseconds()) / float64(turns*max(b.N/turns, callers)) }
			b.ReportMetric(per(0), "µs/SafeRead")
			b.ReportMetric(per(1), "µs/VerifyLeader")
			b.ReportMetric(per(2), "µs/Barrier")
			b.ReportMetric(per(1)/per(0), "xVerifyLeader")
			b.ReportMetric(per(2)/per(0), "xBarrier")
			b.ReportMetric(0, "ns/op")
		})
	}
}

func benchCalls(b *testing.B, callers, calls int, read func() error) time.Duration {
	var work sync.WaitGroup
	start := time.Now()
	for c := range callers {
		work.Go(func() {
			for range (calls + callers - 1 - c) / callers {
				if err := read(); err != nil {
					b.Error(err)
					return
				}
			}
		})
	}
	work.Wait()
	return time.Since(start)
}
