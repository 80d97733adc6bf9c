package raftstore

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// If the leader dies while it has a forwarded proposal, the outcome is unknown, and the follower never resends it.
func TestLeaderChangeMidwayIsUnknown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newTestNet()
		// With longer timeouts, b gives up on the old leader within three heartbeat timeouts, and its calls wait for four. With equal
		// timeouts, a split vote could outlast a call's wait for a leader.
		net.timeouts["b"] = Timeouts{Heartbeat: time.Second, Election: time.Second}
		nodes := net.startCluster(t, "a", "b", "c")
		a, b := nodes[0], nodes[1]
		awaitFollowing(t, b, a)
		net.dropRequests(func(from, _ ServerID, _ []byte) bool { return from == a.id }) // a receives requests, but its own are lost
		done := startSubmit(t.Context(), b, "once")
		expectUnanswered(t, done, "only the leader has it")
		read := make(chan error, 1)
		go func() { read <- b.Read(t.Context()) }()
		synctest.Wait()
		a.Shutdown()
		net.dropRequests(nil)
		if got := <-done; !errors.Is(got.err, ErrOutcomeUnknown) {
			t.Fatalf("Submit = %+v, want ErrOutcomeUnknown", got)
		}
		if err := <-read; err != nil {
			t.Errorf("a read is tried again with the next leader: %v", err)
		}
		next := leaderOf(t, nodes[1:]...)
		mustPropose(t, next, "end")
		if got := countEntry(next.machine.appliedEntries(), "once"); got != 0 {
			t.Errorf("the entry is in the log %d times: it was sent again", got)
		}
	})
}

// disconnectingLeader commits forwarded proposals, and then closes the follower's connection before it replies.
type disconnectingLeader struct {
	localStore
	t *transport
}

func (c disconnectingLeader) proposeFor(peer ServerID, entries [][]byte, fr *forwardedBatch) error {
	real := &forwardedBatch{done: make(chan struct{})}
	if err := c.localStore.proposeFor(peer, entries, real); err != nil {
		return err
	}
	fr.outcomes = make([]wireOutcome, len(entries))
	go func() {
		<-real.done
		c.t.mu.Lock()
		defer c.t.mu.Unlock()
		c.t.streams[peer].Close()
		close(fr.done)
	}()
	return nil
}

// The attack: the host cuts the connection after the commit and before the reply. Submit must report an unknown outcome, and must not
// send the entry again.
func TestAnswerCutOffIsUnknown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := newTestNet().startCluster(t, "a", "b", "c")
		a, b := nodes[0], nodes[1]
		awaitFollowing(t, b, a)
		a.interceptProposals(disconnectingLeader{localStore: a.Store, t: a.trans})
		for _, e := range numberedEntries("once", 5) {
			if got := <-startSubmit(t.Context(), b, e); !errors.Is(got.err, ErrOutcomeUnknown) {
				t.Fatalf("Submit = %+v, want ErrOutcomeUnknown", got)
			}
		}
		if got := a.machine.appliedEntries(); !slices.Equal(got, numberedEntries("once", 5)) {
			t.Errorf("the log has %q", got)
		}
	})
}

// Clients submit on all servers during four leadership transfers. Each acknowledged entry is in the log exactly once. The only error
// allowed is an occasional ErrOutcomeUnknown.
func TestSubmitsOutliveATransfer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := newTestNet().startCluster(t, "a", "b", "c")
		ctx, cancel := context.WithCancel(t.Context())
		var clients sync.WaitGroup
		var mu sync.Mutex
		acked, unknown := map[string]bool{}, 0
		for i, n := range nodes {
			clients.Go(func() {
				for k := 0; ctx.Err() == nil; k++ {
					entry := fmt.Sprintf("%d-%d", i, k)
					_, _, err := n.Submit(t.Context(), []byte(entry))
					mu.Lock()
					switch {
					case err == nil:
						acked[entry] = true
					case errors.Is(err, ErrOutcomeUnknown):
						unknown++
					default:
						t.Errorf("%s: %v", entry, err)
					}
					mu.Unlock()
					time.Sleep(time.Millisecond)
				}
			})
		}
		for range 4 {
			time.Sleep(300 * time.Millisecond)
			leaderOf(t, nodes...).TransferLeadership(t.Context())
		}
		time.Sleep(300 * time.Millisecond)
		cancel()
		clients.Wait()
		next := leaderOf(t, nodes...)
		list := next.machine.appliedEntries()
		for e := range acked {
			if countEntry(list, e) != 1 {
				t.Errorf("%s is in the log %d times", e, countEntry(list, e))
			}
		}
		if len(acked) < 1000 || unknown > 40 {
			t.Errorf("%d acknowledged, %d in doubt", len(acked), unknown)
		}
	})
}

