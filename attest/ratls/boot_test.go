package ratls

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// counted is a boot whose quotes are counted.
func (b *bed) counted(machine string, n *atomic.Int64) *Boot {
	boot, attest := b.boot(machine), b.attester(machine)
	boot.Attest = func(ctx context.Context, reportData [64]byte) (Evidence, error) {
		n.Add(1)
		return attest(ctx, reportData)
	}
	return boot
}

// One quote of each side serves all channels, and both learn who the other is. What changes from channel to channel goes
// along.
func TestBootServesAllChannels(t *testing.T) {
	t.Parallel()
	b := newBed(t)
	var ofClient, ofServer, completed atomic.Int64
	client, server := booted(b, clientConfig(b, "app"), "app"), booted(b, serverConfig(b, "node"), "node")
	client.Boot, server.Boot = b.counted("app", &ofClient), b.counted("node", &ofServer)
	server.Boot.Complete = func(_ context.Context, ev Evidence) (Evidence, error) {
		ev.Attachment = []byte{byte(completed.Add(1))}
		return ev, nil
	}
	for i := range byte(3) {
		c, s := meet(t, client, server)
		if c.err != nil || s.err != nil {
			t.Fatalf("client %v, server %v", c.err, s.err)
		}
		for _, conn := range []*Conn{c.conn, s.conn} {
			if p := conn.Peer(); p.Verified == nil || p.Verified.Claims().ReportData != p.ReportData {
				t.Errorf("%+v", p)
			}
		}
		if got := c.conn.Peer().Evidence.Attachment; len(got) != 1 || got[0] != i+1 {
			t.Errorf("attachment %x", got)
		}
	}
	if ofClient.Load() != 1 || ofServer.Load() != 1 {
		t.Errorf("%d quotes of the client, %d of the server", ofClient.Load(), ofServer.Load())
	}
}

// Whoever does not speak claviger/2, and whoever has another time, gets evidence for the channel.
func TestEvidenceForTheChannel(t *testing.T) {
	t.Parallel()
	b := newBed(t)
	for name, change := range map[string]func(c *Config){
		"an older client":                  func(c *Config) { c.Fresh = c.Protocols },
		"a clock that is a day behind":     func(c *Config) { c.Clock = func() time.Time { return instant.Add(-24 * time.Hour) } },
		"a clock that is an hour ahead":    func(c *Config) { c.Clock = func() time.Time { return instant.Add(time.Hour) } },
		"a client without evidence of its": func(c *Config) { c.Boot = nil; c.Fresh = c.Protocols },
	} {
		var quotes atomic.Int64
		server, client := booted(b, serverConfig(b, "node"), "node"), booted(b, clientConfig(b, "app"), "app")
		server.Boot, server.PeerOptional = b.counted("node", &quotes), true
		client.Boot.Clock = nil // it dates by the clock of its own, which the change may move
		change(client)
		if client.Boot != nil {
			client.Boot.Clock = client.Clock
		}
		for range 2 {
			if c, s := meet(t, client, server); c.err != nil || s.err != nil {
				t.Errorf("%s: client %v, server %v", name, c.err, s.err)
			}
		}
		if n := quotes.Load(); n < 2 {
			t.Errorf("%s: %d quotes", name, n)
		}
	}
}

// A quote is renewed before it is too old, and nobody waits for that; after a long silence everybody waits for one quote.
func TestBootIsRenewed(t *testing.T) {
	t.Parallel()
	b := newBed(t)
	synctest.Test(t, func(t *testing.T) {
		var quotes atomic.Int64
		var fails atomic.Bool
		attest := b.attester("app")
		boot := &Boot{Attest: func(ctx context.Context, reportData [64]byte) (Evidence, error) {
			time.Sleep(time.Second) // a TDX guest under Linux
			quotes.Add(1)
			if fails.Load() {
				return Evidence{}, errors.New("no quotes today")
			}
			return attest(ctx, reportData)
		}}
		show := func(waits time.Duration, made int64) {
			t.Helper()
			start := time.Now()
			var wg sync.WaitGroup
			for range 5 {
				wg.Go(func() {
					if _, ok, err := boot.show(t.Context(), [64]byte{}, time.Now()); err != nil || !ok {
						t.Error(ok, err)
					}
				})
			}
			wg.Wait()
			if took := time.Since(start); took != waits {
				t.Errorf("waited %v, want %v", took, waits)
			}
			time.Sleep(2 * time.Second)
			if n := quotes.Load(); n != made {
				t.Errorf("%d quotes, want %d", n, made)
			}
		}
		show(time.Second, 1)
		time.Sleep(renewAfter - 10*time.Second)
		show(0, 1)
		time.Sleep(10 * time.Second)
		show(0, 2) // the old one serves meanwhile
		fails.Store(true)
		time.Sleep(renewAfter)
		show(0, 3)
		show(0, 3) // not at every channel
		time.Sleep(renewPause)
		show(0, 4)
		fails.Store(false)
		time.Sleep(useUntil)
		show(time.Second, 5)
		fails.Store(true)
		time.Sleep(useUntil)
		if _, _, err := boot.show(t.Context(), [64]byte{}, time.Now()); err == nil {
			t.Error("shown without a quote")
		}
		hurried, cancel := context.WithTimeout(t.Context(), time.Millisecond)
		defer cancel()
		if _, _, err := boot.show(hurried, [64]byte{}, time.Now()); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("waits for longer than it may: %v", err)
		}
		time.Sleep(time.Minute) // what has begun ends
	})
}

