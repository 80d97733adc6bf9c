package client_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/attested"
	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/enclave/mailbox"
	"github.com/claviger/claviger/enclave/mailbox/wire"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/enclave/webhost"
	"github.com/claviger/claviger/enclave/webhost/client"
)

func TestCallsAndPosts(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ada := w.newUser(nil, nil)
	w.checkEcho(ada, "one")
	w.checkEcho(ada, "two")
	if _, err := ada.Call(t.Context(), "deny", nil); !isRefused(err, wire.Refused) || !strings.Contains(err.Error(), "not today") {
		t.Errorf("a refusal: %v", err)
	}
	if _, err := ada.Send(t.Context(), "nothing", nil); !isRefused(err, wire.NoTopic) {
		t.Errorf("no topic: %v", err)
	}
	routed := mustGet[*client.Client](t)(client.New(w.clientConfig(func(c *client.Config) { c.Envelope = []byte("floor 2") })))
	if _, err := routed.Send(t.Context(), "later", nil); err != nil {
		t.Fatal(err)
	}
	if l := mustGet[*mailbox.Letter](t)(w.box.Next(t.Context())); string(l.Envelope) != "floor 2" {
		t.Errorf("envelope %q", l.Envelope)
	}
	id := mustGet[mail.LetterID](t)(ada.Send(t.Context(), "later", []byte("a question")))
	l := mustGet[*mailbox.Letter](t)(w.box.Next(t.Context()))
	if err := l.Acknowledge(t.Context(), func(tx *mailbox.Tx) error { return tx.Answer(l, []byte("an answer")) }); err != nil {
		t.Fatal(err)
	}
	// Both sides are started again before the answer is fetched.
	w.restartOn(w.files.Clone())
	ada = w.restartUser(ada)
	post := mustGet[*client.Post](t)(ada.Next(t.Context()))
	if string(post.Body) != "an answer" || post.Answers != id || post.Topic != "later" {
		t.Errorf("Next = %+v, want \"an answer\" to the message on the topic later", post)
	}
	again := w.restartUser(ada) // before Done
	if post = mustGet[*client.Post](t)(again.Next(t.Context())); string(post.Body) != "an answer" {
		t.Errorf("after a restart: %+v", post)
	}
	if err := post.Done(); err != nil {
		t.Fatal(err)
	}
	w.checkEcho(w.restartUser(again), "three")
}

func isRefused(err error, code wire.Code) bool {
	r, ok := errors.AsType[*client.Refused](err)
	return ok && r.Code == code
}

// Responses to abandoned calls do not pile up in the app's store, even if the client restarts.
func TestAnswersToAbandonedCallsAreDiscarded(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ada := w.newUser(nil, nil)
	for i := range 3 {
		ctx, hangUp := context.WithCancel(t.Context())
		ended := make(chan error)
		go func() {
			_, err := ada.Call(ctx, "later", []byte("x"))
			ended <- err
		}()
		l := mustGet[*mailbox.Letter](t)(w.box.Next(t.Context()))
		hangUp()
		if err := <-ended; err == nil {
			t.Fatal("a call without an answer")
		}
		if i > 0 {
			ada = w.restartUser(ada)
		}
		if err := l.Acknowledge(t.Context(), func(tx *mailbox.Tx) error { return tx.Answer(l, []byte("late")) }); err != nil {
			t.Fatal(err)
		}
		w.checkEcho(ada, "another")
	}
	if err := w.box.Update(t.Context(), func(tx *mailbox.Tx) error { return tx.Post(ada.sender.Key(), "news", []byte("news")) }); err != nil {
		t.Fatal(err)
	}
	post := mustGet[*client.Post](t)(ada.Next(t.Context()))
	if err := post.Done(); err != nil || string(post.Body) != "news" {
		t.Errorf("Next returned %q, and Done %v; want \"news\" and no error", post.Body, err)
	}
	// All seven responses (three late ones, three echoes and the news) are done, so the state needs no list of responses or calls.
	if !bytes.Contains(ada.state, []byte(`"number": 7`)) || bytes.Contains(ada.state, []byte("done")) || bytes.Contains(ada.state, []byte("calls")) {
		t.Errorf("something is left: %s", ada.state)
	}
}

