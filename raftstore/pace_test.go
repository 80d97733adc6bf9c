package raftstore

import (
	"context"
	"crypto/sha256"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/internal/testing/testtier"
)

// farDialer adds latency to connections. It keeps the order, and does not limit bandwidth.
type farDialer struct {
	testDialer
	latency time.Duration
}

func (d farDialer) Dial(ctx context.Context, id ServerID, addr string) (net.Conn, error) {
	far, err := d.testDialer.Dial(ctx, id, addr)
	if err != nil {
		return nil, err
	}
	a, b := net.Pipe()
	go d.copyDelayed(b, far)
	go d.copyDelayed(far, b)
	return a, nil
}

func (d farDialer) copyDelayed(from, to net.Conn) {
	type piece struct {
		due  time.Time
		data []byte
	}
	onTheWay := make(chan piece, 1024)
	go func() {
		defer close(onTheWay)
		for {
			buf := make([]byte, 64<<10)
			n, err := from.Read(buf)
			if err != nil {
				return
			}
			onTheWay <- piece{time.Now().Add(d.latency), buf[:n]}
		}
	}()
	for p := range onTheWay {
		time.Sleep(time.Until(p.due))
		if _, err := to.Write(p.data); err != nil {
			break
		}
	}
	from.Close()
	to.Close()
	for range onTheWay {
	}
}

// startFar starts a node with a slow disk and the one-way latency way to its peers.
func (n *testNet) startFar(t *testing.T, name string, way time.Duration, pipelined bool) *testNode {
	t.Helper()
	disk := &memArchive{}
	disk.delaySyncs(time.Millisecond)
	node := n.openNode(t, sha256.Sum256([]byte(name)), name+":1", testKey(t), func(c *Config) {
		c.Timeouts = Timeouts{Heartbeat: time.Second, Election: time.Second, Lease: time.Second}
		c.Dialer, c.Archive = farDialer{testDialer{n, c.ID}, way}, disk
	})
	if !pipelined { // a backoff that outlasts the test keeps the node from opening pipelines
		never := peerBackoff{until: time.Now().Add(1000 * time.Hour)}
		node.trans.backoff.broken = map[ServerID]peerBackoff{}
		for _, peer := range []string{"a", "b", "c"} {
			node.trans.backoff.broken[sha256.Sum256([]byte(peer))] = never
		}
	}
	return node
}

// countCommits counts the entries that three servers commit in a short window of fake time, with 1 ms disks and the one-way
// latency way. With many writers and low latency, a shorter window suffices.
func countCommits(t *testing.T, way time.Duration, writers int, pipelined bool) (commits int) {
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(func() { time.Sleep(time.Second) }) // what is on the way arrives
		net := newTestNet()
		a := net.startFar(t, "a", way, pipelined)
		if err := a.Genesis(); err != nil {
			t.Fatal(err)
		}
		eventually(t, "leads", func() bool { return a.SafeRead(t.Context()) == nil })
		for _, name := range []string{"b", "c"} {
			n := net.startFar(t, name, way, pipelined)
			_, prev := a.Members()
			index, err := a.AddNonvoter(t.Context(), n.id, n.addr, prev)
			if err != nil {
				t.Fatal(err)
			}
			eventually(t, "caught up", func() bool { return n.AppliedIndex() >= index })
			if _, err := a.AddVoter(t.Context(), n.id, n.addr, index); err != nil {
				t.Fatal(err)
			}
		}
		time.Sleep(2 * time.Second)
		window := 400 * time.Millisecond
		if writers > 100 {
			window = 100*time.Millisecond + 30*way
		}
		ctx, cancel := context.WithTimeout(t.Context(), window)
		defer cancel()
		var all sync.WaitGroup
		var done atomic.Int64
		for w := range writers {
			all.Go(func() {
				for i := 0; ctx.Err() == nil; i++ {
					if _, _, err := a.Propose(ctx, fmt.Appendf(nil, "%d-%d", w, i)); err == nil {
						done.Add(1)
					}
				}
			})
		}
		all.Wait()
		commits = int(done.Load())
	})
	return commits
}

// Pipelining commits at least 90 % as many entries as single requests do, at each latency and number of writers, in fake time.
func TestPipelinesKeepThePace(t *testing.T) {
	t.Parallel()
	ways := []time.Duration{0, time.Millisecond, 10 * time.Millisecond}
	if !testtier.Asked() {
		ways = ways[1:2]
	}
	for _, way := range ways {
		for _, writers := range []int{16, 256} {
			single, piped := countCommits(t, way, writers, false), countCommits(t, way, writers, true)
			t.Logf("way %v, %d writers: %d commits with single requests, %d with pipelines (%.2f)", way, writers, single, piped, float64(piped)/float64(single))
			if single == 0 || float64(piped) < 0.9*float64(single) {
				t.Errorf("way %v, %d writers: %d commits with single requests, %d with pipelines", way, writers, single, piped)
			}
		}
	}
}