// How old a boot's quote may be, to the second: for the enclave that shows it, by its peer's clock, and for the peer.
func TestAgeOfABootsQuote(t *testing.T) {
	t.Parallel()
	b := newBed(t)
	const s = time.Second
	for age, want := range map[time.Duration]struct{ kept, shown, taken bool }{
		-BootSkew - s: {false, false, false}, -BootSkew: {false, false, true},
		time.Minute - BootSkew - s: {false, false, true}, time.Minute - BootSkew: {false, true, true},
		-time.Minute: {false, true, true}, -time.Minute + s: {true, true, true},
		useUntil - s: {true, true, true}, useUntil: {false, true, true}, useUntil + s: {false, false, true},
		MaxBootAge: {false, false, true}, MaxBootAge + s: {false, false, false},
	} {
		now := instant
		boot := &Boot{Attest: b.attester("app"), Clock: func() time.Time { return now }}
		digest := [64]byte{1}
		f, ok, err := boot.show(t.Context(), digest, now)
		if err != nil || !ok {
			t.Fatal(ok, err)
		}
		if _, err := f.checkBoot(digest, instant.Add(age)); (err == nil) != want.taken {
			t.Errorf("age %v: a peer says %v", age, err)
		}
		if _, ok, err := boot.show(t.Context(), digest, instant.Add(age)); err != nil || ok != want.shown {
			t.Errorf("age %v by the peer's clock: shown %t, %v", age, ok, err)
		}
		if age > renewAfter { // then the next quote is made in the background, too
			boot.failed = instant.Add(age)
		}
		now = instant.Add(age)
		d, err := boot.current(t.Context())
		if err != nil || d.made.Equal(instant) != want.kept {
			t.Errorf("age %v by its own clock: the quote of %v, %v", age, d.made, err)
		}
	}
}

// Evidence for one channel is completed like that of a boot.
func TestEvidenceForTheChannelIsCompleted(t *testing.T) {
	t.Parallel()
	gone := errors.New("quoting enclave is gone")
	for _, fails := range []error{nil, gone} {
		boot := &Boot{Attest: func(context.Context, [64]byte) (Evidence, error) { return Evidence{Quote: []byte{1}}, fails },
			Complete: func(_ context.Context, ev Evidence) (Evidence, error) { ev.Attachment = []byte{2}; return ev, nil }}
		if ev, err := boot.forChannel(t.Context(), [64]byte{}); !errors.Is(err, fails) || err == nil && len(ev.Attachment) != 1 {
			t.Errorf("%+v, %v", ev, err)
		}
	}
}

// Each part of a boot's signature is malformed without a quote, also where nobody has to attest.
func TestBootsSignatureNeedsAQuote(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		frame datedFrame
		want  error
	}{"nothing": {datedFrame{}, nil}, "key": {datedFrame{Key: []byte{1}}, ErrFrame}, "date": {datedFrame{Made: 1}, ErrFrame}, "signature": {datedFrame{Signature: []byte{1}}, ErrFrame}} {
		if _, err := new(handshake).judge(t.Context(), c.frame, false, false); !errors.Is(err, c.want) {
			t.Errorf("%s: %v, want %v", name, err, c.want)
		}
	}
}

func TestBootNeedsAttest(t *testing.T) {
	t.Parallel()
	b := newBed(t)
	c := booted(b, clientConfig(b, "app"), "app")
	c.Boot = &Boot{}
	if _, err := Client(t.Context(), dial(t, loopback(t).Addr().String()), c); !errors.Is(err, ErrConfig) {
		t.Error(err)
	}
}

// A server whose quotes are in demand says so, and says it in a way that clients of every release take for passing trouble.
func TestBusyIsSaid(t *testing.T) {
	t.Parallel()
	b := newBed(t)
	server := serverConfig(b, "node")
	server.Attest = func(context.Context, [64]byte) (Evidence, error) {
		return Evidence{}, fmt.Errorf("%w: 9 before", ErrBusy)
	}
	c, s := meet(t, clientConfig(b, "app"), server)
	wantRefusal(t, s, c, ErrBusy, CodeInternal)
	if !strings.Contains(c.err.Error(), "busy") {
		t.Errorf("the client is told %v", c.err)
	}
}
