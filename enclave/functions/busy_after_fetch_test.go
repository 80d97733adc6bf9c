package functions

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/egress"
	"github.com/claviger/claviger/internal/testing/testtier"
)

const payments = `
export async function pay(url, order) {
	const total = await kv.get("total", "json");
	await fetch(url, {method: "POST", body: order});
	await kv.put("total", JSON.stringify(total + 1));
}
`

// The refusal "busy" promises that the call had no effect, so a call that has fetched must never get it.
// Two callers pay concurrently through different hosts, and retry after "busy". The bank must get at most two requests.
func TestBusyMeansThatNothingWasSent(t *testing.T) {
	testtier.Long(t) // the server may wait for a second
	runner, err := realRunner()
	if err != nil {
		t.Fatal(err)
	}
	var charged atomic.Int64
	both := make(chan struct{})
	bank := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		if charged.Add(1) == 2 {
			close(both)
		}
		select {
		case <-both:
		case <-time.After(time.Second):
		}
	}))
	defer bank.Close()
	own, err := egress.ParseList([]string{bank.URL})
	if err != nil {
		t.Fatal(err)
	}
	s := newSite(t, 2, func(c *Config) {
		c.Runner, c.Egress = runner, egress.New(egress.Config{Permissions: egress.Permissions{Private: own}})
	})
	s.deployNext("p", payments, client.Settings{Fetch: []string{bank.URL}})
	clients := []*client.Client{s.clientAt(0, "p", payments), s.clientAt(1, "p", payments)}
	for _, c := range clients {
		expectRefusal(t, c, client.CodeFunctionNotFound, "none") // makes the host load the code
	}
	var all sync.WaitGroup
	for i, order := range []string{"first", "second"} {
		all.Go(func() {
			for { // retry after "busy", as the reference advises
				_, err := clients[i].Call(t.Context(), "pay", args(bank.URL, order))
				if !errors.Is(err, client.ErrBusy) || errors.Is(err, client.ErrUnknown) {
					return
				}
				t.Logf("%s: %v", order, err)
			}
		})
	}
	all.Wait()
	if n := charged.Load(); n > 2 {
		t.Errorf("two orders were charged %d times", n)
	}
}

// Time spent waiting for the project's write lock does not count against a call's deadline.
func TestQueuedCallsAreNotCutOffAfterTheirFetch(t *testing.T) {
	testtier.Long(t)
	const code = payments
	runner, err := oneSecondRunner() // a call has one second
	if err != nil {
		t.Fatal(err)
	}
	var charged, stored atomic.Int64
	bank := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		charged.Add(1)
		time.Sleep(300 * time.Millisecond)
	}))
	defer bank.Close()
	own, err := egress.ParseList([]string{bank.URL})
	if err != nil {
		t.Fatal(err)
	}
	w := newTestHost(t, func(c *Config) {
		c.Runner, c.Egress = runner, egress.New(egress.Config{Permissions: egress.Permissions{Private: own}})
	})
	w.deployWithSettings(code, 1, client.Settings{Fetch: []string{bank.URL}})
	mustCall(t, w.client("p", code), "pay", bank.URL) // alone it succeeds
	charged.Store(0)

	var callers sync.WaitGroup
	for range 20 { // 1.5 times the rate that the project can serve
		callers.Go(func() {
			if _, err := w.client("p", code).Call(t.Context(), "pay", args(bank.URL)); err == nil {
				stored.Add(1)
			}
		})
		time.Sleep(200 * time.Millisecond)
	}
	callers.Wait()
	if charged.Load() != stored.Load() || stored.Load() == 0 {
		t.Errorf("20 calls in 4 s, each needs 0.3 s of its second: the server was asked %d times, and %d calls were stored, want equal counts above 0", charged.Load(), stored.Load())
	}
}

// A call that has waited too long for the write lock is refused before its fetch, so that it cannot time out after it. A call
// without a fetch succeeds after the same wait.
func TestLongWaitIsRefusedBeforeTheFetch(t *testing.T) {
	t.Parallel()
	for wait, want := range map[time.Duration]error{20 * time.Second: nil, 30 * time.Second: client.ErrBusy} {
		synctest.Test(t, func(t *testing.T) {
			o := newProjectOwner(t, withEgress)
			c := o.deployNext("v1", mayFetch)
			var calls sync.WaitGroup
			calls.Go(func() { mustCall(t, c, "askAdd", "a") })
			o.awaitPausedCall()
			calls.Go(func() { mustCall(t, c, "add", "b") })
			calls.Go(func() {
				if _, err := c.Call(t.Context(), "askAdd", args("c")); !errors.Is(err, want) || client.OutcomeOf(err) == client.OutcomeUnknown {
					t.Errorf("call after a wait of %v: %v, want %v and a known outcome", wait, err, want)
				}
			})
			time.Sleep(wait)
			o.resumeCall()
			if want == nil {
				o.awaitPausedCall()
				o.resumeCall()
			}
			calls.Wait()
		})
	}
}

// Calls that fetch first wait for the write lock afterwards. All succeed, although the last one waits longer than the timeout for
// calls without a fetch.
func TestQueueAfterTheFetchCutsNoCallOff(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const callers = 30
		o := newProjectOwner(t, withEgress, func(c *Config) { c.Runner.(*fakeRunner).parallel = 2 * callers })
		c := o.deployNext("v1", mayFetch)
		var calls sync.WaitGroup
		for range callers {
			calls.Go(func() {
				if _, err := c.Call(t.Context(), "askAddAsk", args("a")); err != nil {
					t.Error(err)
				}
			})
		}
		if d := measureDuration(calls.Wait); d < callers*4*time.Second {
			t.Errorf("the calls have not waited for each other: %v", d)
		}
	})
}
