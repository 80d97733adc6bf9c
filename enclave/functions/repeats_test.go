package functions

import (
	"bytes"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/internal/httpserver"
)

// transportFunc adapts a function to http.RoundTripper. Tests use it to play the untrusted host.
type transportFunc func(*http.Request) (*http.Response, error)

func (t transportFunc) RoundTrip(r *http.Request) (*http.Response, error) { return t(r) }

// TestOutcomes: callers can tell a refusal, a busy service and an unknown outcome apart, whatever a host shows them.
func TestOutcomes(t *testing.T) {
	t.Parallel()
	w := newLocalTestHost(t)
	w.deploy("p", "v1", 1)
	honest := handlerTransport{w.host.Handler()}
	busy := func(method string) transportFunc {
		return func(r *http.Request) (*http.Response, error) {
			if r.Method != method {
				return honest.RoundTrip(r)
			}
			rec := httptest.NewRecorder()
			httpserver.Refuse(rec, http.StatusServiceUnavailable, client.CodeBusy, "try again")
			return rec.Result(), nil
		}
	}
	all := []error{client.ErrRefused, client.ErrBusy, client.ErrUnknown}
	for name, tc := range map[string]struct {
		host     http.RoundTripper
		function string
		want     []error
	}{
		"an answer":                         {honest, "echo", nil},
		"no such function":                  {honest, "nothing", []error{client.ErrRefused}},
		"busy before anything was sent":     {busy(http.MethodGet), "echo", []error{client.ErrBusy}},
		"the host says that it is busy":     {busy(http.MethodPost), "echo", []error{client.ErrBusy, client.ErrUnknown}},
		"the answer is lost":                {replyDropper{honest}, "echo", []error{client.ErrUnknown}},
		"the host answers in place of it":   {forgeReplies(honest), "echo", []error{client.ErrUnknown}},
		"the answer to the second delivery": {deliverTwice(honest), "echo", []error{client.ErrUnknown}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := w.client("p", "v1")
			c.HTTP = &http.Client{Transport: tc.host}
			err := (&client.Project{Client: c}).Call(t.Context(), tc.function, []any{"a"}, nil)
			if (err == nil) != (tc.want == nil) {
				t.Fatalf("Call = %v, want the errors %v", err, tc.want)
			}
			for _, e := range all {
				if errors.Is(err, e) != slices.Contains(tc.want, e) {
					t.Errorf("errors.Is(%v, %q) = %t, want matches for exactly %v", err, e, errors.Is(err, e), tc.want)
				}
			}
		})
	}
	sealed := &client.CallError{Code: client.CodeBusy}
	if !errors.Is(sealed, client.ErrBusy) || errors.Is(sealed, client.ErrUnknown) || errors.Is(sealed, client.ErrRefused) {
		t.Error("an encrypted busy refusal must match ErrBusy, and neither ErrUnknown nor ErrRefused")
	}
}

// forgeReplies delivers each POST, and replaces its reply with one that does not decrypt.
func forgeReplies(host http.RoundTripper) transportFunc {
	return func(r *http.Request) (*http.Response, error) {
		resp, err := host.RoundTrip(r)
		if err == nil && r.Method == http.MethodPost {
			resp.Body = io.NopCloser(bytes.NewReader([]byte(`{"reply":"bm8="}`)))
		}
		return resp, err
	}
}

// deliverTwice delivers each POST twice, and returns the second response.
func deliverTwice(host http.RoundTripper) transportFunc {
	return func(r *http.Request) (*http.Response, error) {
		if r.Method == http.MethodPost {
			again := r.Clone(r.Context())
			var err error
			if again.Body, err = r.GetBody(); err != nil {
				return nil, err
			}
			if _, err := host.RoundTrip(again); err != nil {
				return nil, err
			}
		}
		return host.RoundTrip(r)
	}
}

// The untrusted host replays a call that has run, after other code was deployed. The reply must report an unknown outcome, not a
// code mismatch, which would imply that nothing happened.
func TestRefusedAfterItRan(t *testing.T) {
	t.Parallel()
	w := newLocalTestHost(t)
	w.deploy("p", "v1", 1)
	c := w.client("p", "v1")
	sealed, opener := w.captureCall(c, "echo", "a")
	deliver := func() error {
		reply, err := w.host.Call(t.Context(), c.Target.Project, "echo", c.Target.Code, sealed)
		if err != nil {
			t.Fatal(err)
		}
		_, err = opener.OpenReply(reply)
		return err
	}
	if err := deliver(); err != nil {
		t.Fatal(err)
	}
	w.deploy("p", "v2", 2)
	if err := deliver(); !errors.Is(err, client.ErrUnknown) || errors.Is(err, client.ErrRefused) {
		t.Errorf("a call that has run is refused with %v, want ErrUnknown", err)
	}
}

