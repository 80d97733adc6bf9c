package client

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/revision"
)

// fakeRuntime gives the same sealed reply to every request.
type fakeRuntime struct {
	t        *testing.T
	identity *mail.Identity
	target   Target
	reply    wire.ReplyMessage
	requests []string // the HTTP method of each request
	query    string   // of the last GET
}

var testOwner = ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))

func newFake(t *testing.T, reply wire.ReplyMessage) (*fakeRuntime, *Client) {
	t.Helper()
	key, err := secret.New(bytes.Repeat([]byte{7}, 32))
	if err != nil {
		t.Fatal(err)
	}
	f := &fakeRuntime{t: t, reply: reply}
	if f.identity, err = mail.NewIdentity(key); err != nil {
		t.Fatal(err)
	}
	f.target = Target{RuntimeKey: f.identity.Recipient().Bytes(), Runtime: "C:" + strings.Repeat("ab", 32), Code: HashCode([]byte("code"))}
	if f.target.Project, err = ProjectIDOf(testOwner.Public().(ed25519.PublicKey), "p"); err != nil {
		t.Fatal(err)
	}
	return f, &Client{Endpoint: "http://fn.test", HTTP: &http.Client{Transport: f}, Target: f.target}
}

func (f *fakeRuntime) RoundTrip(r *http.Request) (*http.Response, error) {
	f.requests = append(f.requests, r.Method)
	w := httptest.NewRecorder()
	w.Header().Set(revision.Header, strconv.Itoa(wire.Speaks))
	var answer any
	if r.Method == http.MethodGet {
		f.query = r.URL.RawQuery
		answer = wire.RuntimeDocument{Constraint: f.target.Runtime, Session: base64.StdEncoding.EncodeToString(make([]byte, wire.IDSize))}
	} else {
		answer = wire.ReplyDocument{Reply: f.sealedReply(r)}
	}
	err := json.NewEncoder(w).Encode(answer)
	return w.Result(), err
}

func (f *fakeRuntime) sealedReply(r *http.Request) []byte {
	info := wire.OrderInfo(f.target.Runtime)
	if function, ok := strings.CutPrefix(r.URL.Path, "/v1/functions/"+f.target.Project.String()+"/"); ok {
		info = wire.CallInfo(f.target.Runtime, f.target.Project, function, f.target.Code)
	} else if strings.HasSuffix(r.URL.Path, "/deployments") {
		info = wire.DeployInfo(f.target.Runtime, f.target.Project)
	}
	var doc wire.CallDocument
	if err := json.NewDecoder(r.Body).Decode(&doc); err != nil {
		f.t.Fatal(err)
	}
	_, sealer, err := f.identity.OpenRequest(info, nil, doc.Request)
	if err != nil {
		f.t.Fatal(err)
	}
	sealed, err := wire.SealReply(sealer, &f.reply, wire.CallMessage{Reader: wire.Speaks})
	if err != nil {
		f.t.Fatal(err)
	}
	return sealed
}

// The runtime refuses every order for a stale session. The client retries only the read-only listing. For an order that changes something,
// it gets a fresh session first, and sends the order once.
func TestOnlyReadOnlyOrdersAreRetried(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	for name, c := range map[string]struct {
		give func(*Client) error
		want string // the requests in order: GET asks for a session, and POST sends the order
	}{
		"delete":  {func(c *Client) error { _, err := c.DeleteCopy(ctx, testOwner, "p", "name"); return err }, "GET POST"},
		"adopt":   {func(c *Client) error { return c.Adopt(ctx, testOwner, "p", []byte("key")) }, "GET POST"},
		"inherit": {func(c *Client) error { return c.Inherit(ctx, testOwner, "p", []byte("past")) }, "GET POST"},
		"anew": {func(c *Client) error {
			_, err := c.DeployAnew(ctx, testOwner, "p", []byte("code"), 1, Settings{})
			return err
		}, "GET POST"},
		"list": {func(c *Client) error { _, err := c.Projects(ctx, testOwner); return err }, "POST GET POST"},
	} {
		f, client := newFake(t, wire.ReplyMessage{Code: CodeStaleSession})
		if _, err := client.currentRuntime(ctx, false); err != nil {
			t.Fatal(err)
		}
		f.requests = nil
		if err := c.give(client); OutcomeOf(err) != OutcomeUnknown || strings.Join(f.requests, " ") != c.want {
			t.Errorf("%s: %v after %v, want an unknown outcome after %s", name, err, f.requests, c.want)
		}
	}
}

