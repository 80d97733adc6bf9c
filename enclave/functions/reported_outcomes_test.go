package functions

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/internal/httpserver"
)

// TestOutcomesAreTrue compares the outcome of each kind of request with its real effect, behind hosts that lie, forge and repeat.
func TestOutcomesAreTrue(t *testing.T) {
	t.Parallel()
	counted := func(t *testing.T, w *testHost) bool { return mustCall(t, w.client("p", "v1"), "get", "n") != "null" }
	replaced := func(t *testing.T, w *testHost) bool {
		_, err := w.client("p", "v1").Call(t.Context(), "echo", args())
		return err != nil
	}
	requests := map[string]struct {
		send   func(*testHost, *client.Client) error
		effect func(*testing.T, *testHost) bool
	}{
		"call": {func(w *testHost, c *client.Client) error {
			_, err := c.Call(w.t.Context(), "add", args("n"))
			return err
		}, counted},
		"start": {func(w *testHost, c *client.Client) error {
			_, err := c.Start(w.t.Context(), "add", args("n"))
			return err
		}, counted},
		"deploy": {func(w *testHost, c *client.Client) error {
			_, err := c.Deploy(w.t.Context(), w.owner, "p", []byte("v2"), 2)
			return err
		}, replaced},
		"delete": {func(w *testHost, c *client.Client) error {
			_, err := c.DeleteCopy(w.t.Context(), w.owner, "p", must(w.ownerClient().Copy(w.t.Context(), w.owner, "p")).Name)
			return err
		}, replaced},
	}
	// saysBusy delivers each request, but answers those of one HTTP method with an unencrypted "busy".
	saysBusy := func(method string, host http.RoundTripper) transportFunc {
		return func(r *http.Request) (*http.Response, error) {
			resp, err := host.RoundTrip(r)
			if err != nil || r.Method != method {
				return resp, err
			}
			rec := httptest.NewRecorder()
			httpserver.Refuse(rec, http.StatusServiceUnavailable, client.CodeBusy, "try again")
			return rec.Result(), nil
		}
	}
	hosts := map[string]struct {
		of   func(honest handlerTransport) http.RoundTripper
		want client.Outcome
	}{
		"honest":           {func(h handlerTransport) http.RoundTripper { return h }, client.OutcomeHappened},
		"gives no session": {func(h handlerTransport) http.RoundTripper { return saysBusy(http.MethodGet, h) }, client.OutcomeNotHappened},
		"says busy":        {func(h handlerTransport) http.RoundTripper { return saysBusy(http.MethodPost, h) }, client.OutcomeUnknown},
		"forges":           {func(h handlerTransport) http.RoundTripper { return forgeReplies(h) }, client.OutcomeUnknown},
		"delivers twice":   {func(h handlerTransport) http.RoundTripper { return deliverTwice(h) }, client.OutcomeUnknown},
	}
	for kind, request := range requests {
		for name, host := range hosts {
			synctest.Test(t, func(t *testing.T) {
				w := newLocalTestHost(t)
				w.deploy("p", "v1", 1)
				c := w.client("p", "v1")
				c.HTTP = &http.Client{Transport: host.of(handlerTransport{w.host.Handler()})}
				err := request.send(w, c)
				synctest.Wait()
				effect := request.effect(t, w)
				if client.OutcomeOf(err) != host.want || effect != (host.want != client.OutcomeNotHappened) {
					t.Errorf("%s, host %s: outcome %s (%v), with effect: %t, want outcome %s", kind, name, client.OutcomeOf(err), err, effect, host.want)
				}
			})
		}
	}
}

// The outcome of an error from Result describes the asynchronous call, not the query for its result.
func TestOutcomeOfAResult(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newLocalTestHost(t)
		w.deploy("p", "v1", 1)
		c := w.client("p", "v1")
		failed, done := must(c.Start(t.Context(), "putThenThrow", args("n", "y"))), must(c.Start(t.Context(), "add", args("n")))
		synctest.Wait()
		if _, err := c.Result(t.Context(), failed); client.OutcomeOf(err) != client.OutcomeNotHappened {
			t.Errorf("a call that has thrown: %s, %v, want OutcomeNotHappened", client.OutcomeOf(err), err)
		}
		lied := w.client("p", "v1")
		lied.HTTP = &http.Client{Transport: forgeReplies(handlerTransport{w.host.Handler()})}
		if _, err := lied.Delete(t.Context(), w.owner, "p"); client.OutcomeOf(err) != client.OutcomeNotHappened || !errors.Is(err, client.ErrReply) {
			t.Errorf("deletion whose lookup of the copy got a forged reply: %s, %v, want OutcomeNotHappened and ErrReply", client.OutcomeOf(err), err)
		}
		must(c.Delete(t.Context(), w.owner, "p"))
		if _, err := c.Result(t.Context(), done); client.OutcomeOf(err) != client.OutcomeUnknown {
			t.Errorf("a call in a deleted project: %s, %v, want OutcomeUnknown", client.OutcomeOf(err), err)
		}
		away := w.client("p", "v1")
		away.HTTP = &http.Client{Transport: transportFunc(func(*http.Request) (*http.Response, error) { return nil, errors.New("no route") })}
		if _, err := away.Result(t.Context(), done); client.OutcomeOf(err) != client.OutcomeUnknown {
			t.Errorf("without a host: %s, %v, want OutcomeUnknown", client.OutcomeOf(err), err)
		}
	})
}
