package raftstore

import (
	"bufio"
	"context"
	"net"
	"reflect"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/internal/testing/testtier"
)

// startStalledLeader starts a cluster whose leader is blocked on its disk until release is called.
func startStalledLeader(t *testing.T, names ...string) (leader *testNode, release func()) {
	t.Helper()
	world, disk := newTestNet(), &memArchive{}
	world.archives[names[0]] = disk
	world.timeouts[names[0]] = Timeouts{Disk: time.Minute}
	leader = world.startCluster(t, names...)[0]
	answer := disk.blockSyncs()
	waits := []<-chan submitResult{startSubmit(t.Context(), leader, "waits for the disk")}
	synctest.Wait()
	if len(names) > 1 { // with followers, raft's main loop blocks only at the second entry
		waits = append(waits, startSubmit(t.Context(), leader, "waits for raft"))
		synctest.Wait()
	}
	release = sync.OnceFunc(func() {
		answer()
		for _, done := range waits {
			if got := <-done; got.err != nil {
				t.Errorf("an entry that waited: %v", got.err)
			}
		}
	})
	t.Cleanup(release)
	return leader, release
}

// The attack: the host stalls a server's disk, and a peer keeps reconnecting and repeating its request. The number of requests
// that wait for raft stays bounded.
func TestRequestsThatWaitForRaftAreBounded(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a, release := startStalledLeader(t, "a")
		peer := ServerID{9}
		vote := mustMarshal(t, &wireVote{Header: makeHeader(peer, "peer:1")})
		answered, waiting := make(chan error, 3*maxInboundPerPeer), 0
		for range 3 * maxInboundPerPeer {
			c := dialAs(a, peer)
			defer c.Close()
			if writeFrame(c.w, framePreVote, vote) == nil && c.w.Flush() == nil {
				waiting++
				go func() {
					_, _, err := readFrame(c.r, nil)
					answered <- err
				}()
			}
			synctest.Wait()
		}
		if waiting != maxInboundPerPeer {
			t.Errorf("%d requests wait; want %d", waiting, maxInboundPerPeer)
		}
		release()
		for range waiting {
			if err := <-answered; err != nil {
				t.Errorf("a request that waited has no answer: %v", err)
			}
		}
		synctest.Wait() // a connection counts as busy until just after its answer
		c := dialAs(a, peer)
		defer c.Close()
		if ft, _, err := c.sendFrame(t, framePreVote, vote); err != nil || ft != frameReply {
			t.Errorf("when the disk answers again: frame %d, %v", ft, err)
		}
	})
}

// While raft's main loop waits for the disk, the leader's heartbeats continue and confirm its leadership, so reads succeed.
func TestReadsDoNotWaitForTheDisk(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a, release := startStalledLeader(t, "a", "b", "c")
		for i := range 200 { // more reads than raft's verification queue can hold
			start := time.Now()
			if err := a.SafeRead(t.Context()); err != nil {
				t.Fatalf("read %d: %v", i, err)
			}
			if d := time.Since(start); d > readRoundTimeout {
				t.Fatalf("read %d took %v", i, d)
			}
		}
		release()
	})
}

// Reads trigger heartbeats faster than raft's main loop, which waits for a slow disk, handles them. They must not fill the
// queue that also carries the heartbeats' results. Otherwise the heartbeat goroutines would block, the leader would step down,
// and Shutdown would hang.
func TestReadsOnASlowDiskKeepTheLeader(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		world, disk := newTestNet(), &memArchive{}
		world.archives["a"] = disk
		a := world.startCluster(t, "a", "b")[0] // with three servers, a failure would block on a mutex and stop the fake clock
		term := a.Term()
		disk.delaySyncs(a.cfg.Timeouts.Disk / 3)
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
		defer cancel()
		var work sync.WaitGroup
		for range 4 {
			work.Go(func() {
				for ctx.Err() == nil { // without a pause: raft finds the next entries as soon as it has stored some
					if _, _, err := a.Propose(ctx, []byte("slowly")); err != nil {
						time.Sleep(time.Millisecond)
					}
				}
			})
		}
		work.Go(func() {
			for ; ctx.Err() == nil; time.Sleep(time.Millisecond) {
				a.SafeRead(ctx)
			}
		})
		longest := 0
		for ctx.Err() == nil && a.Term() == term && a.IsLeader() {
			time.Sleep(10 * time.Millisecond)
			longest = max(longest, verifyQueueLength(a))
		}
		if ctx.Err() == nil {
			t.Errorf("term %d has become %d, leads: %v", term, a.Term(), a.IsLeader())
		}
		if longest == 0 || longest > maxHeartbeatTriggers {
			t.Errorf("%d calls were in raft's queue", longest)
		}
		cancel()
		work.Wait()
		disk.delaySyncs(0)
	})
}

// verifyQueueLength is how many calls for heartbeats, and votes that answer them, are in raft's queue.
func verifyQueueLength(n *testNode) int {
	return reflect.ValueOf(n.raft).Elem().FieldByName("verifyCh").Len()
}

// slowCloseConn is a connection whose Close blocks until the gate opens.
type slowCloseConn struct {
	net.Conn
	gate <-chan struct{}
}

func (c slowCloseConn) Close() error {
	<-c.gate
	return c.Conn.Close()
}

// The attack: the host stops reading from a removed server's channels, so closing them blocks. Writes and reads must not wait
// for that.
func TestStalledCloseDoesNotBlockTheStore(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		nodes := newTestNet().startCluster(t, "a", "b", "c", "d")
		a, d := nodes[0], nodes[3]
		gate := make(chan struct{})
		near, far := net.Pipe()
		go a.Serve(slowCloseConn{far, gate}, d.id)
		c := &wireClient{near, bufio.NewReader(near), bufio.NewWriter(near)}
		if _, _, err := c.sendFrame(t, framePreVote, mustMarshal(t, &wireVote{Header: makeHeader(d.id, d.addr)})); err != nil {
			t.Fatal(err)
		}
		_, prev := a.Members()
		if _, err := a.Remove(t.Context(), d.id, prev); err != nil {
			t.Fatal(err)
		}
		start := time.Now()
		mustPropose(t, a, "after")
		if err := a.SafeRead(t.Context()); err != nil {
			t.Fatal(err)
		}
		if took := time.Since(start); took > time.Second || !a.IsLeader() {
			t.Errorf("a write and a read took %v", took)
		}
		if _, _, err := c.sendFrame(t, framePreVote, nil); err == nil {
			t.Error("the removed server is answered")
		}
		close(gate)
	})
}

// Readers of the log do not wait for a slow disk. No mutex is held across a write either: that would stop synctest's clock, and
// hang this test.
func TestReadersOfTheLogDoNotWaitForTheDisk(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		net := newTestNet()
		disk := &memArchive{}
		net.archives["a"] = disk
		a := net.startNode(t, "a")
		if err := a.Genesis(); err != nil {
			t.Fatal(err)
		}
		eventually(t, "leads", a.IsLeader)
		disk.delaySyncs(3 * time.Second)
		go a.Propose(t.Context(), []byte("x"))
		go a.Compact(t.Context())
		synctest.Wait()
		before := time.Now()
		if last, err := a.logs.LastIndex(); err != nil || last == 0 {
			t.Fatalf("LastIndex = %d, %v; want a positive index", last, err)
		}
		if d := time.Since(before); d != 0 {
			t.Errorf("a reader of the log waited %v", d)
		}
		eventually(t, "the entry is applied", func() bool { return len(a.machine.appliedEntries()) == 1 })
		go a.Shutdown()
		if err := a.Shutdown(); err != nil {
			t.Error(err)
		}
	})
}
