package raftstore

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/internal/testing/faulttest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// The attack of TestStockHeldBackTransfer: the host keeps a lagging server from catching up while leadership is transferred to it. Here
// each such transfer fails, and the leader keeps accepting entries, even after it loses and regains leadership.
func TestOursHeldBackTransfer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newTestNet()
		nodes := net.startCluster(t, "a", "b", "c")
		a, b, c := nodes[0], nodes[1], nodes[2]
		net.dropRequests(func(from, to ServerID, _ []byte) bool { return from == a.id && to == b.id })
		mustPropose(t, a, "b does not get this")
		for range 4 {
			if err := a.TransferLeadershipTo(t.Context(), b.id); !errors.Is(err, ErrNoQuorum) {
				t.Fatalf("leadership to a server that hears nothing: %v", err)
			}
			mustPropose(t, a, "taken all the same")
		}
		net.partitionOff(a.id)
		eventually(t, "a leads no more", func() bool { return !a.IsLeader() })
		next := leaderOf(t, b, c)
		net.dropRequests(nil)
		eventually(t, "a leads again", func() bool {
			next.TransferLeadershipTo(t.Context(), a.id)
			next = leaderOf(t, nodes...)
			return next == a
		})
		mustPropose(t, a, "more")
		faulttest.Outcome(t, "leadership goes to a voter that has just answered, and entries are taken before and after")
	})
}

// While a transfer waits for an unresponsive successor, the leader still accepts entries.
func TestProposalsAreAcceptedWhileAwaitingASuccessor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newTestNet()
		nodes := net.startCluster(t, "a", "b", "c")
		a, b := nodes[0], nodes[1]
		net.isolateNode(b.id)
		done := make(chan error, 1)
		go func() { done <- a.TransferLeadershipTo(t.Context(), b.id) }()
		synctest.Wait()
		for i := range 10 {
			mustPropose(t, a, fmt.Sprint(i))
		}
		if err := <-done; !errors.Is(err, ErrNoQuorum) || !a.IsLeader() {
			t.Fatalf("a transfer to a server that is down: %v, leads: %v", err, a.IsLeader())
		}
		mustPropose(t, a, "after")
	})
}

// The host drops the TimeoutNow request. The leader refuses entries for at most two election timeouts.
func TestProposalsResumeAfterStalledTransfer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newTestNet()
		nodes := net.startCluster(t, "a", "b", "c")
		a := nodes[0]
		net.dropRequests(func(_, _ ServerID, request []byte) bool {
			return len(request) > 4 && frameType(request[4]) == frameTimeoutNow
		})
		begun := time.Now()
		if err := a.TransferLeadership(t.Context()); !errors.Is(err, ErrNoQuorum) || !a.IsLeader() {
			t.Fatalf("a transfer that nobody hears of: %v, leads: %v", err, a.IsLeader())
		}
		if took := time.Since(begun); took > 2*a.cfg.Timeouts.Election {
			t.Errorf("no entry was taken for %v", took)
		}
		mustPropose(t, a, "after")
	})
}

// A transfer never chooses a server that is down, even if its log was up to date.
func TestTransferChoosesOnlyALiveSuccessor(t *testing.T) {
	for _, down := range []int{1, 2} {
		t.Run("without "+string("abc"[down]), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				net := newTestNet()
				nodes := net.startCluster(t, "a", "b", "c")
				mustPropose(t, nodes[0], "all have this")
				eventually(t, "all have it", func() bool { return nodes[down].AppliedIndex() == nodes[0].AppliedIndex() })
				net.isolateNode(nodes[down].id)
				if err := nodes[0].TransferLeadership(t.Context()); err != nil {
					t.Fatal(err)
				}
				mustPropose(t, leaderOf(t, nodes[3-down]), "the other one leads")
			})
		})
	}
}

func TestTransferIsRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newTestNet()
		nodes := net.startCluster(t, "a", "b")
		a, b, nonvoter := nodes[0], nodes[1], net.startNode(t, "x")
		_, prev := a.Members()
		if _, err := a.AddNonvoter(t.Context(), nonvoter.id, nonvoter.addr, prev); err != nil {
			t.Fatal(err)
		}
		for name, id := range map[string]ServerID{"itself": a.id, "a nonvoter": nonvoter.id, "a non-member": {9}} {
			if err := a.TransferLeadershipTo(t.Context(), id); !errors.Is(err, ErrPeer) {
				t.Errorf("transfer to %s: %v, want ErrPeer", name, err)
			}
		}
		if _, elsewhere := errors.AsType[*NotLeaderError](b.TransferLeadership(t.Context())); !elsewhere {
			t.Error("a follower has handed over")
		}
		ended, cancel := context.WithCancel(t.Context())
		cancel()
		if err := a.TransferLeadership(ended); !errors.Is(err, context.Canceled) {
			t.Errorf("after the end of the context: %v", err)
		}
		if !a.IsLeader() {
			t.Fatal("a has lost leadership")
		}
	})
}

// Of two concurrent transfers at least one succeeds, and every entry that is submitted meanwhile is committed.
func TestTransfersUnderLoad(t *testing.T) {
	testtier.Long(t)
	synctest.Test(t, func(t *testing.T) {
		net := newTestNet()
		nodes := net.startCluster(t, "a", "b", "c")
		ctx, cancel := context.WithCancel(t.Context())
		var work sync.WaitGroup
		var mu sync.Mutex
		committed := 0
		for i, n := range nodes {
			work.Go(func() {
				for k := 0; ctx.Err() == nil; k++ {
					_, _, err := n.Submit(t.Context(), fmt.Appendf(nil, "%d-%d", i, k))
					if err != nil {
						t.Errorf("an entry during a transfer: %v", err)
					}
					mu.Lock()
					committed++
					mu.Unlock()
					time.Sleep(time.Millisecond)
				}
			})
		}
		for range 20 {
			time.Sleep(50 * time.Millisecond)
			leader := leaderOf(t, nodes...)
			var both sync.WaitGroup
			errs := make([]error, 2)
			for i := range errs {
				both.Go(func() { errs[i] = leader.TransferLeadership(t.Context()) })
			}
			both.Wait()
			if errs[0] != nil && errs[1] != nil {
				t.Fatalf("neither of two transfers: %v, %v", errs[0], errs[1])
			}
		}
		cancel()
		work.Wait()
		t.Logf("%d entries around 20 transfers", committed)
		if committed < 20 {
			t.Errorf("%d entries are too few to show anything", committed)
		}
	})
}
