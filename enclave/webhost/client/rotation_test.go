package client_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/claviger/claviger/enclave/attested"
	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/enclave/mailbox"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/enclave/webhost"
	"github.com/claviger/claviger/enclave/webhost/client"
)

// rotatingApp is an app whose mail key has versions. Its topic "add" appends to a text.
type rotatingApp struct {
	*world
	keysMu sync.Mutex
	live   []*mail.Identity // in the cluster, newest first
	known  []*mail.Identity // in the app
	away   bool             // the cluster does not answer
}

func newRotating(t *testing.T) *rotatingApp {
	r := &rotatingApp{world: newWorld(t)}
	r.box.Close()
	r.box = mustGet[*mailbox.Box](t)(mailbox.New(mailbox.Config{Versions: r.listKeys, Store: r.store, Topics: map[string]mailbox.Topic{
		"add": {Handle: func(_ context.Context, tx *mailbox.Tx, l *mailbox.Letter) error {
			text, _, err := tx.Get([]byte("text"))
			text = append(text, l.Body...)
			return errors.Join(err, tx.Put([]byte("text"), text), tx.Answer(l, text))
		}},
	}}))
	r.rotateKey()
	r.refreshAppKeys()
	return r
}

func (r *rotatingApp) listKeys(_ context.Context, refresh bool) ([]*mail.Identity, error) {
	r.keysMu.Lock()
	defer r.keysMu.Unlock()
	if refresh && r.away {
		return nil, errors.New("away")
	}
	if refresh {
		r.known = r.live
	}
	return r.known, nil
}

func (r *rotatingApp) askKey(context.Context) (*mail.Recipient, error) {
	r.keysMu.Lock()
	defer r.keysMu.Unlock()
	if r.away {
		return nil, errors.New("away")
	}
	return r.live[0].Recipient(), nil
}

func (r *rotatingApp) rotateKey() {
	r.keysMu.Lock()
	defer r.keysMu.Unlock()
	r.live = append([]*mail.Identity{mustGet[*mail.Identity](r.t)(mail.NewIdentity(mustGet[secret.Key](r.t)(secret.Random(32))))}, r.live...)
}

// refreshAppKeys makes the app load the cluster's current keys.
func (r *rotatingApp) refreshAppKeys() {
	keys, _ := r.listKeys(r.t.Context(), true)
	r.setHandler(mustGet[*webhost.Host](r.t)(webhost.New(webhost.Config{Attestation: r.newSource(r.launchEnclave(r.image), keys[0]), Mailbox: r.box})))
}

func (r *rotatingApp) rotateAndRetire() {
	r.rotateKey()
	r.live = r.live[:1]
	r.refreshAppKeys()
}

// clientKinds returns the two ways in which a client can learn the app's newest key: from its attestation, or from the cluster.
func (r *rotatingApp) clientKinds() map[string]func(*client.Config) {
	return map[string]func(*client.Config){
		"by evidence": nil,
		"by the cluster": func(c *client.Config) {
			c.Recipient, c.AskKey = mustGet[*mail.Recipient](r.t)(r.askKey(r.t.Context())), r.askKey
		},
	}
}

func (r *rotatingApp) newClient(kind string) *client.Client {
	return mustGet[*client.Client](r.t)(client.New(r.clientConfig(r.clientKinds()[kind])))
}

func (r *rotatingApp) appendText(c *client.Client, body, want string) {
	r.t.Helper()
	if got, err := c.Call(r.t.Context(), "add", []byte(body)); err != nil || string(got) != want {
		r.t.Fatalf("%s: %q, %v; want %q", body, got, err, want)
	}
}

// eavesdropWithCurrentKey captures the current key. The returned function reports whether that key opens the last delivered message.
func (r *rotatingApp) eavesdropWithCurrentKey() func() bool {
	key, readable := r.live[0], false
	r.setProxy(func(next http.Handler, w http.ResponseWriter, req *http.Request) {
		if routeOf(req) == "deliver" {
			letter, _ := io.ReadAll(req.Body)
			req.Body = io.NopCloser(bytes.NewReader(letter))
			_, err := key.OpenLetter(bytes.NewReader(letter), []byte("claviger/mailbox/letter/v1"))
			r.keysMu.Lock()
			readable = err == nil
			r.keysMu.Unlock()
		}
		next.ServeHTTP(w, req)
	})
	return func() bool {
		r.keysMu.Lock()
		defer r.keysMu.Unlock()
		return readable
	}
}

func bothKinds(t *testing.T, test func(*testing.T, *rotatingApp, *client.Client)) {
	for kind := range new(rotatingApp).clientKinds() {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			r := newRotating(t)
			test(t, r, r.newClient(kind))
		})
	}
}

func TestClientsUseTheNewKeyAfterOneMessage(t *testing.T) {
	t.Parallel()
	bothKinds(t, func(t *testing.T, r *rotatingApp, c *client.Client) {
		readable := r.eavesdropWithCurrentKey()
		r.appendText(c, "a", "a")
		r.rotateKey()
		r.refreshAppKeys()
		r.appendText(c, "b", "ab")
		if !readable() {
			t.Fatal("the message did not go to the old key")
		}
		r.appendText(c, "c", "abc")
		if readable() {
			t.Error("the old key opens the second message after the rotation")
		}
	})
}