// A refused call stays refused, even if it is replayed after the reason has gone. Its caller may have repeated it in the meantime.
func TestRefusedCallCannotBeReplayed(t *testing.T) {
	t.Parallel()
	w := newLocalTestHost(t)
	w.deploy("p", "v1", 1)
	c := w.client("p", "v1")
	sealed, opener := w.captureCall(c, "add", "n")
	deliver := func() error {
		reply, err := w.host.Call(t.Context(), c.Target.Project, "add", c.Target.Code, sealed)
		if err != nil {
			t.Fatal(err)
		}
		_, err = opener.OpenReply(reply)
		return err
	}
	w.deploy("p", "v2", 2)
	if err := deliver(); !errors.Is(err, client.ErrCodeHashMismatch) || !errors.Is(err, client.ErrRefused) {
		t.Fatalf("call while other code is deployed: %v, want a refusal with ErrCodeHashMismatch", err)
	}
	w.deploy("p", "v1", 3)
	if err := deliver(); !errors.Is(err, client.ErrDuplicate) {
		t.Errorf("a refused call, delivered again: %v, want ErrDuplicate", err)
	}
	if got := mustCall(t, c, "get", "n"); got != "null" {
		t.Errorf("a refused call has left %s, want null", got)
	}
}

// replayAfterRestart returns a transport that delivers the first POST, calls wait, restarts the runtime, and delivers that POST again.
func replayAfterRestart(t *testing.T, w *testHost, wait func()) transportFunc {
	done := false
	return func(r *http.Request) (*http.Response, error) {
		if r.Method == http.MethodPost && !done {
			done = true
			again := r.Clone(r.Context())
			var err error
			if again.Body, err = r.GetBody(); err != nil {
				return nil, err
			}
			if _, err := (handlerTransport{w.host.Handler()}).RoundTrip(again); err != nil {
				return nil, err
			}
			wait()
			w.restartLocal(t)
		}
		return handlerTransport{w.host.Handler()}.RoundTrip(r)
	}
}

// A restarted runtime does not know which calls ran before. So the client treats its stale-session refusal as an unknown outcome.
func TestRestartMakesNoSecondCall(t *testing.T) {
	t.Parallel()
	w := newLocalTestHost(t)
	w.deploy("p", "v1", 1)
	c := w.client("p", "v1")
	c.HTTP = &http.Client{Transport: replayAfterRestart(t, w, func() {})}
	if err := (&client.Project{Client: c}).Call(t.Context(), "add", []any{"n"}, nil); !errors.Is(err, client.ErrUnknown) {
		t.Errorf("call that was replayed after a restart: %v, want ErrUnknown", err)
	}
	if got := mustCall(t, w.client("p", "v1"), "get", "n"); got != `"x"` {
		t.Errorf(`one call has left %s, want "x"`, got)
	}
}

// The host replays an accepted asynchronous call after a restart. The call runs once, and its id still leads to the result.
func TestRestartStartsNothingTwice(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newLocalTestHost(t)
		w.deploy("p", "v1", 1)
		c := w.client("p", "v1")
		c.HTTP = &http.Client{Transport: replayAfterRestart(t, w, func() { time.Sleep(time.Second) })}
		id, err := c.Start(t.Context(), "add", args("n"))
		if !errors.Is(err, client.ErrUnknown) {
			t.Errorf("Start = %v, want ErrUnknown", err)
		}
		synctest.Wait()
		if _, err := c.Result(t.Context(), id); err != nil {
			t.Errorf("Result: %v", err)
		}
		if got := mustCall(t, w.client("p", "v1"), "get", "n"); got != `"x"` {
			t.Errorf(`one call has left %s, want "x"`, got)
		}
	})
}

// A call has run, and the untrusted host replays it after a restart, so the client gets a stale-session refusal. Whatever fails after that,
// the client must report an unknown outcome, and never that nothing has happened.
func TestFailureOfARepetitionIsUnknown(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newLocalTestHost(t)
		w.deploy("p", "v1", 1)
		c := w.client("p", "v1")
		host, posted := replayAfterRestart(t, w, func() {}), false
		c.HTTP = &http.Client{Transport: transportFunc(func(r *http.Request) (*http.Response, error) {
			if posted {
				return nil, errUnavailable
			}
			posted = r.Method == http.MethodPost
			return host(r)
		})}
		if _, err := c.Call(t.Context(), "add", args("n")); !errors.Is(err, client.ErrUnknown) {
			t.Errorf("the host gives no other session: %v, want ErrUnknown", err)
		}

		c = w.client("p", "v1")
		c.HTTP = &http.Client{Transport: replayAfterRestart(t, w, func() {
			synctest.Wait()
			w.deploy("p", "v2", 2)
		})}
		if _, err := c.Start(t.Context(), "add", args("n")); !errors.Is(err, client.ErrUnknown) {
			t.Errorf("an accepted call is refused the second time: %v, want ErrUnknown", err)
		}
		if got := mustCall(t, w.client("p", "v2"), "get", "n"); got != `"xx"` {
			t.Errorf(`two calls have left %s, want "xx"`, got)
		}
	})
}
