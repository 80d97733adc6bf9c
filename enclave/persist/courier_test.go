package persist_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// hostWithCourier returns the Heads of a new host that forwards its commits through a courier.
func (g *headsFixture) hostWithCourier(c persist.Courier) *persist.Heads {
	h := g.mustOpenHeads()
	h.HandOver(func() persist.Courier { return c })
	return h
}

// countUp increments the key n. A large padding makes the version too large to be included in the commit of the heads.
func countUp(ctx context.Context, m *persist.Map, padding int) error {
	return m.Update(ctx, func(tx *persist.Tx) error {
		v, _, err := tx.Get([]byte("n"))
		n, _ := strconv.Atoi(string(v))
		return errors.Join(err, tx.Put([]byte("n"), fmt.Append(nil, n+1)), tx.Put([]byte("large"), []byte(strings.Repeat("x", padding))))
	})
}

// Hosts that forward their commits to one host share that host's register swaps.
func TestHostsShareSwaps(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newHeadsFixture(t, new(persisttest.Table))
		committer := g.mustOpenHeads()
		var all []*persist.Map
		for i := range 16 {
			all = append(all, mustCreate(t, g.optionsUnder(g.hostWithCourier(committer.Serve), fmt.Sprint(i))))
			mustPut(t, all[i], "a", "b")
		}
		g.headsRegister.takes = 10 * time.Millisecond
		g.headsRegister.swaps.Store(0)
		var writers sync.WaitGroup
		for _, m := range all {
			writers.Go(func() {
				for i := range 10 {
					mustPut(t, m, "a", fmt.Sprint(i))
				}
			})
		}
		writers.Wait()
		if n := g.headsRegister.swaps.Load(); n > 21 {
			t.Errorf("160 commits of 16 hosts have made %d swaps", n)
		}
		for i := range all {
			if got := readContents(t, mustOpen(t, g.optionsUnder(g.mustOpenHeads(), fmt.Sprint(i)))); got != "a=9" {
				t.Errorf("store %d has %s", i, got)
			}
		}
	})
}

// Each forwarded commit is applied exactly once, although the network loses requests and responses, and delivers requests
// twice, late, and to other hosts.
func TestCommitsApplyOnceOverAFaultyNetwork(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const hosts, stores, rounds = 3, 3, 20
		g := newHeadsFixture(t, new(persisttest.Table))
		committers := []*persist.Heads{g.mustOpenHeads(), g.mustOpenHeads()}
		var mu sync.Mutex
		var recorded [][]byte
		var again sync.WaitGroup
		random := rand.New(rand.NewPCG(1, 2))
		network := func(ctx context.Context, message []byte) ([]byte, error) {
			mu.Lock()
			recorded = append(recorded, message)
			fate, to, old, delay := random.IntN(5), committers[random.IntN(2)], recorded[random.IntN(len(recorded))], time.Duration(random.IntN(3000))*time.Microsecond
			mu.Unlock()
			// Besides the normal delivery, an earlier message and a duplicate of this one arrive late.
			for _, m := range [][]byte{old, message} {
				again.Go(func() {
					time.Sleep(delay)
					if _, err := committers[0].Serve(ctx, m); err != nil {
						t.Error(err)
					}
				})
			}
			if fate == 0 { // the request is lost
				return nil, errDisconnected
			}
			answer, err := to.Serve(ctx, message)
			if fate == 1 { // the response is lost
				return nil, errDisconnected
			}
			return answer, err
		}
		for i := range stores {
			mustPut(t, mustCreate(t, g.optionsUnder(g.mustOpenHeads(), fmt.Sprint(i))), "n", "0")
		}
		g.headsRegister.takes = time.Millisecond
		var all sync.WaitGroup
		for range hosts {
			h := g.hostWithCourier(network)
			for i := range stores {
				m := mustOpen(t, g.optionsUnder(h, fmt.Sprint(i)))
				all.Go(func() {
					for range rounds {
						// Only store 2 gets the large padding.
						if err := countUp(t.Context(), m, 70_000*(i/2)); err != nil {
							t.Errorf("store %d: %v", i, err)
						}
					}
				})
			}
		}
		all.Wait()
		again.Wait()
		swaps := g.headsRegister.swaps.Load()
		for _, m := range recorded {
			if _, err := committers[1].Serve(t.Context(), m); err != nil {
				t.Fatal(err)
			}
		}
		if len(recorded) < rounds || g.headsRegister.swaps.Load() != swaps {
			t.Errorf("%d old messages have made %d commits", len(recorded), g.headsRegister.swaps.Load()-swaps)
		}
		for i := range stores {
			if got := readContents(t, mustOpen(t, g.optionsUnder(g.mustOpenHeads(), fmt.Sprint(i)))); !strings.HasSuffix(got, fmt.Sprintf(" n=%d", hosts*rounds)) {
				t.Errorf("store %d has …%s", i, got[len(got)-5:])
			}
		}
	})
}

