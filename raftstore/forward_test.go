package raftstore

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// submitResult is the result of a Submit.
type submitResult struct {
	index  uint64
	result any
	err    error
}

// startSubmit runs Submit in the background, and returns a channel for its result.
func startSubmit(ctx context.Context, n *testNode, entry string) <-chan submitResult {
	done := make(chan submitResult, 1)
	go func() {
		index, result, err := n.Submit(ctx, []byte(entry))
		done <- submitResult{index, result, err}
	}()
	return done
}

func expectUnanswered(t *testing.T, done <-chan submitResult, why string) {
	t.Helper()
	synctest.Wait()
	select {
	case got := <-done:
		t.Fatalf("%s, and the submitter was answered: %+v", why, got)
	default:
	}
}

func countEntry(list []string, entry string) (n int) {
	for _, e := range list {
		if e == entry {
			n++
		}
	}
	return n
}

func awaitFollowing(t *testing.T, n, leader *testNode) {
	t.Helper()
	eventually(t, n.addr+" follows", func() bool { id, _, ok := n.Leader(); return ok && id == leader.id })
}

// pauseForwarding queues the proposals of n until resume is called. The frames are then full, whatever the scheduler does.
func pauseForwarding(n *testNode) (resume func()) {
	for range maxForwardsInFlight {
		n.forwards.slots <- struct{}{}
	}
	return func() {
		for range maxForwardsInFlight {
			<-n.forwards.slots
		}
	}
}

func TestSubmitAndReadOnAnyServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := newTestNet().startCluster(t, "a", "b", "c")
		var last uint64
		for i, e := range numberedEntries("any", 30) {
			n := nodes[i%3]
			awaitFollowing(t, n, nodes[0])
			start := time.Now()
			index, result, err := n.Submit(t.Context(), []byte(e))
			if err != nil || result != i+1 || index <= last {
				t.Fatalf("entry %d: index %d after %d, result %v, error %v", i, index, last, result, err)
			}
			if d := time.Since(start); d >= 20*time.Millisecond {
				t.Errorf("entry %d took %v in a network without latency: the answer's commit index was not used", i, d)
			}
			last = index
			reader := nodes[(i+1)%3]
			if err := reader.Read(t.Context()); err != nil {
				t.Fatal(err)
			}
			if got := reader.machine.appliedEntries(); len(got) != i+1 || got[i] != e {
				t.Fatalf("a read after the write saw %d entries of %d", len(got), i+1)
			}
		}
		for name, c := range map[string]struct {
			entry []byte
			want  error
		}{"nil": {nil, ErrEmptyEntry}, "empty": {[]byte{}, ErrEmptyEntry}, "oversized": {make([]byte, MaxEntry+1), ErrEntryTooLarge}} {
			if _, _, err := nodes[1].Submit(t.Context(), c.entry); !errors.Is(err, c.want) {
				t.Errorf("Submit of the %s entry: %v, want %v", name, err, c.want)
			}
		}
		if _, _, err := nodes[1].Submit(t.Context(), make([]byte, MaxEntry)); err != nil {
			t.Errorf("the largest entry: %v", err)
		}
	})
}

// A thousand concurrent proposals on a follower are batched into few frames, and each caller gets its own entry's result.
func TestSubmitsShareFrames(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newTestNet()
		nodes := net.startCluster(t, "a", "b", "c")
		awaitFollowing(t, nodes[1], nodes[0])
		var frames, tooMany, inflight atomic.Int64
		net.dropRequests(func(from, _ ServerID, b []byte) bool {
			if len(b) > 4 && frameType(b[4]) == frameForward && from == nodes[1].id {
				frames.Add(1)
			}
			if _, n, _ := nodes[1].forwards.queueStats(); n > maxForwardsInFlight {
				tooMany.Add(1)
			} else {
				inflight.Store(max(inflight.Load(), int64(n)))
			}
			return false
		})
		release := net.holdReplies(t, nodes[1].id)
		var clients sync.WaitGroup
		var places sync.Map
		for i := range 1000 {
			clients.Go(func() {
				_, at, err := nodes[1].Submit(t.Context(), fmt.Appendf(nil, "client-%d", i))
				if err != nil {
					t.Error(err)
					return
				}
				if _, twice := places.LoadOrStore(at, i); twice {
					t.Errorf("two submitters got the result %v", at)
				}
				if list := nodes[1].machine.appliedEntries(); list[at.(int)-1] != fmt.Sprintf("client-%d", i) {
					t.Errorf("submitter %d got the result of another", i)
				}
			})
		}
		synctest.Wait()
		release()
		clients.Wait()
		if f := frames.Load(); f == 0 || f > 60 {
			t.Errorf("1000 entries took %d frames; want 1 to 60", f)
		}
		if tooMany.Load() != 0 || inflight.Load() < 2 {
			t.Errorf("at most %d frames were in flight; %d times too many", inflight.Load(), tooMany.Load())
		}
	})
}

// Each submitter of an identical entry gets its own result, even if entries are applied before the leader's replies arrive.
func TestEqualEntriesKeepTheirResults(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		net := newTestNet()
		nodes := net.startCluster(t, "a", "b", "c")
		b := nodes[1]
		awaitFollowing(t, b, nodes[0])
		release := net.holdReplies(t, b.id)
		var clients sync.WaitGroup
		var places sync.Map
		const inFlight = maxForwardsInFlight * maxForwardEntries
		const submitters = 2 * inFlight
		resume := pauseForwarding(b)
		for range submitters {
			clients.Go(func() {
				_, at, err := b.Submit(t.Context(), []byte("equal"))
				if err != nil {
					t.Error(err)
					return
				}
				if _, twice := places.LoadOrStore(at, true); twice {
					t.Errorf("two submitters got the result %v", at)
				}
			})
		}
		synctest.Wait()
		resume()
		eventually(t, "all that may be in flight is applied here", func() bool { return len(b.machine.appliedEntries()) == inFlight })
		release()
		clients.Wait()
		if got := countEntry(b.machine.appliedEntries(), "equal"); got != submitters {
			t.Errorf("%d entries of %d submitters", got, submitters)
		}
	})
}

func TestFollowerReadsShareAReadIndexRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := newTestNet()
		nodes := net.startCluster(t, "a", "b", "c")
		a, b := nodes[0], nodes[1]
		awaitFollowing(t, b, a)
		asked, rounds := b.followerReads.roundCount(), a.reads.roundCount()
		release := net.holdReplies(t, b.id)
		var readers sync.WaitGroup
		for range 200 {
			readers.Go(func() {
				if err := b.Read(t.Context()); err != nil {
					t.Error(err)
				}
			})
		}
		synctest.Wait()
		release()
		readers.Wait()
		if q, r := b.followerReads.roundCount()-asked, a.reads.roundCount()-rounds; q > 2 || r > 2 {
			t.Fatalf("200 reads took %d questions and %d rounds", q, r)
		}
	})
}
