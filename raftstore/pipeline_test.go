package raftstore

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// testPipeline is a pipeline to a peer that the test plays.
type testPipeline struct {
	t    *testing.T
	tr   *transport
	peer ServerID
	p    raft.AppendPipeline
	conn *wireClient // the peer's end
}

func openPiped(t *testing.T) *testPipeline {
	t.Helper()
	conns := make(chan net.Conn, 8)
	tr := newTransport(ServerID{1}, "a:1", scriptedDialer(conns), Timeouts{}.withDefaults(), newFence(), slog.New(slog.DiscardHandler))
	tr.store = &Store{logs: &logStore{}, fence: tr.fence} // the pipeline asks the store whether its disk hangs
	t.Cleanup(func() { tr.Close() })
	x := &testPipeline{t: t, tr: tr, peer: ServerID{2}}
	var err error
	if x.p, err = tr.AppendEntriesPipeline(x.peer.raftID(), raftAddress(x.peer, "b:1")); err != nil {
		t.Fatal(err)
	}
	conn := <-conns
	x.conn = &wireClient{conn, bufio.NewReader(conn), bufio.NewWriter(conn)}
	t.Cleanup(func() { conn.Close() })
	return x
}

// sendAppend sends n entries after index prev, and waits until the request arrives.
func (x *testPipeline) sendAppend(prev uint64, n int) (raft.AppendFuture, error) {
	args := &raft.AppendEntriesRequest{RPCHeader: raft.RPCHeader{ProtocolVersion: 3, ID: []byte(x.tr.self.String()), Addr: []byte(x.tr.addr)},
		Term: 5, PrevLogEntry: prev, PrevLogTerm: 5}
	for i := range n {
		args.Entries = append(args.Entries, &raft.Log{Index: prev + 1 + uint64(i), Term: 5, Data: []byte("x")})
	}
	arrived := make(chan error, 1)
	go func() {
		ft, _, err := readFrame(x.conn.r, nil)
		if err == nil && ft != frameAppend {
			err = fmt.Errorf("frame %d", ft)
		}
		arrived <- err
	}()
	f, err := x.p.AppendEntries(args, new(raft.AppendEntriesResponse))
	if err == nil {
		if err := <-arrived; err != nil {
			x.t.Fatal(err)
		}
	}
	return f, err
}

func (x *testPipeline) sendReply(ft frameType, v any) {
	x.t.Helper()
	go func() {
		writeFrame(x.conn.w, ft, mustMarshal(x.t, v))
		x.conn.w.Flush()
	}()
	synctest.Wait()
}

// takeDelivered is the next answer that raft sees, nil if there is none.
func (x *testPipeline) takeDelivered() raft.AppendFuture {
	synctest.Wait()
	select {
	case f := <-x.p.Consumer():
		return f
	default:
		return nil
	}
}

// The attack: replies to requests from before a read arrive after the read began. Raft receives them, but they do not count
// towards the read's quorum.
func TestPipelinedAnswersOfOlderRequestsDoNotCount(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		x := openPiped(t)
		conf := raft.Configuration{Servers: []raft.Server{{ID: x.tr.self.raftID()}, {ID: x.peer.raftID()}, {ID: "third"}}}
		var round *ackRound
		counted := func() bool { return round.hasQuorum(conf, x.tr.self.raftID()) }
		x.sendAppend(3, 1)
		x.sendAppend(4, 1)
		round = x.tr.acks.beginRound(5)
		for i := range 2 {
			x.sendReply(frameReply, &wireReply{Term: 5, LastLog: 5, OK: true})
			if f := x.takeDelivered(); f == nil || !f.Response().Success || f.Request().PrevLogEntry != uint64(3+i) {
				t.Fatalf("answer %d was not delivered: %+v", i, f)
			}
			if counted() {
				t.Fatal("an answer to a request sent before the round counts")
			}
		}
		x.sendAppend(5, 0)
		x.sendReply(frameReply, &wireReply{Term: 5, LastLog: 5, OK: false})
		x.takeDelivered()
		x.sendAppend(5, 0)
		x.sendReply(frameReply, &wireReply{Term: 6, LastLog: 5, OK: true})
		if f := x.takeDelivered(); f == nil || f.Response().Term != 6 || counted() {
			t.Fatalf("a refusal, or an answer of a later term, counts: %+v", f)
		}
		x.sendAppend(5, 0)
		x.sendReply(frameReply, &wireReply{Term: 5, LastLog: 5, OK: true})
		x.takeDelivered()
		if !counted() {
			t.Fatal("an answer to a request of the round does not count")
		}
		if got := x.tr.matched.indexesInTerm(5)[x.peer]; got != 5 {
			t.Errorf("the peer is known to have %d; want 5", got)
		}
	})
}

