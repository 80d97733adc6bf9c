package raftstore

import (
	"bufio"
	"context"
	"errors"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/claviger/claviger/internal/testing/faulttest"
)

// Each TestOurs… test repeats an attack that succeeds against plain hashicorp/raft in the TestStock… test of the same name, and
// checks that it fails against this package. faulttest.Outcome compares its text with the attack's row in DESIGN.md.

// The library counts the error text "unexpected command" as a granted pre-vote. Here, neither that text nor a refusal makes a
// server raise its term.
func TestOursPreVoteText(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		text := []byte("unexpected command")
		liar := newLiarDialer(func(ft frameType) (frameType, []byte) { return frameRefusal, text })
		coded := newLiarDialer(func(ft frameType) (frameType, []byte) { return frameRefusal, []byte{refusedFailed} })
		asReply := newLiarDialer(func(ft frameType) (frameType, []byte) { return frameReply, text })
		for name, d := range map[string]*liarDialer{"the text for a code": liar, "a refusal": coded, "the text for a reply": asReply} {
			n := newTestNet().openNode(t, ServerID{1}, "v:1", testKey(t), func(c *Config) { c.Dialer = d })
			connectAsLeader(t, n, ServerID{7}, ServerID{8})
			time.Sleep(time.Minute)
			if n.Term() != 1 || d.requestCount() == 0 {
				t.Errorf("%s: term %d after %d requests; want term 1 after at least one", name, n.Term(), d.requestCount())
			}
			n.Shutdown()
		}
		faulttest.Outcome(t, "errors cross the wire as codes: no text is a vote")
	})
}

// liarDialer connects to fake peers that answer every request with reply.
type liarDialer struct {
	reply func(frameType) (frameType, []byte)
	mu    sync.Mutex
	asked int
}

func newLiarDialer(reply func(frameType) (frameType, []byte)) *liarDialer {
	return &liarDialer{reply: reply}
}

func (d *liarDialer) requestCount() int {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.asked
}

func (d *liarDialer) Dial(context.Context, ServerID, string) (net.Conn, error) {
	near, far := net.Pipe()
	c := &wireClient{far, bufio.NewReader(far), bufio.NewWriter(far)}
	go func() {
		defer far.Close()
		for {
			ft, _, err := readFrame(c.r, nil)
			if err != nil {
				return
			}
			d.mu.Lock()
			d.asked++
			d.mu.Unlock()
			rt, payload := d.reply(ft)
			if writeFrame(c.w, rt, payload) != nil || c.w.Flush() != nil {
				return
			}
		}
	}()
	return near, nil
}

// The library repeats a vote to the same address without checking the candidate's log. Here, a restarted candidate has a new id,
// so it does not get the vote of its previous boot, whether its log is outdated or not.
func TestOursRepeatedVote(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newTestNet()
		n := net.startNode(t, "v")
		leaderID, c, next := ServerID{7}, ServerID{8}, ServerID{9}
		connectAsLeader(t, n, leaderID, c, next) // c and next are two boots at one address; assume the worst, that both are voters
		vote := func(id ServerID, lastIndex uint64) wireReply {
			ch := dialAs(n, id)
			defer ch.Close()
			return mustCall(t, ch, frameVote, &wireVote{Header: makeHeader(id, "same:1"), Term: 5, LastIndex: lastIndex, LastTerm: 1, Transfer: true})
		}
		if rep := vote(c, 2); !rep.OK {
			t.Fatalf("the first vote: %+v; want it granted", rep)
		}
		if rep := vote(next, 1); rep.OK {
			t.Fatal("the vote was repeated to the next boot at the same host and port")
		}
		if rep := vote(next, 2); rep.OK {
			t.Fatal("a second vote in one term")
		}
		faulttest.Outcome(t, "the next boot at the same host and port is another candidate, and a vote is given once")
	})
}

// The host redirects several servers' addresses to one follower, so that the leader counts its replies several times. Such a channel
// is refused because the peer's key differs, which kds/node tests. The attack therefore amounts to a partition, in which the
// leader and that follower cannot commit, and the other three can.
func TestOursRedirected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newTestNet()
		nodes := net.startCluster(t, "a", "b", "c", "d", "e")
		a, c := nodes[0], nodes[2]
		mustPropose(t, a, "old")
		rest := []*testNode{nodes[1], nodes[3], nodes[4]}
		net.partitionOff(a.id, c.id)
		if _, _, err := a.Propose(t.Context(), []byte("left")); err == nil {
			t.Fatal("two of five acknowledged a write")
		}
		if _, err := a.trans.callPeer(rest[0].id.raftID(), raftAddress(c.id, c.addr), frameVote, nil); !errors.Is(err, ErrPeer) {
			t.Fatalf("an address that names another server: %v; want ErrPeer", err)
		}
		mustPropose(t, leaderOf(t, rest...), "right")
		faulttest.Outcome(t, "a channel opens to the key that is asked for only: two servers count as two")
	})
}

