package ratls

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/attest"
)

// fromAddress is a connection with a chosen remote address.
type fromAddress struct {
	net.Conn
	remote string
}

type textAddr string

func (a textAddr) Network() string { return "tcp" }
func (a textAddr) String() string  { return string(a) }

func (c fromAddress) RemoteAddr() net.Addr { return textAddr(c.remote) }

func (p *pipes) connectFrom(remote string) net.Conn {
	near, far := net.Pipe()
	p.conns <- fromAddress{near, remote}
	return far
}

// refusals collects what a listener reports.
type refusals struct {
	mu   sync.Mutex
	list []error
}

func (r *refusals) recordRefusal(_ net.Addr, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.list = append(r.list, err)
}

func (r *refusals) countMatching(target error) (n int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, err := range r.list {
		if errors.Is(err, target) {
			n++
		}
	}
	return n
}

// withValidClock sets a clock at which the certificates are valid, since synctest's clock starts in the year 2000.
func withValidClock(c *KeyBoundConfig) *KeyBoundConfig {
	c.Time = func() time.Time { return time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC) }
	return c
}

// acceptAndClose accepts and closes until the listener ends.
func acceptAndClose(l net.Listener) {
	for {
		c, err := l.Accept()
		if err != nil {
			return
		}
		go c.Close()
	}
}

// One address floods the listener with silent connections. In both modes, a client at another address is served without delay.
func TestOneAddressCannotTakeAllHandshakes(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	for mode, start := range map[string]func(net.Listener, *refusals) net.Listener{
		"channel-bound": func(inner net.Listener, r *refusals) net.Listener {
			cfg := serverConfig(b, "node")
			cfg.MaxHandshakes, cfg.OnRefused = 8, r.recordRefusal
			return NewListener(inner, cfg)
		},
		"key-bound": func(inner net.Listener, r *refusals) net.Listener {
			cfg := withValidClock(keyConfig(b, "node"))
			cfg.MaxHandshakes, cfg.OnRefused = 8, r.recordRefusal
			return must(NewKeyBoundListener(context.Background(), inner, cfg))
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			inner, r := newPipes(), &refusals{}
			l := start(inner, r)
			go acceptAndClose(l)
			const flood = 50
			for range flood {
				go io.Copy(io.Discard, inner.connectFrom("203.0.113.7:4000"))
			}
			synctest.Wait()
			if got, want := r.countMatching(ErrCrowded), flood-4*8; got != want {
				t.Errorf("%s: %d of %d connections were refused at once, want %d", mode, got, flood, want)
			}
			begin := time.Now()
			far := inner.connectFrom("198.51.100.1:4000")
			var err error
			if mode == "channel-bound" {
				_, err = Client(context.Background(), far, clientConfig(b, "app"))
			} else {
				_, err = must(newKeyBound(context.Background(), withValidClock(keyConfig(b, "app")), RoleClient)).runHandshake(context.Background(), far)
			}
			if err != nil || time.Since(begin) != 0 {
				t.Errorf("%s: an honest peer at another address, after %v: %v", mode, time.Since(begin), err)
			}
			// The address has two handshake slots. Those connections end after the TLS timeout, and the queued ones time out later.
			time.Sleep(DefaultTLSTimeout)
			synctest.Wait()
			if got := r.countMatching(ErrTimeout); got != 2 {
				t.Errorf("%s: %d silent connections timed out after %v, want the 2 of one address", mode, got, DefaultTLSTimeout)
			}
			time.Sleep(DefaultHandshakeTimeout + DefaultTLSTimeout)
			synctest.Wait()
			if got := r.countMatching(ErrTimeout); got != 4*8 {
				t.Errorf("%s: %d silent connections timed out in the end, want %d", mode, got, 4*8)
			}
			l.Close()
		})
	}
}

// Sending the ClientHello byte by byte does not extend the TLS timeout.
func TestSlowClientHello(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	synctest.Test(t, func(t *testing.T) {
		near, far := net.Pipe()
		go io.Copy(io.Discard, far)
		var peer sync.WaitGroup
		peer.Go(func() {
			for _, c := range []byte{22, 3, 1, 2, 0, 1, 0, 1, 252, 3, 3} {
				time.Sleep(400 * time.Millisecond)
				if _, err := far.Write([]byte{c}); err != nil {
					return
				}
			}
		})
		cfg := serverConfig(b, "node")
		cfg.TLSTimeout = 3 * time.Second
		start := time.Now()
		if _, err := Server(context.Background(), near, cfg); !errors.Is(err, ErrTimeout) || time.Since(start) != cfg.TLSTimeout {
			t.Errorf("after %v: got %v, want ErrTimeout after %v", time.Since(start), err, cfg.TLSTimeout)
		}
		far.Close()
		peer.Wait()
	})
}

