package persist_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// countingRegister takes a millisecond for a swap, and counts reads and swaps.
type countingRegister struct {
	persisttest.Register
	reads, swaps atomic.Int64
	away         atomic.Bool // while set, every swap fails
}

func (r *countingRegister) Read(ctx context.Context) (uint64, [32]byte, error) {
	r.reads.Add(1)
	return r.Register.Read(ctx)
}

func (r *countingRegister) Swap(ctx context.Context, version uint64, digest [32]byte) error {
	r.swaps.Add(1)
	time.Sleep(time.Millisecond)
	if r.away.Load() {
		return errors.New("the cluster is away")
	}
	return r.Register.Swap(ctx, version, digest)
}

func inFilesAndTable(t *testing.T, test func(t *testing.T, o persist.Options, r *countingRegister)) {
	t.Run("files", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			r := new(countingRegister)
			test(t, freshOptions(t, persisttest.NewFiles(), r), r)
		})
	})
	t.Run("table", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			r := new(countingRegister)
			test(t, tableOptions(t, new(persisttest.Table), r), r)
		})
	})
}

func numberIn(tx *persist.Tx) (int, error) {
	raw, _, err := tx.Get([]byte("n"))
	n, _ := strconv.Atoi(string(raw))
	return n, err
}

// incrementCounter adds one to the entry n, and returns the new number.
func incrementCounter(tx *persist.Tx) (int, error) {
	n, err := numberIn(tx)
	return n + 1, errors.Join(err, tx.Put([]byte("n"), []byte(strconv.Itoa(n+1))))
}

// submitIncrement increments the counter in a grouped transaction, and returns as soon as its Commit blocks. The channel delivers the result
// of Commit.
func submitIncrement(t *testing.T, m *persist.Map) <-chan error {
	t.Helper()
	tx, err := m.BeginGrouped(t.Context())
	if err == nil {
		_, err = incrementCounter(tx)
	}
	if err != nil {
		t.Fatal(err)
	}
	done := make(chan error, 1)
	go func() { done <- tx.Commit(t.Context()) }()
	synctest.Wait()
	return done
}

// Transactions that arrive during a commit share the next one. A reader sees none of their changes before the register has confirmed them.
func TestGroupedTransactionsShareCommits(t *testing.T) {
	inFilesAndTable(t, func(t *testing.T, o persist.Options, r *countingRegister) {
		m := mustCreate(t, o)
		mustPut(t, m, "n", "0")
		reads, swaps := r.reads.Load(), r.swaps.Load()
		var waiting []<-chan error
		for range 16 {
			waiting = append(waiting, submitIncrement(t, m))
		}
		var seen int
		if err := m.View(persist.Since(t.Context(), persist.Instant{}), func(tx *persist.Tx) (err error) { seen, err = numberIn(tx); return err }); err != nil {
			t.Fatal(err)
		}
		if n, _, _ := r.Register.Read(t.Context()); seen > 0 && n == uint64(swaps) {
			t.Errorf("a reader has seen %d before a confirmation", seen)
		}
		for _, done := range waiting {
			if err := <-done; err != nil {
				t.Fatal(err)
			}
		}
		if got := r.swaps.Load() - swaps; got != 2 {
			t.Errorf("16 transactions have made %d swaps, want one for the first and one for the rest", got)
		}
		reads = r.reads.Load() - reads
		if reads > 8 {
			t.Errorf("16 transactions and one reader have read the register %d times", reads)
		}
		if err := m.Close(); err != nil {
			t.Fatal(err)
		}
		if got := readContents(t, mustOpen(t, o)); got != "n=16" {
			t.Errorf("after opening again: %s", got)
		}
	})
}

// Writers that write again right after each commit stay in one group, so a round costs about one swap. A single writer is not delayed.
func TestRepeatingWritersShareOneCommitPerRound(t *testing.T) {
	const rounds = 20
	// write returns the swaps and the time that some writers need. Each one pauses a little before it writes again.
	write := func(t *testing.T, m *persist.Map, r *countingRegister, writers int) (int64, time.Duration) {
		swaps, began := r.swaps.Load(), time.Now()
		var writing sync.WaitGroup
		for i := range writers {
			writing.Go(func() {
				for range rounds {
					time.Sleep(time.Duration(i) * 10 * time.Microsecond)
					if err := m.UpdateGrouped(t.Context(), func(tx *persist.Tx) error { _, err := incrementCounter(tx); return err }); err != nil {
						t.Error(err)
					}
				}
			})
		}
		writing.Wait()
		return r.swaps.Load() - swaps, time.Since(began)
	}
	inFilesAndTable(t, func(t *testing.T, o persist.Options, r *countingRegister) {
		m := mustCreate(t, o)
		mustPut(t, m, "n", "0")
		if swaps, took := write(t, m, r, 1); took != time.Duration(swaps)*time.Millisecond {
			t.Errorf("a lone writer has needed %v for %d swaps", took, swaps)
		}
		if swaps, _ := write(t, m, r, 16); swaps > rounds+1 {
			t.Errorf("16 writers have made %d swaps in %d rounds", swaps, rounds)
		}
	})
}