// A follower receives its own forwarded entry only as part of a snapshot. It never applies that entry and so has no result for it, and
// Submit reports an unknown outcome.
func TestResultLostToASnapshotIsUnknown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newTestNet()
		nodes := net.startCluster(t, "a", "b", "c")
		a, b := nodes[0], nodes[1]
		awaitFollowing(t, b, a)
		a.raft.ReloadConfig(reloadTrailing(a, 1))
		net.dropRequests(func(_, to ServerID, req []byte) bool { // drops requests to b; its own requests still get replies
			return to == b.id
		})
		done := startSubmit(t.Context(), b, "mine")
		eventually(t, "committed", func() bool { return slices.Contains(a.machine.appliedEntries(), "mine") })
		for _, e := range numberedEntries("more", 50) {
			mustPropose(t, a, e)
		}
		if err := a.Compact(t.Context()); err != nil {
			t.Fatal(err)
		}
		net.dropRequests(nil)
		if got := <-done; !errors.Is(got.err, ErrOutcomeUnknown) {
			t.Fatalf("Submit = %+v, want ErrOutcomeUnknown", got)
		}
		if kinds := recordKinds(t, b); kinds[RecordSnapshot] == 0 {
			t.Fatalf("no snapshot was installed: %v", kinds)
		}
		eventually(t, "the entry is there", func() bool { return countEntry(b.machine.appliedEntries(), "mine") == 1 })
	})
}

func TestFollowerWithoutALeaderGivesUpSoon(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newTestNet()
		nodes := net.startCluster(t, "a", "b", "c")
		b := nodes[1]
		net.isolateNode(nodes[0].id)
		net.isolateNode(nodes[2].id)
		eventually(t, "no leader", func() bool { _, _, ok := b.Leader(); return !ok })
		for name, f := range map[string]func() error{
			"submit": func() error { _, _, err := b.Submit(t.Context(), []byte("x")); return err },
			"read":   func() error { return b.Read(t.Context()) },
		} {
			start := time.Now()
			err := f()
			if !errors.Is(err, ErrNoQuorum) || errors.Is(err, ErrOutcomeUnknown) {
				t.Errorf("%s without a leader: %v, want ErrNoQuorum with a known outcome", name, err)
			}
			if d := time.Since(start); d > b.leaderWaitTimeout() {
				t.Errorf("%s took %v", name, d)
			}
		}
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
		defer cancel()
		if _, _, err := b.Submit(ctx, []byte("x")); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("past its context: %v", err)
		}
		net.reconnectNode(nodes[0].id)
		net.reconnectNode(nodes[2].id)
		eventually(t, "healed", func() bool { _, _, err := b.Submit(t.Context(), []byte("healed")); return err == nil })
		if slices.Contains(b.machine.appliedEntries(), "x") {
			t.Error("what was refused was committed")
		}
	})
}

// If a follower knows its leader but cannot dial it, the error names the leader, because the client may be able to reach it.
func TestUnreachableLeaderIsNamed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newTestNet()
		nodes := net.startCluster(t, "a", "b", "c")
		a, b := nodes[0], nodes[1]
		awaitFollowing(t, b, a)
		net.blockDials(b.id, a.id)
		_, _, err := b.Submit(t.Context(), []byte("x"))
		if nl, ok := errors.AsType[*NotLeaderError](err); !ok || nl.Leader != a.id {
			t.Errorf("submit: %v; want a NotLeaderError that names a", err)
		}
		if nl, ok := errors.AsType[*NotLeaderError](b.Read(t.Context())); !ok || nl.Leader != a.id {
			t.Error("read: the leader is not named")
		}
	})
}

// A follower whose state machine has halted returns ErrHalted, and one whose disk has failed returns ErrStopped.
func TestBrokenServersRefuseSubmitAndRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net, old := newTestNet(), &olderMachine{}
		net.machines["b"] = old
		nodes := net.startCluster(t, "a", "b", "c")
		a, halted, fenced := nodes[0], nodes[1], nodes[2]
		awaitFollowing(t, halted, a)
		if _, _, err := halted.Submit(t.Context(), []byte("new")); !errors.Is(err, ErrHalted) {
			t.Errorf("the entry that halts its own server: %v; want ErrHalted", err)
		}
		if _, _, err := halted.Submit(t.Context(), []byte("x")); !errors.Is(err, ErrHalted) {
			t.Errorf("a halted server submitted: %v; want ErrHalted", err)
		}
		if err := halted.Read(t.Context()); !errors.Is(err, ErrHalted) {
			t.Errorf("a halted server read: %v; want ErrHalted", err)
		}
		awaitFollowing(t, fenced, a)
		fenced.archive.breakDisk()
		if got := <-startSubmit(t.Context(), fenced, "during"); got.err == nil {
			t.Error("a server with a broken disk answered")
		}
		<-fenced.Done()
		if _, _, err := fenced.Submit(t.Context(), []byte("x")); !errors.Is(err, ErrStopped) {
			t.Errorf("a failed server submitted: %v; want ErrStopped", err)
		}
		if err := fenced.Read(t.Context()); !errors.Is(err, ErrStopped) {
			t.Errorf("a failed server read: %v; want ErrStopped", err)
		}
		if got := countEntry(a.machine.appliedEntries(), "x"); got != 0 {
			t.Error("a refused entry was committed")
		}
	})
}

