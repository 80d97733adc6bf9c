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
	"github.com/claviger/claviger/internal/httpserver"
	"github.com/claviger/claviger/internal/pause"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// A slow client stalls after this many bytes.
const (
	silent     = 0
	afterTLS   = 4 << 10
	after32KiB = 40 << 10
	afterSmall = smallHandshake + 8<<10
)

var (
	apiLimits  = handshakeLimits{handshakes: httpserver.APIHandshakes, perAddress: httpserver.APIHandshakesPerAddress}
	peerLimits = handshakeLimits{} // the defaults
	fewSlots   = handshakeLimits{handshakes: 12, perAddress: 8}
)

// crowdedListener is an in-memory listener in fake time, with its clients.
type crowdedListener struct {
	*testing.T
	fixture  *fixture
	inner    *pipes
	refusals refusals
	ctx      context.Context
	clients  sync.WaitGroup
}

func withCrowdedListener(t *testing.T, b *fixture, limits handshakeLimits, test func(*crowdedListener)) {
	synctest.Test(t, func(t *testing.T) {
		ctx, stop := context.WithCancel(t.Context())
		c := &crowdedListener{T: t, fixture: b, inner: newPipes(), ctx: ctx}
		c.inner.conns = make(chan net.Conn, 4096) // the kernel's backlog
		cfg := serverConfig(b, "node")
		cfg.MaxHandshakes = limits.handshakes
		cfg.MaxPerAddress = limits.perAddress
		cfg.OnRefused = c.refusals.recordRefusal
		l := NewListener(c.inner, cfg)
		go acceptAndClose(l)
		defer l.Close()
		defer c.clients.Wait()
		defer stop()
		test(c)
	})
}

// clientWith returns a client whose evidence takes the given time, and is padded to the given size.
func (c *crowdedListener) clientWith(quoteTime time.Duration, size int) *Config {
	cfg := clientConfig(c.fixture, "app")
	produce := cfg.Attest
	cfg.Attest = func(ctx context.Context, reportData [64]byte) (Evidence, error) {
		time.Sleep(quoteTime)
		ev, err := produce(ctx, reportData)
		ev.Attachment = make([]byte, max(size-ev.size(), 0))
		return ev, err
	}
	return cfg
}

// startStalled starts n clients that stall, and connect again whenever the listener has closed their connection.
func (c *crowdedListener) startStalled(n int, address func(i int) string, stallAfter int) {
	for i := range n {
		c.clients.Go(func() {
			for ; c.ctx.Err() == nil; pause.For(c.ctx, 100*time.Millisecond) {
				conn := c.inner.connectFrom(address(i))
				stop := context.AfterFunc(c.ctx, func() { conn.Close() })
				if stallAfter == silent {
					io.Copy(io.Discard, conn)
				} else {
					Client(c.ctx, &stallingConn{Conn: conn, limit: stallAfter, sent: new(atomic.Int64)}, c.clientWith(0, 2*stallAfter))
				}
				stop()
			}
		})
	}
	synctest.Wait()
}

// startHonest starts a client whose first handshake must succeed within the given time.
func (c *crowdedListener) startHonest(done *sync.WaitGroup, address string, cfg *Config, within time.Duration) {
	conn := c.inner.connectFrom(address)
	done.Go(func() {
		defer conn.Close()
		began := time.Now()
		if _, err := Client(c.ctx, conn, cfg); err != nil {
			c.Errorf("the honest client at %s, after %v: %v", address, time.Since(began), err)
		} else if took := time.Since(began); took > within {
			c.Errorf("the honest client at %s took %v, want at most %v", address, took, within)
		}
	})
	synctest.Wait()
}

// spreadOver numbers the addresses of clients from 1 to n, in turn.
func spreadOver(n int, format string) func(int) string {
	return func(i int) string { return fmt.Sprintf(format, 1+i%n) }
}

const (
	stalledIPv4 = "192.0.2.%d:1"
	gateway     = "203.0.113.7:1"
)

type crowd struct {
	name            string
	limits          handshakeLimits
	addresses, each int
	stallAfter      int
	evidence        int // of the honest clients, in bytes
	wait            time.Duration
}

// checkHonestClients lets clients at other addresses arrive one by one, while the crowd stalls.
func (cr crowd) checkHonestClients(t *testing.T, b *fixture, count int) {
	withCrowdedListener(t, b, cr.limits, func(c *crowdedListener) {
		c.startStalled(cr.addresses*cr.each, spreadOver(cr.addresses, stalledIPv4), cr.stallAfter)
		var honest sync.WaitGroup
		for i := range count {
			time.Sleep(1013 * time.Millisecond)
			c.startHonest(&honest, fmt.Sprintf("198.51.100.%d:1", i), c.clientWith(0, cr.evidence), cr.wait)
		}
		honest.Wait()
	})
}

