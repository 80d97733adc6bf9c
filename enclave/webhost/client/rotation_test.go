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
	"testing"
	"time"

	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/enclave/mailbox"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/enclave/webhost"
	"github.com/claviger/claviger/enclave/webhost/client"
)

// rotating is an app whose mail key has versions. Its topic "add" appends to a text.
type rotating struct {
	*world
	keysMu sync.Mutex
	live   []*mail.Identity // in the cluster, newest first
	known  []*mail.Identity // in the app
	away   bool             // the cluster does not answer
}

func newRotating(t *testing.T) *rotating {
	r := &rotating{world: newWorld(t)}
	r.box.Close()
	r.box = must[*mailbox.Box](t)(mailbox.New(mailbox.Config{Versions: r.versions, Store: r.store, Topics: map[string]mailbox.Topic{
		"add": {Handle: func(_ context.Context, tx *mailbox.Tx, l *mailbox.Letter) error {
			text, _, err := tx.Get([]byte("text"))
			text = append(text, l.Body...)
			return errors.Join(err, tx.Put([]byte("text"), text), tx.Answer(l, text))
		}},
	}}))
	r.rotate()
	r.notice()
	return r
}

func (r *rotating) versions(_ context.Context, refresh bool) ([]*mail.Identity, error) {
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

func (r *rotating) askKey(context.Context) (*mail.Recipient, error) {
	r.keysMu.Lock()
	defer r.keysMu.Unlock()
	if r.away {
		return nil, errors.New("away")
	}
	return r.live[0].Recipient(), nil
}

func (r *rotating) rotate() {
	r.keysMu.Lock()
	defer r.keysMu.Unlock()
	r.live = append([]*mail.Identity{must[*mail.Identity](r.t)(mail.NewIdentity(must[secret.Key](r.t)(secret.Random(32))))}, r.live...)
}

// notice makes the app load the cluster's current keys.
func (r *rotating) notice() {
	keys, _ := r.versions(r.t.Context(), true)
	r.serve(must[*webhost.Host](r.t)(webhost.New(webhost.Config{Attestation: r.source(r.launch(r.image), keys[0]), Mailbox: r.box})))
}

func (r *rotating) rotateAndRetire() {
	r.rotate()
	r.live = r.live[:1]
	r.notice()
}

// clients returns both kinds of clients that follow a key.
func (r *rotating) clients() map[string]func(*client.Config) {
	return map[string]func(*client.Config){
		"by evidence": nil,
		"by the cluster": func(c *client.Config) {
			c.Recipient, c.AskKey = must[*mail.Recipient](r.t)(r.askKey(r.t.Context())), r.askKey
		},
	}
}

func (r *rotating) client(kind string) *client.Client {
	return must[*client.Client](r.t)(client.New(r.config(r.clients()[kind])))
}

func (r *rotating) add(c *client.Client, body, want string) {
	r.t.Helper()
	if got, err := c.Call(r.t.Context(), "add", []byte(body)); err != nil || string(got) != want {
		r.t.Fatalf("%s: %q, %v; want %q", body, got, err, want)
	}
}

// eavesdrop captures the current key. The returned function reports whether that key opens the last delivered message.
func (r *rotating) eavesdrop() func() bool {
	key, readable := r.live[0], false
	r.hostile(func(next http.Handler, w http.ResponseWriter, req *http.Request) {
		if path(req) == "deliver" {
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

func bothKinds(t *testing.T, test func(*testing.T, *rotating, *client.Client)) {
	for kind := range new(rotating).clients() {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			r := newRotating(t)
			test(t, r, r.client(kind))
		})
	}
}

func TestClientsLeaveAnOldKeyAfterOneLetter(t *testing.T) {
	t.Parallel()
	bothKinds(t, func(t *testing.T, r *rotating, c *client.Client) {
		readable := r.eavesdrop()
		r.add(c, "a", "a")
		r.rotate()
		r.notice()
		r.add(c, "b", "ab")
		if !readable() {
			t.Fatal("the message did not go to the old key")
		}
		r.add(c, "c", "abc")
		if readable() {
			t.Error("the old key opens the second message after the rotation")
		}
	})
}

func TestLettersAndPostsOutliveARetirement(t *testing.T) {
	t.Parallel()
	bothKinds(t, func(t *testing.T, r *rotating, c *client.Client) {
		r.add(c, "a", "a")
		lost := false
		r.hostile(func(next http.Handler, w http.ResponseWriter, req *http.Request) {
			if path(req) != "deliver" || lost {
				next.ServeHTTP(w, req)
				return
			}
			lost = true // the app takes the message under the old key, and its answer is lost
			next.ServeHTTP(httptest.NewRecorder(), req)
			r.rotateAndRetire()
			w.WriteHeader(http.StatusBadGateway)
		})
		r.add(c, "b", "ab")
		r.add(c, "c", "abc")
	})
}

func TestALetterToTheNewestKeyOpensAtOnce(t *testing.T) {
	t.Parallel()
	r := newRotating(t)
	r.rotate()
	r.add(r.client("by the cluster"), "a", "a")

	r.rotate()
	letter, _, err := must[*mail.Sender](t)(mail.NewRandomSender()).Seal(r.live[0].Recipient(), nil, mail.NewHeading("add"), nil)
	if err != nil {
		t.Fatal(err)
	}
	r.away = true
	if err := r.box.Deliver(t.Context(), bytes.NewReader(letter), io.Discard); !errors.Is(err, mailbox.ErrUnavailable) {
		t.Errorf("without the cluster: %v", err)
	}
}

// A hostile host keeps the rotation from the app, so that the app gives no hint.
func TestClientsAskTheClusterOnceAMinute(t *testing.T) {
	t.Parallel()
	r := newRotating(t)
	clock := now
	c := must[*client.Client](t)(client.New(r.config(func(c *client.Config) {
		r.clients()["by the cluster"](c)
		c.Clock = func() time.Time { return clock }
	})))
	readable := r.eavesdrop()
	r.away, clock = true, clock.Add(time.Minute)
	r.add(c, "a", "a")
	r.rotate()
	r.away, clock = false, clock.Add(time.Minute)
	r.add(c, "b", "ab")
	if readable() {
		t.Error("the old key opens a message a minute after the rotation")
	}
}

func TestAFixedRecipientIsToldOfARetirement(t *testing.T) {
	t.Parallel()
	r := newRotating(t)
	c := must[*client.Client](t)(client.New(r.config(func(c *client.Config) { c.Recipient = r.live[0].Recipient() })))
	r.rotateAndRetire()
	if _, err := c.Call(t.Context(), "add", nil); err == nil || !strings.Contains(err.Error(), "Config.AskKey") {
		t.Errorf("Call to a retired key = %v, want an error that names Config.AskKey", err)
	}
}