// Any fault closes the pipeline, and makes raft's next request fail. It must never reach raft as a reply, because raft counts every reply
// as contact with the peer.
func TestPipelineFaultsAreNeverAnswers(t *testing.T) {
	for name, fault := range map[string]func(x *testPipeline){
		"closed":  func(x *testPipeline) { x.conn.Close() },
		"refused": func(x *testPipeline) { x.sendReply(frameRefusal, refusedPeer) },
		"another kind of frame": func(x *testPipeline) {
			x.sendReply(frameReadIndexReply, &wireReadIndexReply{Code: outcomeDone, LeaderTerm: 5, Index: 5})
		},
		"not a reply": func(x *testPipeline) { x.sendReply(frameReply, "x") },
		"an answer to nothing": func(x *testPipeline) {
			x.sendReply(frameReply, &wireReply{Term: 5, OK: true})
			x.takeDelivered()
			x.sendReply(frameReply, &wireReply{Term: 5, OK: true})
		},
		"silence": func(x *testPipeline) { time.Sleep(x.tr.timeouts.RPC + time.Millisecond) },
		"the fence": func(x *testPipeline) {
			x.tr.fence.trip(errDisk)
			x.sendReply(frameReply, &wireReply{Term: 5, OK: true})
		},
		"removed from the members": func(x *testPipeline) {
			both := raft.Configuration{Servers: []raft.Server{{ID: x.tr.self.raftID(), Address: x.tr.addr}, {ID: x.peer.raftID(), Address: raftAddress(x.peer, "b:1")}}}
			x.tr.members.applyConfiguration(1, both)
			x.tr.members.applyConfiguration(2, raft.Configuration{Servers: both.Servers[:1]})
		},
		"the end of the transport": func(x *testPipeline) { x.tr.Close() },
		"raft's close":             func(x *testPipeline) { x.p.Close() },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				x := openPiped(t)
				if _, err := x.sendAppend(3, 1); err != nil {
					t.Fatal(err)
				}
				fault(x)
				if f := x.takeDelivered(); f != nil {
					t.Fatalf("raft was given %+v", f.Response())
				}
				if _, err := x.sendAppend(4, 1); err == nil {
					t.Error("another request was sent")
				}
				if f := x.takeDelivered(); f != nil {
					t.Fatalf("raft was given %+v", f.Response())
				}
				x.tr.mu.Lock()
				defer x.tr.mu.Unlock()
				if n := len(x.tr.open[x.peer]); n != 0 {
					t.Errorf("%d connections are left open", n)
				}
			})
		})
	}
}

func TestPipelineIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		x := openPiped(t)
		for i := range maxPipelined {
			if _, err := x.sendAppend(uint64(3+i), 1); err != nil {
				t.Fatal(err)
			}
		}
		sent := make(chan error, 1)
		go func() {
			_, err := x.sendAppend(20, 1)
			sent <- err
		}()
		synctest.Wait()
		select {
		case err := <-sent:
			t.Fatalf("request %d was sent: %v", maxPipelined+1, err)
		default:
		}
		x.sendReply(frameReply, &wireReply{Term: 5, OK: true})
		if x.takeDelivered() == nil {
			t.Fatal("the first answer was not delivered")
		}
		if err := <-sent; err != nil {
			t.Fatal(err)
		}
	})
}

// If pipelines to a peer keep failing, the transport backs off instead of dialling each time that raft asks for one.
func TestBrokenPipelinesAreNotReopenedAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tr := newTransport(ServerID{1}, "a:1", failingDialer{}, Timeouts{}.withDefaults(), newFence(), slog.New(slog.DiscardHandler))
		defer tr.Close()
		peer, dials := ServerID{2}, 0
		for range 600 { // for a minute, as often as raft may ask
			_, err := tr.AppendEntriesPipeline(peer.raftID(), raftAddress(peer, "b:1"))
			if err == nil {
				t.Fatal("opened a pipeline to an unreachable server")
			}
			if !errors.Is(err, raft.ErrPipelineReplicationNotSupported) {
				dials++
			}
			time.Sleep(100 * time.Millisecond)
		}
		if dials < 10 || dials > 20 {
			t.Errorf("%d dials in a minute; want 10 to 20", dials)
		}
	})
}

