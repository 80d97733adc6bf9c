package functions

import (
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/enclave/functions/internal/history"
	"github.com/claviger/claviger/enclave/functions/internal/site"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
)

// The host promises these bounds.
const (
	waitTurn = 250 * time.Millisecond // the longest that a call which might only read waits for the write lock
	someRuns = 2                      // how often a slow function can lose to other writers before it keeps the lock
)

// took returns how long something takes.
func took(do func()) time.Duration {
	start := time.Now()
	do()
	return time.Since(start)
}

// Long computations do not block other calls of the same project, and no update is lost.
func TestLongCallsHoldUpNobody(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newLocalWorld(t)
		w.deploy("p", "v1", 1)
		c := w.client("p", "v1")
		call(t, c, "put", "a", "x")
		var slow sync.WaitGroup
		for range 2 {
			slow.Go(func() { call(t, c, "addSlowly", "a") })
			<-w.runner.inside
		}
		for _, f := range []struct{ function, key string }{{"get", "a"}, {"add", "b"}, {"add", "a"}, {"get", "a"}, {"add", "a"}} {
			if d := took(func() { call(t, c, f.function, f.key) }); d > waitTurn {
				t.Errorf("%s %s waited %v, want at most %v", f.function, f.key, d, waitTurn)
			}
		}
		// Let the slow calls finish, and count how often conflicts make them run again.
		runs := 2
		ended := make(chan struct{})
		go func() {
			slow.Wait()
			close(ended)
		}()
		for more := true; more; {
			time.Sleep(time.Second)
			select {
			case w.runner.resume <- struct{}{}:
			case <-w.runner.inside:
				runs++
			case <-ended:
				more = false
			}
		}
		if got := call(t, c, "get", "a"); got != `"xxxss"` {
			t.Errorf(`final value = %s, want "xxxss"`, got)
		}
		if most := 2 * (someRuns + 1); runs > most {
			t.Errorf("two calls have run %d times, more than %d", runs, most)
		}
	})
}

// If other calls have changed only keys that a call did not read, the host replays its kv operations without rerunning the
// function.
func TestUnrelatedChangesRunNothingAgain(t *testing.T) {
	for name, hosts := range map[string]int{"one host": 0, "two hosts": 2} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var w, other *world
				if hosts == 0 {
					w = newLocalWorld(t)
					w.deploy("p", "v1", 1)
					other = w
				} else {
					s := newSite(t, hosts)
					s.cutApart()
					s.deploys("p", "v1", Settings{})
					w, other = s.hosts[0], s.hosts[1]
				}
				c := w.client("p", "v1")
				ended := make(chan struct{})
				go func() {
					defer close(ended)
					call(t, c, "addSlowly", "a")
				}()
				<-w.runner.inside
				for range 10 {
					call(t, other.client("p", "v1"), "add", "b")
				}
				time.Sleep(time.Second)
				w.runner.resume <- struct{}{}
				<-ended
				if got := call(t, c, "get", "a") + call(t, c, "get", "b"); got != `"s""xxxxxxxxxx"` {
					t.Errorf("final values of a and b = %s, want one s and ten x", got)
				}
			})
		})
	}
}

// If idle projects fill the memory budget, the host evicts them to replay a call's kv operations, instead of rerunning the
// function.
func TestRetriedCallEvictsIdleProjects(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newLocalWorld(t, func(c *Config) { c.ProjectBytes, c.Budget = 1<<20, engine.NewBudget(8<<20) })
		w.runner.large.Store(true)
		w.deploy("idle", "v1", 1)
		w.deploy("p", "v1", 1)
		c := w.client("p", "v1")
		call(t, c, "get", "a")
		full := w.host.cfg.Budget.Limit() - w.host.cfg.Budget.Used()
		if !w.host.cfg.Budget.Reserve(full) {
			t.Fatal("cannot reserve the rest of the budget")
		}
		ended := make(chan struct{})
		go func() {
			defer close(ended)
			call(t, c, "addSlowly", "a")
		}()
		<-w.runner.inside
		call(t, c, "add", "b")
		time.Sleep(time.Second)
		w.runner.resume <- struct{}{}
		for more := true; more; {
			select {
			case <-w.runner.inside:
				t.Error("the function ran again, want only its kv operations replayed")
				w.runner.resume <- struct{}{}
			case <-ended:
				more = false
			}
		}
		w.host.cfg.Budget.Release(full)
	})
}

// A function that is known to only read does not wait for the write lock.
func TestReadersDoNotWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newLocalWorld(t)
		w.deploy("p", "v1", 1)
		c := w.client("p", "v1")
		call(t, c, "put", "a", "x")
		var writer sync.WaitGroup
		defer writer.Wait()
		writer.Go(func() { call(t, w.client("p", "v1"), "askAdd", "b") }) // keeps the write lock, because it has fetched
		w.entered()
		for _, want := range []time.Duration{waitTurn, 0, 0} { // the first call shows that the function only reads
			if d := took(func() { call(t, c, "get", "a") }); d != want {
				t.Errorf("a reader has waited for %v, want %v", d, want)
			}
		}
		time.AfterFunc(time.Second, w.resume)
		if d := took(func() { call(t, c, "add", "a") }); d != time.Second {
			t.Errorf("a writer has waited for %v, want 1s", d)
		}
		if got := call(t, c, "get", "a"); got != `"xx"` {
			t.Errorf(`final value = %s, want "xx"`, got)
		}
	})
}