// The listeners have the limits of a node, and the stalled clients time out and return at least once.
func TestSlowClientsLeaveRoomForOthers(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	b := newFixture(t)
	for _, cr := range []crowd{
		{name: "API, one address", limits: apiLimits, addresses: 1, each: 200, stallAfter: afterTLS},
		{name: "API, silent", limits: apiLimits, addresses: 2, each: 96, stallAfter: silent, wait: evictionDelay},
		{name: "API, full queue", limits: apiLimits, addresses: 2, each: 600, stallAfter: silent, wait: evictionDelay},
		{name: "API, after TLS", limits: apiLimits, addresses: 2, each: 96, stallAfter: afterTLS, wait: evictionDelay},
		{name: "API, after 32 KiB", limits: apiLimits, addresses: 4, each: 2, stallAfter: after32KiB, evidence: 56 << 10},
		{name: "API, large", limits: apiLimits, addresses: 4, each: 2, stallAfter: afterSmall, evidence: afterSmall, wait: evictionDelay},
		{name: "peer, after TLS", limits: peerLimits, addresses: 4, each: 16, stallAfter: afterTLS, wait: evictionDelay},
		{name: "peer, silent", limits: peerLimits, addresses: 2, each: 600, stallAfter: silent},
		{name: "peer, silent in all slots", limits: peerLimits, addresses: 4, each: 300, stallAfter: silent, wait: evictionDelay},
		{name: "peer, after 32 KiB", limits: peerLimits, addresses: 4, each: 2, stallAfter: after32KiB, evidence: 56 << 10},
		{name: "peer, large", limits: peerLimits, addresses: 4, each: 16, stallAfter: afterSmall, evidence: afterSmall, wait: 2 * evictionDelay},
	} {
		t.Run(cr.name, func(t *testing.T) { cr.checkHonestClients(t, b, 12) })
	}
}

func TestEachLimitIsSharedAmongAddresses(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	for _, cr := range []crowd{
		{name: "handshakes", limits: fewSlots, addresses: 2, each: 8, stallAfter: afterTLS, wait: evictionDelay},
		{name: "queue", limits: fewSlots, addresses: 2, each: 100, stallAfter: silent, wait: evictionDelay},
		{name: "large", limits: fewSlots, addresses: 4, each: 2, stallAfter: afterSmall, evidence: afterSmall, wait: evictionDelay},
		{name: "room for evidence", limits: fewSlots, addresses: 8, each: 1, stallAfter: afterSmall, evidence: 56 << 10},
	} {
		t.Run(cr.name, func(t *testing.T) { cr.checkHonestClients(t, b, 2) })
	}
}

func TestKeyBoundListenerIsSharedAmongAddresses(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	synctest.Test(t, func(t *testing.T) {
		inner := newPipes()
		cfg := withValidClock(keyConfig(b, "node"))
		cfg.MaxHandshakes = 8
		l := must(NewKeyBoundListener(t.Context(), inner, cfg))
		defer l.Close()
		go acceptAndClose(l)
		for i := range 64 {
			go io.Copy(io.Discard, inner.connectFrom(fmt.Sprintf(stalledIPv4, i%4)))
		}
		synctest.Wait()
		began := time.Now()
		client := must(newKeyBound(t.Context(), withValidClock(keyConfig(b, "app")), RoleClient))
		conn := inner.connectFrom(gateway)
		defer conn.Close()
		if _, err := client.runHandshake(t.Context(), conn); err != nil || time.Since(began) != evictionDelay {
			t.Errorf("the honest client, after %v: %v; want success after %v", time.Since(began), err, evictionDelay)
		}
	})
}

// An IPv6 client chooses its address within a /64, and a site within a /48.
func TestIPv6PrefixCountsAsOneSource(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	for name, test := range map[string]struct {
		stalled func(int) string
		honest  string
		wait    time.Duration
	}{
		"addresses of one /64": {spreadOver(24, "[2001:db8:1:1::%d]:1"), "[2001:db8:1:2::1]:1", 0},
		"many /64 of one /48":  {spreadOver(24, "[2001:db8:1:%d::1]:1"), "[2001:db8:2:1::1]:1", evictionDelay},
		"within the same /48":  {spreadOver(2, "[2001:db8:1:%d::1]:1"), "[2001:db8:1:9::1]:1", evictionDelay},
	} {
		t.Run(name, func(t *testing.T) {
			withCrowdedListener(t, b, fewSlots, func(c *crowdedListener) {
				c.startStalled(24, test.stalled, afterTLS)
				var honest sync.WaitGroup
				c.startHonest(&honest, test.honest, c.clientWith(0, 0), test.wait)
				honest.Wait()
			})
		})
	}
}

