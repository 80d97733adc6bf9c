package attested_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/enclave/attested"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/startcheck"
	"github.com/claviger/claviger/policy"
)

var now = time.Date(2026, 12, 1, 12, 0, 0, 0, time.UTC)

type world struct {
	*sim.World
	verifier *attest.Verifier
}

func newWorld(t testing.TB) *world {
	t.Helper()
	w := sim.NewWorld([32]byte{1}, func() time.Time { return now })
	v, err := attest.NewVerifier(attest.Config{Root: w.Root()})
	if err != nil {
		t.Fatal(err)
	}
	return &world{w, v}
}

func (w *world) launchEnclave(t testing.TB, image sim.Image) *sim.Enclave {
	t.Helper()
	m, err := w.Machine("m")
	if err != nil {
		t.Fatal(err)
	}
	e, err := m.Launch(image)
	if err != nil {
		t.Fatal(err)
	}
	return e
}

func (w *world) newSource(t testing.TB, e *sim.Enclave, key []byte, change func(*attested.Config)) *attested.Source {
	t.Helper()
	cfg := attested.Config{Quote: e.Quote, Collateral: w.Collateral, KeyType: "x25519", PublicKey: key, Clock: func() time.Time { return now }}
	if change != nil {
		change(&cfg)
	}
	s, err := attested.NewSource(cfg)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func (w *world) expectImage(t testing.TB, image sim.Image) attested.Expect {
	t.Helper()
	c, err := policy.ParseConstraint(image.Constraint())
	if err != nil {
		t.Fatal(err)
	}
	return attested.Expect{Verifier: w.verifier, Constraint: c, Now: now}
}

func TestDocuments(t *testing.T) {
	t.Parallel()
	w, app, key := newWorld(t), sim.App("shop"), bytes.Repeat([]byte{7}, 32)
	s := w.newSource(t, w.launchEnclave(t, app), key, nil)
	raw, err := s.Document(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	expect := w.expectImage(t, app)
	proof, err := attested.Verify(raw, expect)
	if err != nil || !bytes.Equal(proof.PublicKey, key) || proof.KeyType != "x25519" {
		t.Fatalf("Verify = %+v, %v; want a proof of the source's x25519 key", proof, err)
	}
	challenge := bytes.Repeat([]byte{9}, 32)
	expect.Challenge = challenge
	if err == nil {
		_, err = attested.Verify(raw, expect)
	}
	if !errors.Is(err, attested.ErrOld) {
		t.Errorf("a document of any age for a challenge: %v", err)
	}
	fresh, err := s.Challenged(t.Context(), challenge)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := attested.Verify(fresh, expect); err != nil {
		t.Errorf("a document for a challenge: %v", err)
	}
	expect.Challenge = bytes.Repeat([]byte{8}, 32)
	if _, err := attested.Verify(fresh, expect); !errors.Is(err, attested.ErrOld) {
		t.Errorf("a document for another challenge: %v", err)
	}
}

// TestHostChangesDocuments checks that Verify rejects documents that the host has altered or replaced.
func TestHostChangesDocuments(t *testing.T) {
	t.Parallel()
	w, app, key := newWorld(t), sim.App("shop"), bytes.Repeat([]byte{7}, 32)
	honest, err := w.newSource(t, w.launchEnclave(t, app), key, nil).Document(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	changed := func(name string, value any) []byte {
		var d map[string]any
		if err := json.Unmarshal(honest, &d); err != nil {
			t.Fatal(err)
		}
		d[name] = value
		raw, err := json.Marshal(d)
		if err != nil {
			t.Fatal(err)
		}
		return raw
	}
	other := sim.App("spy")
	spy, err := w.newSource(t, w.launchEnclave(t, other), key, nil).Document(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	debug := app
	debug.Debug = true
	open, err := w.newSource(t, w.launchEnclave(t, debug), key, nil).Document(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	denied := new(policy.Denied)
	for name, tc := range map[string]struct {
		raw  []byte
		want any
	}{
		"a key of its own":         {changed("public_key", bytes.Repeat([]byte{1}, 32)), attested.ErrOtherKey},
		"another type":             {changed("key_type", "p256"), attested.ErrOtherKey},
		"challenges behind it":     {changed("challenges", [][]byte{make([]byte, 32)}), attested.ErrOtherKey},
		"short challenges":         {changed("challenges", [][]byte{{1}}), attested.ErrDocument},
		"another version":          {changed("claviger_attestation", 2), attested.ErrDocument},
		"no collateral":            {changed("collateral", nil), attested.ErrDocument},
		"no quote":                 {changed("quote", nil), new(attest.Error)},
		"an enclave of its own":    {spy, denied},
		"an enclave that it reads": {open, denied}, // a debug enclave
		"something else":           {[]byte("<html>"), attested.ErrDocument},
		"nothing":                  {nil, attested.ErrDocument},
		"too much":                 {append(honest, strings.Repeat(" ", attested.MaxDocument)...), attested.ErrDocument},
	} {
		proof, err := attested.Verify(tc.raw, w.expectImage(t, app))
		ok := false
		switch want := tc.want.(type) {
		case *policy.Denied:
			_, ok = errors.AsType[*policy.Denied](err)
		case *attest.Error:
			_, ok = errors.AsType[*attest.Error](err)
		case error:
			ok = errors.Is(err, want)
		}
		if !ok || proof != nil {
			t.Errorf("%s: %v, want %T", name, err, tc.want)
		}
	}
	if _, err := attested.Verify(honest, attested.Expect{Verifier: w.verifier, Now: now}); err == nil {
		t.Error("no constraint accepts everything")
	}
	late := w.expectImage(t, app)
	late.Now = now.AddDate(0, 3, 0)
	if err == nil {
		_, err = attested.Verify(honest, late)
	}
	if _, ok := errors.AsType[*attest.Error](err); !ok {
		t.Errorf("collateral of three months ago: %v", err)
	}
	if _, err := attested.Verify(changed("a_later_member", 1), w.expectImage(t, app)); err != nil {
		t.Errorf("a member of a later version: %v", err)
	}
}

// Challenges that arrive while the device is busy share one quote.
func TestOneQuoteForManyChallenges(t *testing.T) {
	t.Parallel()
	w, app := newWorld(t), sim.App("shop")
	e := w.launchEnclave(t, app)
	var quotes atomic.Int32
	first, gate := make(chan struct{}), make(chan struct{})
	s := w.newSource(t, e, make([]byte, 32), func(c *attested.Config) {
		c.Quote = func(ctx context.Context, data [64]byte) ([]byte, error) {
			if quotes.Add(1) == 1 {
				close(first)
				<-gate
			}
			return e.Quote(ctx, data)
		}
	})
	ask := func(n byte) {
		expect := w.expectImage(t, app)
		expect.Challenge = bytes.Repeat([]byte{n}, 32)
		raw, err := s.Challenged(t.Context(), expect.Challenge)
		if err == nil {
			_, err = attested.Verify(raw, expect)
		}
		if err != nil {
			t.Errorf("challenge %d: %v", n, err)
		}
	}
	var all sync.WaitGroup
	all.Go(func() { ask(0) })
	<-first
	joined := make(chan struct{}, 100)
	for n := range byte(100) {
		all.Go(func() { joined <- struct{}{}; ask(n + 1) })
	}
	for range 100 {
		<-joined
	}
	close(gate)
	all.Wait()
	if n := quotes.Load(); n > 20 { // 2, unless some goroutines were late to ask
		t.Errorf("%d quotes for 101 challenges", n)
	}
	if _, err := s.Challenged(t.Context(), nil); !errors.Is(err, attested.ErrDocument) {
		t.Errorf("no challenge: %v", err)
	}
}

// A client that sends challenges continuously gets only half the time of a slow device. The test runs in fake time.
func TestChallengesDoNotMonopolizeTheQuotingDevice(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		e := w.launchEnclave(t, sim.App("shop"))
		s := w.newSource(t, e, make([]byte, 32), func(c *attested.Config) {
			c.Quote = func(ctx context.Context, data [64]byte) ([]byte, error) {
				time.Sleep(time.Second)
				return e.Quote(ctx, data)
			}
		})
		start := time.Now()
		for range 10 {
			if _, err := s.Challenged(t.Context(), make([]byte, 32)); err != nil {
				t.Fatal(err)
			}
		}
		if took := time.Since(start); took != 19*time.Second { // ten quotes, and nine pauses of equal length
			t.Errorf("ten quotes of a second each came within %v", took)
		}
		time.Sleep(time.Second) // the last pause
	})
}

// A Source renews its document after an hour. If the device fails, it serves the old document, and does not retry at once.
func TestDocumentsAreRenewed(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	e := w.launchEnclave(t, sim.App("shop"))
	at, quotes, broken := now, 0, false
	s := w.newSource(t, e, make([]byte, 32), func(c *attested.Config) {
		c.Clock = func() time.Time { return at }
		c.Quote = func(ctx context.Context, data [64]byte) ([]byte, error) {
			if quotes++; broken {
				return nil, errors.New("no device")
			}
			return e.Quote(ctx, data)
		}
	})
	for _, step := range []struct {
		after  time.Duration // the time since the previous step
		broken bool          // the device fails in this step
		quotes int           // the expected number of quote requests so far
	}{{0, false, 1}, {59 * time.Minute, false, 1}, {time.Minute, false, 2}, {time.Hour, true, 3}, {time.Second, true, 3}, {time.Minute, false, 4}, {time.Minute, false, 4}} {
		at, broken = at.Add(step.after), step.broken
		if raw, err := s.Document(t.Context()); err != nil || raw == nil || quotes != step.quotes {
			t.Errorf("%v later: %d quotes, want %d; %v", step.after, quotes, step.quotes, err)
		}
	}
	broken = true
	if _, err := w.newSource(t, e, make([]byte, 32), func(c *attested.Config) {
		c.Collateral = func(context.Context, []byte) (*attest.Collateral, error) { return nil, errors.New("no service") }
	}).Document(t.Context()); err == nil {
		t.Error("a document without collateral")
	}
	whole := attested.Config{
		Quote:      func(context.Context, [64]byte) ([]byte, error) { return nil, nil },
		Collateral: func(context.Context, []byte) (*attest.Collateral, error) { return nil, nil },
		KeyType:    "x25519", PublicKey: make([]byte, 32),
	}
	for what, drop := range map[string]func(*attested.Config){
		"Quote": func(c *attested.Config) { c.Quote = nil }, "Collateral": func(c *attested.Config) { c.Collateral = nil },
		"KeyType": func(c *attested.Config) { c.KeyType = "" }, "PublicKey": func(c *attested.Config) { c.PublicKey = nil },
	} {
		c := whole
		if _, err := attested.NewSource(c); err != nil {
			t.Fatal(err)
		}
		drop(&c)
		if _, err := attested.NewSource(c); err == nil {
			t.Errorf("NewSource accepted a Config without %s", what)
		}
	}
}

func FuzzVerify(f *testing.F) {
	w, app := newWorld(f), sim.App("shop")
	honest, err := w.newSource(f, w.launchEnclave(f, app), make([]byte, 32), nil).Document(f.Context())
	if err != nil {
		f.Fatal(err)
	}
	expect := w.expectImage(f, app)
	f.Add(honest)
	f.Add([]byte(`{"claviger_attestation":1}`))
	f.Fuzz(func(t *testing.T, raw []byte) {
		proof, err := attested.Verify(raw, expect)
		if err == nil && !bytes.Equal(proof.PublicKey, make([]byte, 32)) {
			t.Fatalf("another key is proved: %x", proof.PublicKey)
		}
	})
}

// EDG_EGO_PREMAIN marks a start through 'ego marblerun', where the host chooses the enclave's environment and files. Such an enclave must not
// attest a key.
func TestMarbleStartGetsNoSource(t *testing.T) {
	t.Setenv("EDG_EGO_PREMAIN", "0")
	if _, err := attested.NewSource(attested.Config{}); !errors.Is(err, startcheck.ErrMarbleRun) {
		t.Errorf("NewSource: %v, want ErrMarbleRun", err)
	}
}