// The database shows a forked copy to the host that commits for others. The commit is confirmed in that copy, so the original
// table is then refused as a rollback.
func TestForkShownToTheCommitterIsDetected(t *testing.T) {
	t.Parallel()
	table := new(persisttest.Table)
	g := newHeadsFixture(t, table)
	mustPut(t, mustCreate(t, g.optionsUnder(g.mustOpenHeads(), "a")), "v", "0")
	var committer *persist.Heads
	m := mustOpen(t, g.optionsUnder(g.hostWithCourier(func(ctx context.Context, message []byte) ([]byte, error) { return committer.Serve(ctx, message) }), "a"))
	g.table = table.Clone()
	committer = g.mustOpenHeads()
	mustPut(t, m, "v", "1")
	if err := m.View(t.Context(), func(*persist.Tx) error { return nil }); !errors.Is(err, persist.ErrRolledBack) {
		t.Errorf("the table without the commit is read: %v", err)
	}
	if got := readContents(t, mustOpen(t, g.optionsUnder(committer, "a"))); got != "v=1" {
		t.Errorf("the confirmed commit is lost: %s", got)
	}
}

// A host commits by itself if its courier returns no clear result.
func TestUnclearCourierAnswerFallsBackToLocalCommit(t *testing.T) {
	t.Parallel()
	for _, answer := range [][]byte{nil, {0}, {3}, {200}, {1, 1}} {
		g := newHeadsFixture(t, new(persisttest.Table))
		var asked atomic.Bool
		m := mustCreate(t, g.optionsUnder(g.hostWithCourier(func(context.Context, []byte) ([]byte, error) {
			asked.Store(true)
			return answer, nil
		}), "a"))
		mustPut(t, m, "v", "1")
		if got := readContents(t, mustOpen(t, g.optionsUnder(g.mustOpenHeads(), "a"))); got != "v=1" || !asked.Load() {
			t.Errorf("after the answer %v the store has %q; the other host was asked: %t", answer, got, asked.Load())
		}
	}
}

// The largest batch of the largest forwarded commits fits into one message. Malformed messages are rejected.
func TestLargestMessage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newHeadsFixture(t, new(persisttest.Table))
		committer := g.mustOpenHeads()
		var largest atomic.Int64
		h := g.hostWithCourier(func(ctx context.Context, message []byte) ([]byte, error) {
			if n := int64(len(message)); n > 1<<20 {
				largest.Store(n)
			}
			answer, err := committer.Serve(ctx, message)
			if err != nil {
				t.Error(err)
			}
			return answer, err
		})
		var all []*persist.Map
		for i := range 50 {
			all = append(all, mustCreate(t, g.optionsUnder(h, fmt.Sprint(i))))
			mustPut(t, all[i], "a", "b")
		}
		g.headsRegister.takes = 10 * time.Millisecond
		var writers sync.WaitGroup
		for _, m := range all {
			writers.Go(func() { mustPut(t, m, "a", strings.Repeat("x", 62<<10)) })
		}
		writers.Wait()
		if largest.Load() == 0 {
			t.Error("no message was large")
		}
		for _, bad := range [][]byte{nil, {0xff}, make([]byte, persist.MaxMessage+1), []byte("\x81\xa1\x18\x63\x01")} {
			if answer, err := committer.Serve(t.Context(), bad); err == nil {
				t.Errorf("the message %.8x gets the answer %v", bad, answer)
			}
		}
	})
}