// The leader sends further entries without waiting for replies, but commits none until the replies arrive.
func TestEntriesArePipelined(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newTestNet()
		nodes := net.startCluster(t, "a", "b", "c")
		a := nodes[0]
		mustPropose(t, a, "warm")
		time.Sleep(time.Second)
		var mu sync.Mutex
		flying := map[ServerID]int{}
		net.dropRequests(func(from, to ServerID, b []byte) bool {
			if from == a.id && len(b) > 5 && frameType(b[4]) == frameAppend {
				if req, err := decodeAppend(b[5:], a.id); err == nil && len(req.Entries) > 0 {
					mu.Lock()
					flying[to]++
					mu.Unlock()
				}
			}
			return false
		})
		release := net.holdReplies(t, a.id)
		var writers sync.WaitGroup
		for _, e := range numberedEntries("flying", 5) {
			writers.Go(func() { mustPropose(t, a, e) })
			synctest.Wait()
		}
		mu.Lock()
		for _, n := range nodes[1:] {
			if flying[n.id] < 3 {
				t.Errorf("%d requests with entries were in flight to %s", flying[n.id], n.addr)
			}
		}
		mu.Unlock()
		if got := a.machine.appliedEntries(); !slices.Equal(got, []string{"warm"}) {
			t.Errorf("without an answer the leader has applied %q", got)
		}
		release()
		writers.Wait()
		for _, n := range nodes {
			eventually(t, "everywhere", func() bool {
				return slices.Equal(n.machine.appliedEntries(), append([]string{"warm"}, numberedEntries("flying", 5)...))
			})
		}
	})
}

// On the leader, Progress reports the last index that each current peer has acknowledged. On other servers it is empty.
func TestProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newTestNet()
		nodes := net.startCluster(t, "a", "b", "c")
		a, b, c := nodes[0], nodes[1], nodes[2]
		mustPropose(t, a, "x")
		last := func() uint64 { return a.raft.LastIndex() }
		eventually(t, "both have told", func() bool { p := a.Progress(); return p[b.id] == last() && p[c.id] == last() && len(p) == 2 })
		if got := b.Progress(); len(got) != 0 {
			t.Errorf("a follower says %v; want no progress", got)
		}
		net.isolateNode(c.id)
		at := last()
		for _, e := range numberedEntries("lag", 10) {
			mustPropose(t, a, e)
		}
		eventually(t, "b has told", func() bool { return a.Progress()[b.id] == last() })
		if got := a.Progress()[c.id]; got != at {
			t.Errorf("the server that is cut off is said to have %d of %d", got, last())
		}
		net.reconnectNode(c.id)
		eventually(t, "c has caught up", func() bool { return a.Progress()[c.id] == last() })
		_, prev := a.Members()
		if _, err := a.Remove(t.Context(), c.id, prev); err != nil {
			t.Fatal(err)
		}
		if _, ok := a.Progress()[c.id]; ok {
			t.Error("a removed server is still shown")
		}
		if err := a.TransferLeadership(t.Context()); err != nil {
			t.Fatal(err)
		}
		eventually(t, "the next leader", func() bool { p := b.Progress(); return b.IsLeader() && p[a.id] == b.raft.LastIndex() })
		if got := a.Progress(); len(got) != 0 {
			t.Errorf("the former leader says %v; want no progress", got)
		}
	})
}

// Raft stops reading replies at the first refusal, and notices only after its next send returns. A send that waits for a free
// slot must therefore fail.
func TestPipelineThatNobodyReadsEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		x := openPiped(t)
		for i := range maxPipelined {
			if _, err := x.sendAppend(uint64(3+i), 0); err != nil {
				t.Fatal(err)
			}
		}
		waits := make(chan error, 1)
		go func() { _, err := x.sendAppend(99, 0); waits <- err }()
		x.sendReply(frameReply, &wireReply{Term: 5, LastLog: 3, OK: false})
		start := time.Now()
		if err := <-waits; err == nil {
			t.Fatal("a request was sent on a pipeline that nobody reads")
		}
		if d := time.Since(start); d > 2*time.Second {
			t.Errorf("it waited %v", d)
		}
	})
}

type failingDialer struct{}

func (failingDialer) Dial(context.Context, ServerID, string) (net.Conn, error) {
	return nil, errors.New("no route")
}

// The host silently drops a pipeline that has always had a request in flight. It must time out like a single request. Otherwise
// the peer would miss entries for the rest of the term.
func TestDeadPipelineIsNoticed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		x := openPiped(t)
		x.sendAppend(0, 1)
		for i := range 200 {
			x.sendAppend(uint64(i+1), 1) // before the answer to the last one: there is always one in flight
			x.sendReply(frameReply, &wireReply{Term: 5, LastLog: uint64(i + 1), OK: true})
			if x.takeDelivered() == nil {
				t.Fatalf("answer %d was not delivered", i)
			}
		}
		dead := time.Now()
		<-x.p.(*pipeline).done
		if took := time.Since(dead); took > 2*x.tr.timeouts.RPC {
			t.Errorf("noticed after %v; one request has %v", took, x.tr.timeouts.RPC)
		}
	})
}
