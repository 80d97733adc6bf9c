package functions

import (
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/enclave/functions/internal/history"
	"github.com/claviger/claviger/enclave/functions/internal/site"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
)

// The host promises these bounds.
const (
	readerLockWait = 250 * time.Millisecond // the longest that a call which might only read waits for the write lock
	optimisticRuns = 2                      // how often a slow function can lose to other writers before it keeps the lock
)

// measureDuration returns how long something takes.
func measureDuration(do func()) time.Duration {
	start := time.Now()
	do()
	return time.Since(start)
}

// Long computations do not block other calls of the same project, and no update is lost.
func TestLongCallsDoNotBlockOtherCalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newLocalTestHost(t)
		w.deploy("p", "v1", 1)
		c := w.client("p", "v1")
		mustCall(t, c, "put", "a", "x")
		var slow sync.WaitGroup
		for range 2 {
			slow.Go(func() { mustCall(t, c, "addSlowly", "a") })
			<-w.runner.paused
		}
		for _, f := range []struct{ function, key string }{{"get", "a"}, {"add", "b"}, {"add", "a"}, {"get", "a"}, {"add", "a"}} {
			if d := measureDuration(func() { mustCall(t, c, f.function, f.key) }); d > readerLockWait {
				t.Errorf("%s %s waited %v, want at most %v", f.function, f.key, d, readerLockWait)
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
			case <-w.runner.paused:
				runs++
			case <-ended:
				more = false
			}
		}
		if got := mustCall(t, c, "get", "a"); got != `"xxxss"` {
			t.Errorf(`final value = %s, want "xxxss"`, got)
		}
		if most := 2 * (optimisticRuns + 1); runs > most {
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
				var w, other *testHost
				if hosts == 0 {
					w = newLocalTestHost(t)
					w.deploy("p", "v1", 1)
					other = w
				} else {
					s := newSite(t, hosts)
					s.partitionHosts()
					s.deployNext("p", "v1", client.Settings{})
					w, other = s.hosts[0], s.hosts[1]
				}
				c := w.client("p", "v1")
				ended := make(chan struct{})
				go func() {
					defer close(ended)
					mustCall(t, c, "addSlowly", "a")
				}()
				<-w.runner.paused
				for range 10 {
					mustCall(t, other.client("p", "v1"), "add", "b")
				}
				time.Sleep(time.Second)
				w.runner.resume <- struct{}{}
				<-ended
				if got := mustCall(t, c, "get", "a") + mustCall(t, c, "get", "b"); got != `"s""xxxxxxxxxx"` {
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
		w := newLocalTestHost(t, func(c *Config) { c.ProjectBytes, c.Budget = 1<<20, engine.NewBudget(8<<20) })
		w.runner.large.Store(true)
		w.deploy("idle", "v1", 1)
		w.deploy("p", "v1", 1)
		c := w.client("p", "v1")
		mustCall(t, c, "get", "a")
		full := w.host.cfg.Budget.Limit() - w.host.cfg.Budget.Used()
		if !w.host.cfg.Budget.Reserve(full) {
			t.Fatal("cannot reserve the rest of the budget")
		}
		ended := make(chan struct{})
		go func() {
			defer close(ended)
			mustCall(t, c, "addSlowly", "a")
		}()
		<-w.runner.paused
		mustCall(t, c, "add", "b")
		time.Sleep(time.Second)
		w.runner.resume <- struct{}{}
		for more := true; more; {
			select {
			case <-w.runner.paused:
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
		w := newLocalTestHost(t)
		w.deploy("p", "v1", 1)
		c := w.client("p", "v1")
		mustCall(t, c, "put", "a", "x")
		var writer sync.WaitGroup
		defer writer.Wait()
		writer.Go(func() { mustCall(t, w.client("p", "v1"), "askAdd", "b") }) // keeps the write lock, because it has fetched
		w.awaitPausedCall()
		for _, want := range []time.Duration{readerLockWait, 0, 0} { // the first call shows that the function only reads
			if d := measureDuration(func() { mustCall(t, c, "get", "a") }); d != want {
				t.Errorf("a reader has waited for %v, want %v", d, want)
			}
		}
		time.AfterFunc(time.Second, w.resumeCall)
		if d := measureDuration(func() { mustCall(t, c, "add", "a") }); d != time.Second {
			t.Errorf("a writer has waited for %v, want 1s", d)
		}
		if got := mustCall(t, c, "get", "a"); got != `"xx"` {
			t.Errorf(`final value = %s, want "xx"`, got)
		}
	})
}

// Before a fetch, a call switches to the newest data. It then behaves as if it had begun there: its caller gets the mark of that
// data, and its earlier delete removes a key that was created in between.
func TestNewerDataBeforeRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newLocalTestHost(t)
		w.deploy("p", "v1", 1)
		c, other := w.client("p", "v1"), w.client("p", "v1")
		mustCall(t, c, "put", "b", "old")
		mustCall(t, c, "deleteAskGet", "a", "b") // teaches the host that the function only reads
		// The first round checks the delete of "a". In the second, the call changes nothing, so its mark can be compared with the writer's.
		for _, puts := range []string{"a", "c"} {
			got := make(chan string)
			go func() {
				defer close(got)
				got <- mustCall(t, c, "deleteAskGet", "a", "b", "ask")
			}()
			<-w.runner.paused
			mustCall(t, other, "put", "b", "new")
			mustCall(t, other, "put", puts, "x")
			w.runner.resume <- struct{}{}
			if got := <-got; got != `"new"` {
				t.Errorf(`the call read %s, want "new"`, got)
			}
			if puts == "a" {
				if got := mustCall(t, other, "get", "a"); got != "null" {
					t.Errorf("value of the deleted key = %s, want null", got)
				}
				continue
			}
			seen := func(c *client.Client) history.State {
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
		s.deployNext("p", "v1", client.Settings{})
		for asks := range s.hosts { // the index of the host that receives the fetching call
			key := fmt.Sprint("a", asks)
			var calls sync.WaitGroup
			calls.Go(func() { mustCall(t, s.clientAt(asks, "p", "v1"), "askAdd", key) })
			s.awaitPausedCall()
			calls.Go(func() { mustCall(t, s.clientAt(1-asks, "p", "v1"), "add", key) })
			time.Sleep(time.Second)
			s.resumeCall()
			calls.Wait()
			checkResult(t, mustCall(t, s.clientAt(0, "p", "v1"), "get", key), `"ax"`)
		}
	})
}