// Each client needs three seconds for its quote, and there are up to three times as many as can run. None loses its handshake.
func TestFleetWithSlowQuotesEvictsNobody(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	const quoteTime = 3 * time.Second
	for name, address := range map[string]func(int) string{
		"one gateway":                spreadOver(1, "203.0.113.%d:1"),
		"two gateways":               func(i int) string { return fmt.Sprintf("203.0.113.%d:1", i/12) },
		"an address each":            spreadOver(24, "203.0.113.%d:1"),
		"one /64":                    spreadOver(24, "[2001:db8:1:1::%d]:1"),
		"a /64 each, within one /48": spreadOver(24, "[2001:db8:1:%d::1]:1"),
	} {
		t.Run(name, func(t *testing.T) {
			withCrowdedListener(t, b, fewSlots, func(c *crowdedListener) {
				var fleet sync.WaitGroup
				for i := range 3 * fewSlots.perAddress {
					c.startHonest(&fleet, address(i), c.clientWith(quoteTime, 0), 3*quoteTime)
				}
				fleet.Wait()
			})
		})
	}
}

func TestFleetWithSlowQuotesStartsBesideStalledClients(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	const quoteTime = 2 * time.Second
	withCrowdedListener(t, newFixture(t), apiLimits, func(c *crowdedListener) {
		c.startStalled(2*96, spreadOver(2, stalledIPv4), afterTLS)
		var fleet sync.WaitGroup
		for range 150 { // the gateway obtains a fifth of the slots, so it needs four rounds
			c.startHonest(&fleet, gateway, c.clientWith(quoteTime, 0), evictionDelay+4*quoteTime)
		}
		fleet.Wait()
	})
}

// Other addresses take slots from the gateway, give them back, and take them again, for as long as its quotes take.
func TestRepeatedEvictionsSpareTheOldestHandshakes(t *testing.T) {
	t.Parallel()
	const quoteTime = 8 * time.Second
	withCrowdedListener(t, newFixture(t), handshakeLimits{handshakes: 8, perAddress: 8}, func(c *crowdedListener) {
		var honest sync.WaitGroup
		for range 4 {
			c.startHonest(&honest, gateway, c.clientWith(quoteTime, 0), quoteTime)
		}
		c.startStalled(8, func(int) string { return gateway }, afterTLS)
		for i := range 7 {
			c.startHonest(&honest, fmt.Sprintf("198.51.100.%d:1", i), c.clientWith(0, 0), evictionDelay)
			time.Sleep(time.Second)
		}
		honest.Wait()
		if got := c.refusals.countMatching(errEvicted); got != 7 {
			c.Errorf("%d evictions, want 7", got)
		}
	})
}

func TestHonestClientAtTheAddressOfStalledOnes(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	atGateway := func(int) string { return gateway }
	t.Run("is not evicted before them", func(t *testing.T) {
		withCrowdedListener(t, b, fewSlots, func(c *crowdedListener) {
			const quoteTime = 3 * time.Second
			c.startStalled(7, atGateway, afterTLS)
			c.startStalled(4, spreadOver(1, stalledIPv4), afterTLS)
			var honest sync.WaitGroup
			c.startHonest(&honest, gateway, c.clientWith(quoteTime, 0), quoteTime)
			for i := range 3 {
				c.startHonest(&honest, fmt.Sprintf("198.51.100.%d:1", i), c.clientWith(quoteTime, 0), evictionDelay+quoteTime)
			}
			honest.Wait()
			if got := c.refusals.countMatching(errEvicted); got != 3 {
				c.Errorf("%d evictions, want 3", got)
			}
		})
	})
	t.Run("gets its turn when they time out", func(t *testing.T) {
		withCrowdedListener(t, b, fewSlots, func(c *crowdedListener) {
			c.startStalled(fewSlots.perAddress, atGateway, afterTLS)
			time.Sleep(2 * time.Second)
			var honest sync.WaitGroup
			c.startHonest(&honest, gateway, c.clientWith(0, 0), DefaultHandshakeTimeout-2*time.Second+refusalGrace)
			honest.Wait()
		})
	})
}