// The register fails during the first transaction's commit, so its outcome is unknown. The second and third transactions have read its change,
// and must be aborted.
func TestFailedGroupAbortsDependentTransactions(t *testing.T) {
	inFilesAndTable(t, func(t *testing.T, o persist.Options, r *countingRegister) {
		m := mustCreate(t, o)
		r.away.Store(true)
		first, second := submitIncrement(t, m), submitIncrement(t, m)
		running, err := m.BeginGrouped(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		if n, err := incrementCounter(running); n != 3 || err != nil {
			t.Fatalf("the third transaction makes %d, %v", n, err)
		}
		if err := <-first; !errors.Is(err, persist.ErrOutcome) && !errors.Is(err, persist.ErrFailed) {
			t.Errorf("the group that was written: %v, want an unknown outcome", err)
		}
		for name, err := range map[string]error{"waiting": <-second, "confirming": running.Confirm(t.Context()), "running": running.Commit(t.Context())} {
			if !errors.Is(err, persist.ErrAborted) {
				t.Errorf("the %s transaction: %v, want ErrAborted", name, err)
			}
		}
		r.away.Store(false)
		_ = m.Close()
		if got := readContents(t, mustOpen(t, o)); got != "n=1" {
			t.Errorf("the store has %s, want only the change that was written", got)
		}
	})
}

// A callback's error can reveal what it has read, so UpdateGrouped returns only errors from a confirmed state.
func TestErrorOfGroupedUpdateIsOfAConfirmedState(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		table, r := new(persisttest.Table), new(countingRegister)
		o := tableOptions(t, table, r)
		m := mustCreate(t, o)
		mustPut(t, m, "n", "0")
		mustPut(t, mustOpen(t, o), "n", "7") // another host, of which m knows nothing
		err := m.UpdateGrouped(t.Context(), func(tx *persist.Tx) error {
			n, _ := numberIn(tx)
			return fmt.Errorf("it is %d", n)
		})
		if err == nil || err.Error() != "it is 7" {
			t.Errorf("UpdateGrouped = %v, want \"it is 7\"", err)
		}
	})
}

type outcomePartner struct{ done chan error }

func (outcomePartner) Prepare() error       { return nil }
func (p outcomePartner) Done(outcome error) { p.done <- outcome }

// A transaction with a partner, a plain Update and Close each wait for the pending grouped transactions. None of the six increments is lost.
func TestPartnersAndOtherWritersCommitAlone(t *testing.T) {
	inFilesAndTable(t, func(t *testing.T, o persist.Options, _ *countingRegister) {
		m := mustCreate(t, o)
		waiting := []<-chan error{submitIncrement(t, m), submitIncrement(t, m)}
		partner := outcomePartner{make(chan error, 1)}
		err := m.UpdateGrouped(t.Context(), func(tx *persist.Tx) error {
			if _, err := incrementCounter(tx); err != nil {
				return err
			}
			_, err := tx.Join("partner", func(*persist.Tx) (persist.Partner, error) { return partner, nil })
			if stats, _ := m.Stats(); stats.Version != 3 {
				t.Errorf("the partner joins at version %d, before the groups have ended", stats.Version)
			}
			return err
		})
		waiting = append(waiting, partner.done, submitIncrement(t, m))
		err = errors.Join(err, m.Update(t.Context(), func(tx *persist.Tx) error { _, err := incrementCounter(tx); return err }))
		waiting = append(waiting, submitIncrement(t, m))
		err = errors.Join(err, m.Close())
		for _, done := range waiting {
			err = errors.Join(err, <-done)
		}
		if got := readContents(t, mustOpen(t, o)); err != nil || got != "n=6" {
			t.Errorf("contents = %s, %v; want n=6", got, err)
		}
	})
}

// Two hosts write to one store while swaps fail at random. No two confirmed increments return the same number, and no transaction sees a lower
// number than one that was confirmed before it began.
func TestGroupedWritersOfTwoHosts(t *testing.T) {
	for seed := range uint64(10) {
		synctest.Test(t, func(t *testing.T) {
			r := new(countingRegister)
			o := tableOptions(t, new(persisttest.Table), r)
			hosts := []*persist.Map{mustCreate(t, o), mustOpen(t, o)}
			var mu sync.Mutex
			given, unknown, newest := map[int]bool{}, 0, 0
			var writers sync.WaitGroup
			for w := range uint64(8) {
				writers.Go(func() {
					random := rand.New(rand.NewPCG(seed, w))
					for range 25 {
						time.Sleep(time.Duration(random.IntN(3000)) * time.Microsecond)
						r.away.Store(random.IntN(12) == 0)
						mu.Lock()
						floor := newest
						mu.Unlock()
						step, writes := numberIn, random.IntN(4) > 0
						if writes {
							step = incrementCounter
						}
						tx, err := hosts[random.IntN(8)/7].BeginGrouped(t.Context()) // the second host gets one transaction in eight
						if err != nil {
							continue
						}
						n, _ := step(tx)
						err = tx.Commit(t.Context())
						mu.Lock()
						switch {
						case errors.Is(err, persist.ErrOutcome):
							unknown++
						case err != nil:
						case n < floor || (writes && given[n]):
							t.Errorf("seed %d: a transaction has got %d after %d was confirmed", seed, n, floor)
						case writes:
							given[n], newest = true, max(newest, n)
						}
						mu.Unlock()
					}
				})
			}
			writers.Wait()
			r.away.Store(false)
			var n int
			if err := hosts[0].Update(t.Context(), func(tx *persist.Tx) (err error) { n, err = numberIn(tx); return err }); err != nil {
				t.Fatal(err)
			}
			if n < len(given) || n > len(given)+unknown || len(given) < 20 {
				t.Errorf("seed %d: the store has %d after %d confirmed increments and %d unknown ones", seed, n, len(given), unknown)
			}
		})
	}
}
