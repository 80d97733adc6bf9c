package client_test

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/enclave/attested"
	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/enclave/mailbox"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/enclave/webhost"
	"github.com/claviger/claviger/enclave/webhost/client"
	"github.com/claviger/claviger/policy"
)

var now = time.Date(2026, 12, 1, 12, 0, 0, 0, time.UTC)

func mustGet[T any](t testing.TB) func(T, error) T {
	return func(v T, err error) T {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return v
	}
}

// world is an app in a simulated enclave, its host and a proxy, which a test can make hostile.
type world struct {
	t     testing.TB
	sim   *sim.World
	image sim.Image
	files *persisttest.Files
	key   secret.Key
	store *persist.Map
	box   *mailbox.Box

	// letterKey stays the same unless a test changes it before a restart.
	letterKey secret.Key
	suite     mail.Suite

	mu    sync.Mutex
	host  http.Handler                                                    // guarded by mu
	proxy func(next http.Handler, w http.ResponseWriter, r *http.Request) // guarded by mu
	url   string
}

func newWorld(t testing.TB) *world {
	t.Helper()
	w := &world{
		t: t, sim: sim.NewWorld([32]byte{1}, func() time.Time { return now }), image: sim.App("shop"), files: persisttest.NewFiles(),
		key: mustGet[secret.Key](t)(secret.Random(32)), letterKey: mustGet[secret.Key](t)(secret.Random(32)), suite: mail.X25519,
	}
	w.store = mustGet[*persist.Map](t)(persist.Create(t.Context(), w.storeOptions()))
	w.startApp()
	server := httptest.NewServer(http.HandlerFunc(func(out http.ResponseWriter, r *http.Request) {
		w.mu.Lock()
		next, proxy := w.host, w.proxy
		w.mu.Unlock()
		if proxy != nil {
			proxy(next, out, r)
			return
		}
		next.ServeHTTP(out, r)
	}))
	t.Cleanup(func() { w.box.Close(); server.Close() })
	w.url = server.URL + "/some/prefix/"
	return w
}

func (w *world) storeOptions() persist.Options {
	return persist.Options{Files: w.files, Name: "shop", Key: w.key, NoFreshnessUnsafe: true}
}

// startApp runs the app on the open store.
func (w *world) startApp() {
	w.t.Helper()
	id := mustGet[*mail.Identity](w.t)(mail.NewIdentityOf(w.suite, w.letterKey))
	e := w.launchEnclave(w.image)
	w.box = mustGet[*mailbox.Box](w.t)(mailbox.New(mailbox.Config{Identity: id, Store: w.store, Topics: map[string]mailbox.Topic{
		"echo":  {Handle: func(_ context.Context, tx *mailbox.Tx, l *mailbox.Letter) error { return tx.Answer(l, l.Body) }},
		"later": {},
		"deny":  {Handle: func(context.Context, *mailbox.Tx, *mailbox.Letter) error { return &mailbox.Refusal{Text: "not today"} }},
		"count": {Stream: streamBackZeros},
	}}))
	w.setHandler(mustGet[*webhost.Host](w.t)(webhost.New(webhost.Config{Attestation: w.newSource(e, id), Mailbox: w.box, Origins: []string{"*"}})))
}

// streamBackZeros streams back as many bytes as it was sent.
func streamBackZeros(_ context.Context, _ *mailbox.Letter, contents io.Reader) (mailbox.Outcome, error) {
	n, err := io.Copy(io.Discard, contents)
	return mailbox.Outcome{Answer: io.LimitReader(zeros{}, n)}, err
}

type zeros struct{}

func (zeros) Read(p []byte) (int, error) { clear(p); return len(p), nil }

func (w *world) launchEnclave(image sim.Image) *sim.Enclave {
	w.t.Helper()
	return mustGet[*sim.Enclave](w.t)(mustGet[*sim.Machine](w.t)(w.sim.Machine("m")).Launch(image))
}

func (w *world) newSource(e *sim.Enclave, id *mail.Identity) *attested.Source {
	w.t.Helper()
	to := id.Recipient()
	return mustGet[*attested.Source](w.t)(attested.NewSource(attested.Config{
		Quote: e.Quote, Collateral: w.sim.Collateral, KeyType: to.Suite().String(), PublicKey: to.Bytes(), Clock: func() time.Time { return now },
	}))
}

func (w *world) setHandler(h http.Handler) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.host = h
}

// setProxy lets a test play the proxy; nil is an honest one.
func (w *world) setProxy(proxy func(next http.Handler, w http.ResponseWriter, r *http.Request)) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.proxy = proxy
}

// restartOn starts the app again, on these files.
func (w *world) restartOn(files *persisttest.Files) {
	w.t.Helper()
	w.box.Close()
	if err := w.store.Close(); err != nil {
		w.t.Fatal(err)
	}
	w.files = files
	w.store = mustGet[*persist.Map](w.t)(persist.Open(w.t.Context(), w.storeOptions()))
	w.startApp()
}

// user is a client whose state is kept.
type user struct {
	*client.Client
	sender *mail.Sender
	state  []byte
}

func (w *world) clientConfig(change func(*client.Config)) client.Config {
	w.t.Helper()
	cfg := client.Config{
		Host: &client.HTTP{URL: w.url}, Verifier: mustGet[*attest.Verifier](w.t)(attest.NewVerifier(attest.Config{Root: w.sim.Root()})),
		Constraint: mustGet[policy.Constraint](w.t)(policy.ParseConstraint(w.image.Recommended())), Clock: func() time.Time { return now },
	}
	if change != nil {
		change(&cfg)
	}
	return cfg
}

// newUser returns a client; a nil sender is a new one.
func (w *world) newUser(sender *mail.Sender, state []byte) *user {
	w.t.Helper()
	if sender == nil {
		sender = mustGet[*mail.Sender](w.t)(mail.NewRandomSender())
	}
	u := &user{sender: sender, state: state}
	u.Client = mustGet[*client.Client](w.t)(client.New(w.clientConfig(func(c *client.Config) {
		c.Sender, c.State, c.Save = sender, state, func(raw []byte) error { u.state = raw; return nil }
	})))
	return u
}

// restartUser is the user after a restart of their program.
func (w *world) restartUser(u *user) *user { w.t.Helper(); return w.newUser(u.sender, u.state) }

func (w *world) checkEcho(u *user, body string) {
	w.t.Helper()
	if got, err := u.Call(w.t.Context(), "echo", []byte(body)); err != nil || string(got) != body {
		w.t.Fatalf("echo of %q = %q, %v; want the same text", body, got, err)
	}
}

// routeOf is the last part of a request's path.
func routeOf(r *http.Request) string { return r.URL.Path[strings.LastIndex(r.URL.Path, "/")+1:] }

func (w *world) String() string { return fmt.Sprint("world at ", w.url) }