func TestConcurrentCalls(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ada := w.newUser(nil, nil)
	var all sync.WaitGroup
	for i := range 20 {
		all.Go(func() { w.checkEcho(ada, fmt.Sprint("call ", i)) })
	}
	all.Wait()
}

func TestSuitesAndPinnedKeys(t *testing.T) {
	t.Parallel()
	for _, suite := range []mail.Suite{mail.P256, mail.MLKEM768X25519} {
		w := newWorld(t)
		w.suite = suite
		w.restartOn(w.files.Clone())
		w.checkEcho(w.newUser(nil, nil), suite.String())
	}
	w := newWorld(t)
	id := mustGet[*mail.Identity](t)(mail.NewIdentity(w.letterKey))
	c := mustGet[*client.Client](t)(client.New(client.Config{Host: &client.HTTP{URL: w.url}, Recipient: id.Recipient()}))
	if got, err := c.Call(t.Context(), "echo", []byte("to a key of the service")); err != nil || len(got) == 0 {
		t.Errorf("Call with a pinned key = %q, %v; want the echo", got, err)
	}
}

// The client follows an app that has a new key after each restart.
func TestEnclaveHasAnotherKey(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ada := w.newUser(nil, nil)
	w.checkEcho(ada, "one")
	w.letterKey = mustGet[secret.Key](t)(secret.Random(32))
	w.restartOn(w.files.Clone())
	w.checkEcho(ada, "two")
	w.letterKey = mustGet[secret.Key](t)(secret.Random(32))
	w.restartOn(w.files.Clone())
	w.checkStream(ada, 100_000)
}

func (w *world) checkStream(u *user, size int64) {
	w.t.Helper()
	back, err := u.Stream(w.t.Context(), "count", io.NewSectionReader(zeroAt{}, 0, size))
	if err != nil {
		w.t.Fatal(err)
	}
	defer back.Close()
	if n, err := io.Copy(io.Discard, back); err != nil || n != size {
		w.t.Fatalf("%d bytes came back of %d: %v", n, size, err)
	}
}

type zeroAt struct{}

func (zeroAt) ReadAt(p []byte, _ int64) (int, error) { clear(p); return len(p), nil }

func TestStreamsBothWays(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ada := w.newUser(nil, nil)
	for _, size := range []int64{0, 1, 64 << 10, 20 << 20} {
		w.checkStream(ada, size)
	}
	// The enclave refuses before the message has ended.
	if _, err := ada.Stream(t.Context(), "deny", io.NewSectionReader(zeroAt{}, 0, 50<<20)); !isRefused(err, wire.TooLarge) {
		t.Errorf("a stream where none is taken: %v", err)
	}
	if _, err := ada.Stream(t.Context(), "nothing", io.NewSectionReader(zeroAt{}, 0, 50<<20)); !isRefused(err, wire.NoTopic) {
		t.Errorf("a stream on no topic: %v", err)
	}
	broken := errors.New("broken")
	if _, err := ada.Stream(t.Context(), "count", io.MultiReader(bytes.NewReader(make([]byte, 1<<20)), brokenReader{broken})); !errors.Is(err, broken) || !errors.Is(err, client.ErrUnknown) {
		t.Errorf("contents that cannot be read: %v", err)
	}
	if taken, err := ada.Taken(t.Context(), "count"); err != nil || taken {
		t.Errorf("Taken = %v, %v; want false", taken, err)
	}
	w.checkStream(ada, 5)
}

type brokenReader struct{ error }

func (b brokenReader) Read([]byte) (int, error) { return 0, b.error }