// silentLeader accepts proposals and never reports their outcome.
type silentLeader struct{ localStore }

func (m silentLeader) proposeFor(peer ServerID, entries [][]byte, fr *forwardedBatch) error {
	taken := *fr
	taken.done = make(chan struct{})
	fr.outcomes = make([]wireOutcome, len(entries))
	return m.localStore.proposeFor(peer, entries, &taken)
}

// A leader that loses power closes no connection. Followers give up their forwarded proposals soon after they learn of the next
// leader, without waiting for a timeout.
func TestWaitForDeadLeaderEndsWhenSuccessorIsKnown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newTestNet()
		nodes := net.startCluster(t, "a", "b", "c")
		a := nodes[0]
		for _, n := range nodes[1:] {
			awaitFollowing(t, n, a)
		}
		a.interceptProposals(silentLeader{a.Store})
		net.dropRequests(func(from, _ ServerID, _ []byte) bool { return from == a.id })
		submits := map[*testNode]<-chan submitResult{}
		for _, n := range nodes[1:] {
			submits[n] = startSubmit(t.Context(), n, "once")
			expectUnanswered(t, submits[n], "only the leader has it")
		}
		net.dropRequests(func(from, to ServerID, _ []byte) bool { return from == a.id || to == a.id })
		for n, done := range submits {
			eventually(t, "another leader is known", func() bool { id, _, ok := n.Leader(); return ok && id != a.id })
			known := time.Now()
			if got := <-done; !errors.Is(got.err, ErrOutcomeUnknown) {
				t.Fatalf("Submit = %+v, want ErrOutcomeUnknown", got)
			}
			if d := time.Since(known); d > n.cfg.Timeouts.Heartbeat/2 {
				t.Errorf("given up %v after the next leader was known", d)
			}
			if _, _, err := n.Submit(t.Context(), []byte("next")); err != nil {
				t.Errorf("the next proposal: %v", err)
			}
			if d := time.Since(known); d > n.cfg.Timeouts.Heartbeat {
				t.Errorf("the next proposal was answered %v after the next leader was known", d)
			}
			if got := countEntry(n.machine.appliedEntries(), "once"); got != 0 {
				t.Errorf("the entry is in the log %d times: it was sent again", got)
			}
		}
	})
}

// gatedLeader commits forwarded proposals, but delays their outcomes until the test closes the channel gate.
type gatedLeader struct {
	localStore
	gate chan struct{}
}

func (l gatedLeader) proposeFor(peer ServerID, entries [][]byte, fr *forwardedBatch) error {
	taken := &forwardedBatch{done: make(chan struct{})}
	err := l.localStore.proposeFor(peer, entries, taken)
	go func() {
		<-taken.done
		<-l.gate
		fr.outcomes = taken.outcomes
		close(fr.done)
	}()
	return err
}

// A follower briefly loses contact with its leader. Its pending proposal still succeeds, even though it forwards another
// afterwards.
func TestProposalsSurviveBriefLossOfLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newTestNet()
		nodes := net.startCluster(t, "a", "b", "c")
		a, b := nodes[0], nodes[1]
		awaitFollowing(t, b, a)
		gate := make(chan struct{})
		a.interceptProposals(gatedLeader{a.Store, gate})
		first := startSubmit(t.Context(), b, "first")
		expectUnanswered(t, first, "the leader answers late")
		net.dropRequests(func(_, to ServerID, _ []byte) bool {
			if to == b.id {
				time.Sleep(2 * b.cfg.Timeouts.Heartbeat)
			}
			return false
		})
		eventually(t, "no leader", func() bool { _, _, known := b.Leader(); return !known })
		net.dropRequests(nil)
		eventually(t, "the leader again", func() bool { id, _, known := b.Leader(); return known && id == a.id })
		expectUnanswered(t, first, "the leader answers late")
		second := startSubmit(t.Context(), b, "second")
		eventually(t, "both are with the leader", func() bool { return slices.Contains(a.machine.appliedEntries(), "second") })
		close(gate)
		for _, done := range []<-chan submitResult{first, second} {
			if got := <-done; got.err != nil {
				t.Error(got.err)
			}
		}
		time.Sleep(time.Second) // for requests that are still held up
	})
}