// deliverSnapshotLate takes a snapshot on a, runs meantime, and then delivers the snapshot to b on a channel from a,
// as if the network had delayed it.
func deliverSnapshotLate(t *testing.T, a, b *testNode, meantime func()) {
	t.Helper()
	for _, e := range numberedEntries("early", 5) {
		mustPropose(t, a, e)
	}
	if err := a.Compact(t.Context()); err != nil {
		t.Fatal(err)
	}
	meta, state := newestSnapshot(t, a)
	meantime()
	c := dialAs(b, a.id)
	defer c.Close()
	rep := mustCall(t, c, frameSnapshot, &wireSnapshot{Header: makeHeader(a.id, a.addr), Term: a.Term(), LastIndex: meta.Index, LastTerm: meta.Term,
		Config: raft.EncodeConfiguration(meta.Configuration), ConfigIndex: 1, Size: int64(len(state))}, state)
	if !rep.OK {
		t.Fatalf("a snapshot that the log already covers was refused: %+v", rep)
	}
}

// A follower ignores a delayed snapshot that its log already covers, so neither its log nor its state machine is rolled back.
func TestOursLateSnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := newTestNet().startCluster(t, "a", "b", "c")
		a, b := nodes[0], nodes[1]
		var applied, last uint64
		deliverSnapshotLate(t, a, b, func() {
			mustPropose(t, a, "acknowledged")
			eventually(t, "b has it", func() bool { return slices.Contains(b.machine.appliedEntries(), "acknowledged") })
			applied, last = b.AppliedIndex(), b.raft.LastIndex()
		})
		if got, _ := b.logs.LastIndex(); got != last {
			t.Fatalf("the log went back from %d to %d", last, got)
		}
		if b.AppliedIndex() < applied || !slices.Contains(b.machine.appliedEntries(), "acknowledged") {
			t.Fatalf("the machine went back from %d to %d: %s", applied, b.AppliedIndex(), strings.Join(b.machine.appliedEntries(), " "))
		}
		mustPropose(t, leaderOf(t, nodes...), "more")
		eventually(t, "b follows on", func() bool { return slices.Contains(b.machine.appliedEntries(), "more") })
		faulttest.Outcome(t, "it is not installed: a log that has its last entry stays as it is")
	})
}

// The cluster grows from three voters to five. A delayed snapshot does not bring back the old configuration, in which two servers
// could elect a leader.
func TestOursLateConfiguration(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newTestNet()
		nodes := net.startCluster(t, "a", "b", "c")
		a, b, c := nodes[0], nodes[1], nodes[2]
		deliverSnapshotLate(t, a, b, func() {
			for _, name := range []string{"d", "e"} {
				nodes = append(nodes, net.joinVoter(t, a, name))
			}
			mustPropose(t, a, "by five")
			eventually(t, "b has it", func() bool { return slices.Contains(b.machine.appliedEntries(), "by five") })
		})
		if got := len(b.latestConfiguration().Servers); got != 5 {
			t.Fatalf("b's configuration has %d servers, want 5", got)
		}
		net.partitionOff(b.id, c.id)
		mustPropose(t, a, "left")
		expectNoLeader(t, b, c)
		faulttest.Outcome(t, "the configuration stays: two of five are no majority")
	})
}

// newestSnapshot is the newest in a server's archive, as its leader would send it.
func newestSnapshot(t *testing.T, n *testNode) (meta raft.SnapshotMeta, data []byte) {
	t.Helper()
	for _, r := range openAll(t, n) {
		switch r.Kind {
		case RecordSnapshot:
			meta, data = raft.SnapshotMeta{Index: r.Index, Term: r.Term, Configuration: raft.DecodeConfiguration(r.Data), ConfigurationIndex: 1}, nil
		case RecordChunk:
			data = append(data, r.Data...)
		}
	}
	if meta.Index == 0 {
		t.Fatal("no snapshot in the archive")
	}
	return meta, data
}