// The app applies a message, its response is lost, and the key is retired. The client's retry under the new key must get that response,
// without applying the message again.
func TestMessagesAndPostsSurviveKeyRetirement(t *testing.T) {
	t.Parallel()
	bothKinds(t, func(t *testing.T, r *rotatingApp, c *client.Client) {
		r.appendText(c, "a", "a")
		lost := false
		r.setProxy(func(next http.Handler, w http.ResponseWriter, req *http.Request) {
			if routeOf(req) != "deliver" || lost {
				next.ServeHTTP(w, req)
				return
			}
			lost = true // the app takes the message under the old key, and its answer is lost
			next.ServeHTTP(httptest.NewRecorder(), req)
			r.rotateAndRetire()
			w.WriteHeader(http.StatusBadGateway)
		})
		r.appendText(c, "b", "ab")
		r.appendText(c, "c", "abc")
	})
}

// A message arrives for a key version that the app has not loaded yet, so the app asks the cluster. If the cluster is unreachable, the error
// must be ErrUnavailable, so that the client retries.
func TestALetterToTheNewestKeyOpensAtOnce(t *testing.T) {
	t.Parallel()
	r := newRotating(t)
	r.rotateKey()
	r.appendText(r.newClient("by the cluster"), "a", "a")

	r.rotateKey()
	letter, _, err := mustGet[*mail.Sender](t)(mail.NewRandomSender()).Seal(r.live[0].Recipient(), nil, mail.NewHeading("add"), nil)
	if err != nil {
		t.Fatal(err)
	}
	r.away = true
	if err := r.box.Deliver(t.Context(), bytes.NewReader(letter), io.Discard); !errors.Is(err, mailbox.ErrUnavailable) {
		t.Errorf("without the cluster: %v", err)
	}
}

// A hostile host hides a rotation from the app, so its replies give no hint of the new key. The client must still learn it from the cluster
// after a minute. While the cluster is unreachable, the client sends nothing.
func TestClientsAskTheClusterOnceAMinute(t *testing.T) {
	t.Parallel()
	r := newRotating(t)
	clock := now
	c := mustGet[*client.Client](t)(client.New(r.clientConfig(func(c *client.Config) {
		r.clientKinds()["by the cluster"](c)
		c.Clock = func() time.Time { return clock }
	})))
	readable := r.eavesdropWithCurrentKey()
	r.away, clock = true, clock.Add(59*time.Second)
	r.appendText(c, "a", "a")
	clock = clock.Add(time.Second)
	if _, err := c.Call(t.Context(), "add", []byte("x")); err == nil || errors.Is(err, client.ErrUnknown) {
		t.Errorf("a minute into an outage: got %v, want an error other than ErrUnknown", err)
	}
	r.rotateKey()
	r.away, clock = false, clock.Add(time.Minute)
	r.appendText(c, "b", "ab")
	if readable() {
		t.Error("the old key opens a message a minute after the rotation")
	}
}

// The app's replies give no hint of a rotation, and the host withholds new evidence.
func TestEvidenceOfARotatingKeyLastsAMinute(t *testing.T) {
	t.Parallel()
	r := newRotating(t)
	to := r.live[0].Recipient()
	source := mustGet[*attested.Source](t)(attested.NewSource(attested.Config{
		Quote: r.launchEnclave(r.image).Quote, Collateral: r.sim.Collateral, KeyType: to.Suite().String(), PublicKey: to.Bytes(), KeyRotates: true,
	}))
	r.setHandler(mustGet[*webhost.Host](t)(webhost.New(webhost.Config{Attestation: source, Mailbox: r.box})))
	var seconds atomic.Int64
	c := mustGet[*client.Client](t)(client.New(r.clientConfig(func(c *client.Config) {
		c.Clock = func() time.Time { return now.Add(time.Duration(seconds.Load()) * time.Second) }
	})))
	r.appendText(c, "a", "a")

	r.setProxy(func(next http.Handler, w http.ResponseWriter, req *http.Request) {
		if routeOf(req) == "attestation" {
			seconds.Add(60) // the host delays the evidence
		}
		next.ServeHTTP(w, req)
	})
	seconds.Add(59)
	r.appendText(c, "b", "ab")
	seconds.Add(1)
	if _, err := c.Call(t.Context(), "add", []byte("x")); err == nil || errors.Is(err, client.ErrUnknown) {
		t.Errorf("with delayed evidence: got %v, want an error other than ErrUnknown", err)
	}
	r.setProxy(nil)
	r.appendText(c, "c", "abc")
}

func TestAFixedRecipientIsToldOfARetirement(t *testing.T) {
	t.Parallel()
	r := newRotating(t)
	c := mustGet[*client.Client](t)(client.New(r.clientConfig(func(c *client.Config) { c.Recipient = r.live[0].Recipient() })))
	r.rotateAndRetire()
	if _, err := c.Call(t.Context(), "add", nil); err == nil || !strings.Contains(err.Error(), "Config.AskKey") {
		t.Errorf("Call to a retired key = %v, want an error that names Config.AskKey", err)
	}
}