// A change of secrets is sent only after the listing that precedes it has succeeded. So the change has not happened if the
// listing fails, even if the outcome of the listing itself is unknown.
func TestChangeOfSecretsIsNotSentAfterAFailedListing(t *testing.T) {
	t.Parallel()
	_, c := newFake(t, wire.ReplyMessage{Code: CodeStaleSession})
	if _, err := c.Secrets(t.Context(), testOwner, "p"); OutcomeOf(err) != OutcomeUnknown {
		t.Fatalf("the listing: %s (%v), want an unknown outcome", OutcomeOf(err), err)
	}
	for name, err := range map[string]error{
		"put":    c.PutSecrets(t.Context(), testOwner, "p", map[string][]byte{"KEY": []byte("value")}),
		"delete": c.DeleteSecrets(t.Context(), testOwner, "p", "KEY"),
	} {
		if OutcomeOf(err) != OutcomeNotHappened || errors.Is(err, ErrUnknown) || !errors.Is(err, ErrStaleSession) {
			t.Errorf("%s: %s (%v), want a stale session and no change", name, OutcomeOf(err), err)
		}
	}
}

// A call is refused because other code is deployed, which the caller trusts too. The client would normally repeat the call for that code.
// Here the call has already used fetch, so the client must report an unknown outcome instead.
func TestCallThatHasFetchedIsNotRepeated(t *testing.T) {
	t.Parallel()
	next := HashCode([]byte("next"))
	f, c := newFake(t, wire.ReplyMessage{Code: CodeHashMismatch, InForce: next[:], Fetched: true})
	c.Target.Codes = []CodeHash{next}
	_, err := c.Call(t.Context(), "pay", []byte("[]"))
	if OutcomeOf(err) != OutcomeUnknown || !errors.Is(err, ErrRefused) || !strings.Contains(err.Error(), "fetch") || len(f.requests) != 2 {
		t.Errorf("call = %v after the requests %v, want a refusal with an unknown outcome that mentions fetch, after 2 requests", err, f.requests)
	}
}

// A client does not retry after CodeOutdated, because a newer runtime with the same key may have run the call.
func TestOnceHoldsForAnOlderRuntime(t *testing.T) {
	t.Parallel()
	f, c := newFake(t, wire.ReplyMessage{Code: CodeOutdated})
	if _, err := c.Call(t.Context(), "pay", []byte("[]")); OutcomeOf(err) != OutcomeUnknown || len(f.requests) != 2 {
		t.Errorf("call = %v after the requests %v, want an unknown outcome after 2 requests", err, f.requests)
	}
}

func TestSessionIsAskedForTheProject(t *testing.T) {
	t.Parallel()
	f, c := newFake(t, wire.ReplyMessage{})
	c.Target.KeyVersion = 2
	if _, err := c.Call(t.Context(), "echo", []byte("[]")); err != nil || f.query != "key_version=2&project="+c.Target.Project.String() {
		t.Errorf("session query = %q, %v, want the key version and the project", f.query, err)
	}
	c.Target.Project, c.Target.KeyVersion = ProjectID{}, 0
	if _, err := c.currentRuntime(t.Context(), true); err != nil || f.query != "" {
		t.Errorf("without a project: query %q, %v, want an empty query", f.query, err)
	}
}

// Two concurrent calls send the same mark. Neither reply's mark covers the other, so the client keeps both.
func TestConcurrentAnswersKeepBothMarks(t *testing.T) {
	t.Parallel()
	var c markSet
	c.add("old")
	shown := c.snapshot()
	for _, mark := range []string{"one", "two"} {
		if err := c.updateFromReply(shown, &wire.ReplyMessage{State: []byte(mark)}); err != nil {
			t.Fatal(err)
		}
	}
	if got := string(bytes.Join(c.snapshot(), []byte(" "))); got != "one two" {
		t.Errorf(`marks = %q, want "one two"`, got)
	}
}