func TestConfigAndState(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ada, bob := w.newUser(nil, nil), w.newUser(nil, nil)
	w.checkEcho(ada, "x")
	for name, change := range map[string]func(*client.Config){
		"no host":                    func(c *client.Config) { c.Host = nil },
		"no constraint":              func(c *client.Config) { c.Constraint = client.Config{}.Constraint },
		"no verifier":                func(c *client.Config) { c.Verifier = nil },
		"a state without its sender": func(c *client.Config) { c.State = ada.state },
		"a state of another":         func(c *client.Config) { c.Sender, c.State = bob.sender, ada.state },
		"a damaged state":            func(c *client.Config) { c.Sender, c.State = ada.sender, ada.state[1:] },
		"a state that is later": func(c *client.Config) {
			c.Sender, c.State = ada.sender, bytes.Replace(ada.state, []byte(": 1"), []byte(": 9"), 1)
		},
	} {
		if _, err := client.New(w.clientConfig(change)); !errors.Is(err, client.ErrConfig) && !errors.Is(err, client.ErrState) {
			t.Errorf("%s: New = %v, want ErrConfig or ErrState", name, err)
		}
	}
	full := errors.New("disk full")
	c := mustGet[*client.Client](t)(client.New(w.clientConfig(func(c *client.Config) { c.Save = func([]byte) error { return full } })))
	if _, err := c.Send(t.Context(), "echo", nil); !errors.Is(err, full) {
		t.Errorf("a state that cannot be saved: %v", err)
	}
	gone, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := ada.Next(gone); !errors.Is(err, context.Canceled) {
		t.Errorf("Next with a cancelled context = %v, want context.Canceled", err)
	}
}

// An app's instances get Intel's new collateral at different times. A client that has seen the newest retries until it reaches
// an instance that has it too. Instances on AMD or AWS are not affected.
func TestClientRetriesInstancesWithOlderCollateral(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	if err := w.sim.PKI().Announce(now.Add(-time.Hour), now.AddDate(1, 0, 0)); err != nil {
		t.Fatal(err)
	}
	id := mustGet[*mail.Identity](t)(mail.NewIdentityOf(w.suite, w.letterKey))
	guest, nitro := w.image, w.image
	guest.Kind, nitro.Kind = enclave.SNP, enclave.Nitro
	instance := func(image sim.Image, collateral func(context.Context, []byte) (*attest.Collateral, error)) http.Handler {
		to := id.Recipient()
		source := mustGet[*attested.Source](t)(attested.NewSource(attested.Config{
			Quote: w.launchEnclave(image).Quote, Collateral: collateral, KeyType: to.Suite().String(), PublicKey: to.Bytes(), Clock: func() time.Time { return now },
		}))
		return mustGet[*webhost.Host](t)(webhost.New(webhost.Config{Attestation: source, Mailbox: w.box}))
	}
	old, newest, amd := instance(w.image, w.sim.Collateral), instance(w.image, w.sim.EarlyCollateral), instance(guest, w.sim.Collateral)
	ada := w.newUser(nil, nil)
	for _, tc := range []struct {
		name      string
		image     sim.Image
		instances []http.Handler
	}{
		{"the newest", w.image, []http.Handler{newest}}, {"one after the other", w.image, []http.Handler{old, old, newest}}, {"AMD", guest, []http.Handler{amd}},
		{"AWS", nitro, []http.Handler{instance(nitro, w.sim.Collateral)}}, {"Intel after AWS", w.image, []http.Handler{old, newest}},
	} {
		asked := 0
		w.setProxy(func(_ http.Handler, out http.ResponseWriter, r *http.Request) {
			asked++
			tc.instances[asked-1].ServeHTTP(out, r)
		})
		w.image = tc.image
		ada = w.restartUser(ada)
		if _, err := ada.Connect(t.Context()); err != nil || asked != len(tc.instances) {
			t.Errorf("%s: Connect = %v after %d requests, want success after %d", tc.name, err, asked, len(tc.instances))
		}
	}
}
