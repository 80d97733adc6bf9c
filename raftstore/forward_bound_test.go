package raftstore

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// While the leader's replies are held, a follower accepts proposals up to its limit on their number or total size. The ten beyond the
// limit get ErrBusy. In the table, size is the length of each entry, and fits is how many are accepted.
func TestSubmitQueueIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for name, c := range map[string]struct{ size, fits int }{"entries": {1, maxPending}, "bytes": {MaxEntry, maxPendingBytes / MaxEntry}} {
			net := newTestNet()
			nodes := net.startCluster(t, "a", "b", "c")
			awaitFollowing(t, nodes[1], nodes[0])
			release := net.holdReplies(t, nodes[1].id)
			ctx, cancel := context.WithCancel(t.Context())
			var busy, other atomic.Int64
			var clients sync.WaitGroup
			for range c.fits + 10 {
				clients.Go(func() {
					switch _, _, err := nodes[1].Submit(ctx, bytes.Repeat([]byte{1}, c.size)); {
					case errors.Is(err, ErrBusy):
						busy.Add(1)
					case err != nil && !errors.Is(err, context.Canceled):
						other.Add(1)
					}
				})
			}
			synctest.Wait()
			if busy.Load() != 10 || other.Load() != 0 {
				t.Errorf("%s: %d calls got ErrBusy and %d another error, want 10 and 0", name, busy.Load(), other.Load())
			}
			cancel()
			clients.Wait()
			release()
			eventually(t, name+": free again", func() bool {
				nodes[1].forwards.mu.Lock()
				defer nodes[1].forwards.mu.Unlock()
				return nodes[1].forwards.pending == 0 && nodes[1].forwards.bytes == 0 && len(nodes[1].forwards.queue) == 0
			})
			for _, n := range nodes {
				n.Shutdown()
			}
		}
	})
}

// The attack: clients submit and cancel while the host stalls the connection to the leader. Their abandoned proposals must
// leave the follower's queue.
func TestAbandonedProposalsLeaveTheQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newTestNet()
		nodes := net.startCluster(t, "a", "b", "c")
		awaitFollowing(t, nodes[1], nodes[0])
		release := net.holdReplies(t, nodes[1].id)
		defer release()
		for range 3 {
			ctx, cancel := context.WithCancel(t.Context())
			var clients sync.WaitGroup
			for range maxPendingBytes / MaxEntry {
				clients.Go(func() { nodes[1].Submit(ctx, bytes.Repeat([]byte{1}, MaxEntry)) })
			}
			synctest.Wait()
			cancel()
			clients.Wait()
		}
		f := nodes[1].forwards
		f.mu.Lock()
		defer f.mu.Unlock()
		size := 0
		for _, p := range f.queue {
			size += len(p.entry)
		}
		if f.pending != 0 || size > maxForwardBytes {
			t.Errorf("%d bytes wait for the leader and %d submitters", size, f.pending)
		}
	})
}

// sleepyMachine takes its time for every entry.
type sleepyMachine struct{ listMachine }

func (m *sleepyMachine) Apply(index uint64, entry []byte) any {
	time.Sleep(50 * time.Millisecond)
	return m.listMachine.Apply(index, entry)
}

// When a leader stops, raft does not answer the proposals in its queues. Their callers must still return, or they would keep
// the store in memory. synctest fails the test if a goroutine remains.
func TestShutdownEndsPendingProposals(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newTestNet()
		net.machines["a"] = &sleepyMachine{}
		nodes := net.startCluster(t, "a", "b", "c")
		awaitFollowing(t, nodes[1], nodes[0])
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
		defer cancel()
		var clients sync.WaitGroup
		var unknown atomic.Int64
		for i := range 200 {
			for _, n := range nodes[:2] {
				clients.Go(func() {
					if _, _, err := n.Submit(ctx, []byte(fmt.Sprint(n.addr, i))); errors.Is(err, ErrOutcomeUnknown) {
						unknown.Add(1)
					}
				})
			}
		}
		time.Sleep(200 * time.Millisecond)
		nodes[0].Shutdown()
		clients.Wait()
		if unknown.Load() == 0 {
			t.Error("nothing was under way")
		}
		for _, n := range nodes {
			n.Shutdown()
		}
	})
}