// connectAsLeader connects to n as the leader leaderID, and returns that channel. It first sends n a committed entry, and a
// configuration that consists of n, leaderID and voters.
func connectAsLeader(t *testing.T, n *testNode, leaderID ServerID, voters ...ServerID) *wireClient {
	t.Helper()
	conf := raft.Configuration{Servers: []raft.Server{{ID: n.id.raftID(), Address: raftAddress(n.id, n.addr)}, {ID: leaderID.raftID(), Address: raftAddress(leaderID, "boss:1")}}}
	for _, id := range voters {
		conf.Servers = append(conf.Servers, raft.Server{ID: id.raftID(), Address: raftAddress(id, "same:1")})
	}
	c := dialAs(n, leaderID)
	t.Cleanup(func() { c.Close() })
	rep := mustCall(t, c, frameAppend, &wireAppend{Header: makeHeader(leaderID, "boss:1"), Term: 1, Commit: 2, Entries: []wireEntry{
		{Index: 1, Term: 1, Type: uint8(raft.LogConfiguration), Data: raft.EncodeConfiguration(conf)}, {Index: 2, Term: 1, Data: []byte("old")}}})
	if !rep.OK {
		t.Fatal("the first entries were refused")
	}
	return c
}

// The host stalls the disk while a heartbeat raises the term to 2, and a vote request for term 3 arrives. The server handles them
// in order, so its term does not fall back to 2, and it refuses the old leader's entries after the vote.
func TestOursHeartbeatRace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		archive := &memArchive{}
		n := newTestNet().openNode(t, ServerID{1}, "v:1", testKey(t), func(c *Config) {
			c.Archive, c.Timeouts = archive, Timeouts{Heartbeat: time.Minute}
		})
		a, c := ServerID{7}, ServerID{8}
		old := connectAsLeader(t, n, a, c)
		candidate := dialAs(n, c)
		defer candidate.Close()
		answer := archive.blockSyncs()
		beat, vote := make(chan wireReply, 1), make(chan wireReply, 1)
		go func() { beat <- mustCall(t, old, frameAppend, &wireAppend{Header: makeHeader(a, "boss:1"), Term: 2}) }()
		synctest.Wait() // its term is being stored, and that takes as long as the host likes
		go func() {
			vote <- mustCall(t, candidate, frameVote, &wireVote{Header: makeHeader(c, "same:1"), Term: 3, LastIndex: 2, LastTerm: 1, Transfer: true})
		}()
		synctest.Wait()
		if len(beat) != 0 || len(vote) != 0 {
			t.Fatal("something was answered while the term was being stored")
		}
		answer()
		if rep := <-beat; !rep.OK || rep.Term != 2 {
			t.Fatalf("the heartbeat: %+v; want success in term 2", rep)
		}
		if rep := <-vote; !rep.OK || rep.Term != 3 {
			t.Fatalf("the vote: %+v; want success in term 3", rep)
		}
		rep := mustCall(t, old, frameAppend, &wireAppend{Header: makeHeader(a, "boss:1"), Term: 2, PrevIndex: 2, PrevTerm: 1,
			Entries: []wireEntry{{Index: 3, Term: 2, Data: []byte("of the old leader")}}})
		if rep.OK || n.Term() != 3 {
			t.Fatalf("the old leader after the vote: %+v, term %d; want a refusal and term 3", rep, n.Term())
		}
		faulttest.Outcome(t, "the vote waits for the term, and the old leader is refused")
	})
}

// A deposed leader that reaches only a nonvoter refuses reads, because a nonvoter's replies do not count towards a quorum.
func TestOursNonvoterAcks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newTestNet()
		net.timeouts["a"] = Timeouts{Heartbeat: 3 * time.Second, Election: 3 * time.Second, Lease: 3 * time.Second}
		nodes := net.startCluster(t, "a", "b", "c")
		a, rest := nodes[0], nodes[1:]
		d := net.startNode(t, "d")
		_, prev := a.Members()
		index, err := a.AddNonvoter(t.Context(), d.id, d.addr, prev)
		if err != nil {
			t.Fatal(err)
		}
		eventually(t, "the nonvoter follows", func() bool { return d.AppliedIndex() >= index })
		net.partitionOff(a.id, d.id)
		mustPropose(t, leaderOf(t, rest...), "new")
		if !a.IsLeader() {
			t.Fatal("the old leader has already stepped down; the test needs it to still act as leader")
		}
		if err := a.SafeRead(t.Context()); !isLeadershipError(err) {
			t.Fatalf("a deposed leader with a nonvoter: %v; want a refusal", err)
		}
		faulttest.Outcome(t, "SafeRead refuses: voters of the latest configuration only")
	})
}
