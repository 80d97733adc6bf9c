package functions

import (
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/egress"
)

// Functions can fetch only origins that the current deployment lists and the operator allows.
func TestFetchFollowsTheSettings(t *testing.T) {
	t.Parallel()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "hello") }))
	defer server.Close()
	own, err := egress.ParseList([]string{server.URL})
	if err != nil {
		t.Fatal(err)
	}
	o := newProjectOwner(t, func(c *Config) { c.Egress = egress.New(egress.Config{Permissions: egress.Permissions{Private: own}}) })
	fails := func(c *client.Client, want string) {
		t.Helper()
		if got := mustCall(t, c, "fetch", server.URL); !strings.Contains(got, want) {
			t.Errorf("fetch returned %s, want a refusal with %q", got, want)
		}
	}
	fails(o.deployNext("1", client.Settings{}), "is not listed")
	c := o.deployNext("1", client.Settings{Fetch: []string{server.URL}})
	checkResult(t, mustCall(t, c, "fetch", server.URL), `"hello"`)
	o.restartHost()
	c = o.client("p", "1")
	checkResult(t, mustCall(t, c, "fetch", server.URL), `"hello"`)
	fails(o.deployNext("1", client.Settings{Fetch: []string{"https://other.example"}}), "is not listed")
	o.expectDeployError(client.ErrFormat, "1", client.Settings{Fetch: []string{"other.example"}})

	fails(newProjectOwner(t).deployNext("1", client.Settings{Fetch: []string{server.URL}}), "disabled fetch")
}

// A call that waits for a server frees its engine instance for other calls, unless it holds the write lock.
func TestWaitingForServers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		o := newProjectOwner(t, func(c *Config) { c.Runner.(*fakeRunner).parallel = 1 })
		c := o.deployNext("1", client.Settings{})
		for _, list := range [][]string{nil, {"key"}} {
			var calls sync.WaitGroup
			var echoed atomic.Bool
			calls.Go(func() { mustCall(t, c, "sleep", list...) })
			o.awaitPausedCall()
			calls.Go(func() { echoed.Store(mustCall(t, c, "echo") != "") })
			synctest.Wait()
			if echoed.Load() != (list == nil) {
				t.Errorf("beside sleep%q another call has run: %t, want true only without the write lock", list, echoed.Load())
			}
			o.resumeCall()
			calls.Wait()
		}
	})
}

var mayFetch = client.Settings{Fetch: []string{"https://api.example"}}

// withEgress switches fetch on. The fake functions only prepare requests, and send none.
func withEgress(c *Config) { c.Egress = egress.New(egress.Config{}) }

// A sleeping call takes the write lock for its fetch. To wake up, it must not need the instance of a call that waits for that
// lock, or the two would deadlock.
func TestWriteLockHolderNeedsNoInstanceOfAWaitingCall(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		o := newProjectOwner(t, withEgress, func(c *Config) { c.Runner.(*fakeRunner).parallel = 1 })
		c := o.deployNext("1", mayFetch)
		mustCall(t, c, "add", "a")
		var calls sync.WaitGroup
		calls.Go(func() { mustCall(t, c, "askWhileAsleep", "a") })
		o.awaitPausedCall()
		calls.Go(func() { mustCall(t, c, "add", "a") })
		synctest.Wait()
		o.resumeCall()
		if d := measureDuration(calls.Wait); d > 0 {
			t.Errorf("the calls have waited for %v, want no wait", d)
		}
	})
}

// A failed call has an unknown outcome only if one of its requests has had a connection.
// The function fetches the URLs of each case in order, ignores their errors, and then throws.
func TestOnlySentRequestsMakeTheOutcomeUnknown(t *testing.T) {
	t.Parallel()
	runner, err := realRunner()
	if err != nil {
		t.Fatal(err)
	}
	const unlisted = "http://127.0.0.1:2"
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/away" {
			http.Redirect(w, r, unlisted, http.StatusFound)
		} else if r.URL.Path == "/broken" {
			panic(http.ErrAbortHandler)
		}
	}))
	defer server.Close()
	withoutTLS := strings.Replace(server.URL, "http:", "https:", 1) // the handshake fails, because the server has no TLS
	own, err := egress.ParseList([]string{server.URL, withoutTLS})
	if err != nil {
		t.Fatal(err)
	}
	o := newProjectOwner(t, func(c *Config) {
		c.Runner, c.Egress = runner, egress.New(egress.Config{Permissions: egress.Permissions{Private: own}})
	})
	c := o.deployNext(`export async function f(...urls) { for (const url of urls) await fetch(url).catch(() => {}); throw new Error("no") }`,
		client.Settings{Fetch: []string{server.URL, withoutTLS, "http://127.0.0.1:1", "https://127.0.0.1:1"}})
	for outcome, cases := range map[client.Outcome][][]string{
		client.OutcomeNotHappened: {{unlisted}, {"http://127.0.0.1:1"}, {"https://127.0.0.1:1"}, {withoutTLS}, {unlisted, withoutTLS}},
		client.OutcomeUnknown:     {{server.URL}, {server.URL + "/away"}, {server.URL + "/broken"}, {server.URL, unlisted}, {unlisted, server.URL}},
	} {
		for _, urls := range cases {
			_, err := c.Call(t.Context(), "f", args(urls...))
			if e, ok := errors.AsType[*client.CallError](err); !ok || e.Code != client.CodeScript || client.OutcomeOf(err) != outcome {
				t.Errorf("%q: %v, want %s", urls, err, outcome)
			}
		}
	}
}