// stalling blocks the first request until its context ends.
type stalling struct {
	next    http.RoundTripper
	stalled chan struct{}
	began   atomic.Bool
}

func (s *stalling) RoundTrip(r *http.Request) (*http.Response, error) {
	if s.began.Swap(true) {
		return s.next.RoundTrip(r)
	}
	close(s.stalled)
	<-r.Context().Done()
	return nil, r.Context().Err()
}

// While the host stalls one call's session request, another call of the same client still returns when its own context ends.
func TestCallerWaitsNoLongerThanItsContext(t *testing.T) {
	f, c := newFake(t, wire.ReplyMessage{Value: []byte("1")})
	host := &stalling{next: f, stalled: make(chan struct{})}
	c.HTTP.Transport = host
	call := func(ctx context.Context) <-chan error {
		done := make(chan error, 1)
		go func() { _, err := c.Call(ctx, "f", []byte("[]")); done <- err }()
		return done
	}
	firstCtx, giveUp := context.WithCancel(t.Context())
	first := call(firstCtx)
	<-host.stalled
	cancelled, cancel := context.WithCancel(t.Context())
	cancel()
	select {
	case err := <-call(cancelled):
		if !errors.Is(err, context.Canceled) || OutcomeOf(err) != OutcomeNotHappened {
			t.Errorf("cancelled call: %v, want context.Canceled and OutcomeNotHappened", err)
		}
	case <-time.After(10 * time.Second):
		t.Error("a cancelled call still waits for another call's session request")
	}
	giveUp()
	<-first
	if err := <-call(t.Context()); err != nil {
		t.Error(err)
	}
}

// A gateway answers in place of the host. The errors of calls, deployments and orders describe that answer, and say that the
// request may have run.
func TestClientBehindAGateway(t *testing.T) {
	t.Parallel()
	owner := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	project, err := ProjectIDOf(owner.Public().(ed25519.PublicKey), "shop")
	if err != nil {
		t.Fatal(err)
	}
	runtime := "POLICY:" + strings.Repeat("ab", 32)
	for status, want := range map[int]string{200: "web page", 301: "redirect to", 502: "gateway", 503: "gateway", 504: "gateway"} {
		front := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/v1/runtime" {
				w.Header().Set(revision.Header, fmt.Sprint(wire.Speaks))
				fmt.Fprintf(w, `{"constraint":%q,"public_key":"","session":%q}`, runtime, base64.StdEncoding.EncodeToString(make([]byte, wire.IDSize)))
				return
			}
			w.Header().Set("Location", "/new")
			w.Header().Set("Content-Type", "text/html")
			w.WriteHeader(status)
			fmt.Fprint(w, "<h1>Sorry</h1>")
		}))
		c := &Client{
			Endpoint: strings.Replace(front.URL, "//", "//ada:secret@", 1), HTTP: front.Client(),
			Target: Target{RuntimeKey: append([]byte{9}, make([]byte, 31)...), Runtime: runtime, Project: project, Code: HashCode([]byte("code"))},
		}
		_, call := c.Call(t.Context(), "add", []byte("[]"))
		_, deployment := c.Deploy(t.Context(), owner, "shop", []byte("code"), 1)
		_, order := c.DeleteCopy(t.Context(), owner, "shop", "name")
		for _, err := range []error{call, deployment, order} {
			if !errors.Is(err, ErrUnknown) || strings.Count(err.Error(), "may have run") != 1 || !strings.Contains(err.Error(), want) {
				t.Errorf("status %d: %v, want ErrUnknown with %q and one warning that it may have run", status, err, want)
			}
		}
		front.Close()
		c.HTTP = &http.Client{Transport: &http.Transport{Proxy: func(*http.Request) (*url.URL, error) { return nil, errors.New("no route") }}}
		if _, err := c.Call(t.Context(), "add", []byte("[]")); err == nil || strings.Contains(err.Error(), "secret") {
			t.Errorf("unreachable host: %v, want an error without the URL's password", err)
		}
	}
}