func TestEvictedHolderKeepsItsSlotUntilItHasStopped(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		pool := newSlotPool(2, 2)
		ctx, evict := context.WithCancelCause(t.Context())
		releaseFirst := must(pool.acquire(t.Context(), newApplicant(textAddr("a"), nil)))
		releaseVictim := must(pool.acquire(ctx, newApplicant(textAddr("a"), evict)))
		var served atomic.Bool
		go func() {
			must(pool.acquire(t.Context(), newApplicant(textAddr("b"), nil)))()
			served.Store(true)
		}()
		time.Sleep(time.Minute)
		if cause := context.Cause(ctx); !errors.Is(cause, ErrCrowded) {
			t.Errorf("the victim's cause = %v, want ErrCrowded", cause)
		}
		if served.Load() {
			t.Error("three claims have used two slots")
		}
		releaseVictim()
		synctest.Wait()
		if !served.Load() {
			t.Error("the victim's slot has not passed on")
		}
		releaseFirst()
		if n := len(pool.holders) + len(pool.waiters) + len(pool.byAddress) + len(pool.byNetwork); n != 0 {
			t.Errorf("an idle pool has %d entries", n)
		}
	})
}

// No address has too much, so further connections stay in the kernel's backlog instead of being refused.
func TestFullQueueOfDistinctAddressesRefusesNobody(t *testing.T) {
	t.Parallel()
	withCrowdedListener(t, newFixture(t), handshakeLimits{handshakes: 1}, func(c *crowdedListener) {
		const quoteTime = 600 * time.Millisecond
		var fleet sync.WaitGroup
		for i := range 12 {
			c.startHonest(&fleet, fmt.Sprintf("203.0.113.%d:1", i), c.clientWith(quoteTime, 0), 12*quoteTime)
		}
		if len(c.inner.conns) == 0 {
			c.Error("the backlog is empty, so the queue was not full")
		}
		fleet.Wait()
	})
}

func TestFreeSlotGoesToTheAddressWithTheFewest(t *testing.T) {
	t.Parallel()
	pool := newSlotPool(2, 2)
	claimFor := func(address string) *claim { return pool.addClaim(newApplicant(textAddr(address), nil)) }
	first := claimFor("a")
	claimFor("a")
	earlier := claimFor("a")
	later := claimFor("b")
	pool.release(first)
	if !slices.Contains(pool.holders, later) {
		t.Error("the address without a slot still waits")
	}
	if !slices.Contains(pool.waiters, earlier) {
		t.Error("the address with a slot has got another")
	}
}

// lateClosingListener delays the end of its connections, as a busy scheduler does.
type lateClosingListener struct{ net.Listener }

func (l lateClosingListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	return lateClosingConn{conn}, err
}

type lateClosingConn struct{ net.Conn }

func (c lateClosingConn) Close() error {
	time.Sleep(100 * time.Millisecond)
	return c.Conn.Close()
}

// Verify fails if its context ends while it waits for collateral. A client would take that failure as a final verdict.
func TestInterruptedVerificationIsNoVerdict(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	for name, interrupt := range map[string]func(*pipes, *Listener){
		"eviction": func(inner *pipes, _ *Listener) { go io.Copy(io.Discard, inner.connectFrom("198.51.100.1:1")) },
		"timeout":  func(*pipes, *Listener) {},
		"stop":     func(_ *pipes, l *Listener) { l.Close() },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cfg := serverConfig(b, "node")
				cfg.MaxHandshakes = 2
				cfg.MaxPerAddress = 2
				cfg.HandshakeTimeout = DefaultHandshakeTimeout / 2 // the client waits longer
				cfg.Verify = func(ctx context.Context, _ Hello, _ Evidence) (*attest.Verified, error) {
					<-ctx.Done()
					time.Sleep(time.Millisecond)
					return nil, errors.New("no collateral")
				}
				inner := newPipes()
				l := NewListener(lateClosingListener{inner}, cfg)
				defer l.Close()
				var clients sync.WaitGroup
				for range cfg.MaxHandshakes {
					conn := inner.connectFrom(gateway)
					clients.Go(func() {
						_, err := Client(t.Context(), conn, clientConfig(b, "app"))
						if r, ok := errors.AsType[*RefusedError](err); err == nil || (ok && r.Code != CodeInternal) {
							t.Errorf("the client got %v, want a failure that it may retry", err)
						}
					})
				}
				synctest.Wait()
				interrupt(inner, l)
				clients.Wait()
			})
		})
	}
}