// A long computation competes with a stream of quick writes through another host. It finishes after a bounded number of runs, and
// delays a quick call by about one run at most.
func TestSlowCallAmongQuickOnes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 2)
		time.Sleep(2 * site.Pulse) // until they know each other
		s.deployNext("p", "v1", client.Settings{})
		const run = 2 * time.Second
		var over atomic.Bool
		var quick sync.WaitGroup
		calls, longest := 0, time.Duration(0)
		quick.Go(func() {
			for c := s.clientAt(1, "p", "v1"); !over.Load(); calls++ {
				longest = max(longest, measureDuration(func() { mustCall(t, c, "add", "a") }))
				time.Sleep(10 * time.Millisecond)
			}
		})
		var slow sync.WaitGroup
		for range 3 { // one after the other
			slow.Go(func() { mustCall(t, s.clientAt(0, "p", "v1"), "addSlowly", "a") })
			runs := 0
			ended := make(chan struct{})
			go func() {
				slow.Wait()
				close(ended)
			}()
			for more := true; more; {
				select {
				case <-s.runner.paused:
					runs++
					time.Sleep(run)
					s.runner.resume <- struct{}{}
				case <-ended:
					more = false
				}
			}
			if runs > optimisticRuns+1 {
				t.Errorf("the slow call ran %d times, want at most %d", runs, optimisticRuns+1)
			}
		}
		over.Store(true)
		quick.Wait()
		got := mustCall(t, s.clientAt(0, "p", "v1"), "get", "a")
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
func TestWriteLockOfACrashedHostBlocksNoWriter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 2)
		time.Sleep(2 * site.Pulse)
		s.deployNext("p", "v1", client.Settings{})
		owner := s.ownerIndex("p")
		c, lost := s.clientAt(1-owner, "p", "v1"), s.clientAt(owner, "p", "v1")
		var writer sync.WaitGroup
		defer writer.Wait()
		writer.Go(func() {
			if _, err := lost.Call(t.Context(), "askAdd", args("a")); err == nil {
				t.Error("the overtaken writer has succeeded")
			}
		})
		s.awaitPausedCall()
		s.killHost(owner)
		if d := measureDuration(func() { mustCall(t, c, "add", "a") }); d > time.Second {
			t.Errorf("a writer has waited for %v, want at most 1s", d)
		}
		s.resumeCall()
		writer.Wait()
		checkResult(t, mustCall(t, c, "get", "a"), `"x"`)
	})
}