// The time that our Verify takes, for example to fetch collateral, does not count against the peer's TLS timeout.
func TestVerifyMayTakeLongerThanTLS(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	synctest.Test(t, func(t *testing.T) {
		inner, r := newPipes(), &refusals{}
		cfg := serverConfig(b, "node")
		cfg.OnRefused = r.recordRefusal
		cfg.Verify = func(ctx context.Context, h Hello, ev Evidence) (*attest.Verified, error) {
			time.Sleep(5 * time.Second)
			return b.verifyEvidence(ctx, h, ev)
		}
		l := NewListener(inner, cfg)
		go acceptAndClose(l)
		if _, err := Client(context.Background(), inner.connectPipe(), clientConfig(b, "app")); err != nil {
			t.Error("channel-bound:", err)
		}
		l.Close()

		inner = newPipes()
		key := withValidClock(keyConfig(b, "node"))
		key.OnRefused = r.recordRefusal
		key.Verify = func(ctx context.Context, h KeyBoundHello, quote []byte) (*attest.Verified, error) {
			time.Sleep(5 * time.Second)
			return b.keyVerify(ctx, h, quote)
		}
		k := must(NewKeyBoundListener(context.Background(), inner, key))
		accepted := make(chan error, 1)
		go func() {
			c, err := k.Accept()
			if err == nil {
				c.Close()
			}
			accepted <- err
		}()
		c, err := must(newKeyBound(context.Background(), withValidClock(keyConfig(b, "app")), RoleClient)).runHandshake(context.Background(), inner.connectPipe())
		if err != nil {
			t.Error("key-bound:", err)
		} else {
			go io.Copy(io.Discard, c)
			if err := <-accepted; err != nil {
				t.Error("key-bound:", err)
			}
		}
		k.Close()
		if len(r.list) != 0 {
			t.Errorf("refused: %v", r.list)
		}
	})
}

func TestSourceKey(t *testing.T) {
	t.Parallel()
	for in, want := range map[string]string{
		"203.0.113.7:1":               "203.0.113.7",
		"203.0.113.7:65535":           "203.0.113.7",
		"[::ffff:203.0.113.7]:1":      "203.0.113.7",
		"[2001:db8:1:2:3:4:5:6]:1":    "2001:db8:1:2::/64",
		"[2001:db8:1:2:ffff::1]:9":    "2001:db8:1:2::/64",
		"[2001:db8:1:3::1]:1":         "2001:db8:1:3::/64",
		"[fe80::1%eth0]:1":            "fe80::/64",
		"pipe":                        "pipe",
		"":                            "",
		"host.example:443":            "host.example:443",
		"[2001:db8:1:2:3:4:5:6%x]:77": "2001:db8:1:2::/64",
	} {
		if got := sourceKey(textAddr(in), 64); got != want {
			t.Errorf("%q: %q, want %q", in, got, want)
		}
	}
	if got := sourceKey(nil, 64); got != "" {
		t.Errorf("no address: %q", got)
	}
}

// stallingConn is a client that sends limit bytes, and then nothing until it is closed.
type stallingConn struct {
	net.Conn
	limit int
	sent  *atomic.Int64
}

func (c *stallingConn) Write(b []byte) (int, error) {
	for part := range slices.Chunk(b, 1<<10) {
		c.limit -= len(part)
		if c.limit < 0 {
			break
		}
		n, err := c.Conn.Write(part)
		c.sent.Add(int64(n))
		if err != nil {
			return 0, err
		}
	}
	return len(b), nil
}

// clientWithLargeEvidence attaches almost as much as a frame may carry.
func clientWithLargeEvidence(b *fixture) *Config {
	cfg := clientConfig(b, "app")
	produce := cfg.Attest
	cfg.Attest = func(ctx context.Context, reportData [64]byte) (Evidence, error) {
		ev, err := produce(ctx, reportData)
		ev.Attachment = make([]byte, MaxEvidence-ev.size())
		return ev, err
	}
	return cfg
}

// Strangers begin the largest frames, and never finish them. However many handshakes a listener runs, it buffers few such frames, and
// still serves ordinary clients. One address cannot keep another one's large evidence out.
func TestLargeHandshakesShareAFewSlots(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	const strangers = 24
	for name, test := range map[string]struct {
		addresses int
		wantLarge int
		honest    *Config
	}{
		"one address":    {1, minLargeHandshakes / 4, clientWithLargeEvidence(b)},
		"many addresses": {strangers, minLargeHandshakes, clientConfig(b, "app")},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				inner := newPipes()
				cfg := serverConfig(b, "node")
				cfg.MaxHandshakes = 192
				l := NewListener(inner, cfg)
				defer l.Close()
				go acceptAndClose(l)

				var sent atomic.Int64
				for i := range strangers {
					conn := inner.connectFrom(fmt.Sprintf("192.0.2.%d:1", i%test.addresses))
					go Client(t.Context(), &stallingConn{Conn: conn, limit: MaxEvidence, sent: &sent}, clientWithLargeEvidence(b))
				}
				synctest.Wait()
				want := test.wantLarge*MaxEvidence + (strangers-test.wantLarge)*smallHandshake
				if got := int(sent.Load()); got > want || got < want*9/10 {
					t.Errorf("the listener has read %d bytes from strangers, want almost %d", got, want)
				}

				began := time.Now()
				c, err := Client(t.Context(), inner.connectFrom("198.51.100.1:1"), test.honest)
				if err != nil {
					t.Fatalf("the honest client: %v", err)
				}
				if waited := time.Since(began); waited != 0 {
					t.Errorf("the honest client has waited for %v", waited)
				}
				c.NetConn().Close()
				time.Sleep(2 * DefaultHandshakeTimeout) // the strangers give up

				c, err = Client(t.Context(), inner.connectFrom("192.0.2.0:1"), clientWithLargeEvidence(b))
				if err != nil {
					t.Fatalf("large evidence after the flood: %v", err)
				}
				c.NetConn().Close()
			})
		})
	}
}