// Before a fetch, a call switches to the newest data. It then behaves as if it had begun there: its caller gets the mark of that
// data, and its earlier delete removes a key that was created in between.
func TestNewerDataBeforeRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newLocalWorld(t)
		w.deploy("p", "v1", 1)
		c, other := w.client("p", "v1"), w.client("p", "v1")
		call(t, c, "put", "b", "old")
		call(t, c, "deleteAskGet", "a", "b") // teaches the host that the function only reads
		for _, puts := range []string{"a", "c"} {
			got := make(chan string)
			go func() {
				defer close(got)
				got <- call(t, c, "deleteAskGet", "a", "b", "ask")
			}()
			<-w.runner.inside
			call(t, other, "put", "b", "new")
			call(t, other, "put", puts, "x")
			w.runner.resume <- struct{}{}
			if got := <-got; got != `"new"` {
				t.Errorf(`the call read %s, want "new"`, got)
			}
			if puts == "a" {
				if got := call(t, other, "get", "a"); got != "null" {
					t.Errorf("a deleted key has %s", got)
				}
				continue
			}
			seen := func(c *Client) history.State {
				t.Helper()
				s, ok := w.host.pool.Marks.Open(wire.ProjectID(c.Target.Project), marksOf(c)[len(marksOf(c))-1])
				if !ok {
					t.Fatal("the client's newest mark does not decrypt")
				}
				return s
			}
			if seen(c) != seen(other) {
				t.Error("the caller's mark is of older data than the answer")
			}
		}
	})
}

// A call that has fetched cannot be rerun, so writers on all hosts wait until it ends.
func TestFetchingCallExcludesOtherWriters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 2)
		time.Sleep(2 * site.Pulse)
		s.deploys("p", "v1", Settings{})
		for asks := range s.hosts {
			key := fmt.Sprint("a", asks)
			var calls sync.WaitGroup
			calls.Go(func() { call(t, s.at(asks, "p", "v1"), "askAdd", key) })
			s.entered()
			calls.Go(func() { call(t, s.at(1-asks, "p", "v1"), "add", key) })
			time.Sleep(time.Second)
			s.resume()
			calls.Wait()
			want(t, call(t, s.at(0, "p", "v1"), "get", key), `"ax"`)
		}
	})
}

// A long computation competes with a stream of quick writes through another host. It finishes after a bounded number of runs, and
// delays a quick call by about one run at most.
func TestSlowCallAmongQuickOnes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 2)
		time.Sleep(2 * site.Pulse) // until they know each other
		s.deploys("p", "v1", Settings{})
		const run = 2 * time.Second
		var over atomic.Bool
		var quick sync.WaitGroup
		calls, longest := 0, time.Duration(0)
		quick.Go(func() {
			for c := s.at(1, "p", "v1"); !over.Load(); calls++ {
				longest = max(longest, took(func() { call(t, c, "add", "a") }))
				time.Sleep(10 * time.Millisecond)
			}
		})
		var slow sync.WaitGroup
		for range 3 { // one after the other
			slow.Go(func() { call(t, s.at(0, "p", "v1"), "addSlowly", "a") })
			runs := 0
			ended := make(chan struct{})
			go func() {
				slow.Wait()
				close(ended)
			}()
			for more := true; more; {
				select {
				case <-s.runner.inside:
					runs++
					time.Sleep(run)
					s.runner.resume <- struct{}{}
				case <-ended:
					more = false
				}
			}
			if runs > someRuns+1 {
				t.Errorf("the slow call ran %d times, want at most %d", runs, someRuns+1)
			}
		}
		over.Store(true)
		quick.Wait()
		got := call(t, s.at(0, "p", "v1"), "get", "a")
		if x, slow := strings.Count(got, "x"), strings.Count(got, "s"); x != calls || slow != 3 {
			t.Errorf("%d quick and 3 slow calls have added %d and %d", calls, x, slow)
		}
		if most := run + time.Second; longest > most {
			t.Errorf("a quick call waited %v, want at most %v", longest, most)
		}
		t.Logf("%d quick calls beside 3 slow ones, the longest took %v", calls, longest)
	})
}

// A call that holds the write lock on a crashed host does not block writers on other hosts.
func TestWriterOfADeadHostHoldsUpNobody(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 2)
		time.Sleep(2 * site.Pulse)
		s.deploys("p", "v1", Settings{})
		owner := s.ownerIndex("p")
		c, lost := s.at(1-owner, "p", "v1"), s.at(owner, "p", "v1")
		var writer sync.WaitGroup
		defer writer.Wait()
		writer.Go(func() {
			if _, err := lost.Call(t.Context(), "askAdd", args("a")); err == nil {
				t.Error("the overtaken writer has succeeded")
			}
		})
		s.entered()
		s.kill(owner)
		if d := took(func() { call(t, c, "add", "a") }); d > time.Second {
			t.Errorf("a writer has waited for %v, want at most 1s", d)
		}
		s.resume()
		writer.Wait()
		want(t, call(t, c, "get", "a"), `"x"`)
	})
}
