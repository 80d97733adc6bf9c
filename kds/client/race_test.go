package client

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/internal/pause"
	"github.com/claviger/claviger/kds/api"
)

func delayBy(d time.Duration) func(context.Context) error {
	return func(ctx context.Context) error { return pause.For(ctx, d) }
}

func TestALateAnswerCostsASecond(t *testing.T) {
	inSite(t, func(s *site) {
		a, b := s.startNode("a:1"), s.startNode("b:1")
		c := s.newClient([]string{"a:1", "b:1"}, func(c *Config) { c.NoMembers = true })
		if _, err := s.keyWithin(c, time.Minute); err != nil || b.service.countCalls() != 0 {
			s.Fatalf("a prompt answer: got %v, and %d other requests; want success and none", err, b.service.countCalls())
		}
		a.setRequestHook(delayBy(time.Hour))
		if took, err := s.keyWithin(c, 2*time.Second); err != nil || took != firstHedgeDelay {
			s.Errorf("beside a frozen node: got %v after %v, want a key after %v", err, took, firstHedgeDelay)
		}
		if !c.endpoints.silent["a:1"] || c.endpoints.preferred != "b:1" {
			s.Errorf("the slow node is not avoided: %+v", c.endpoints)
		}
		a.setRequestHook(delayBy(3 * time.Second))
		b.setRequestHook(delayBy(time.Hour))
		if took, err := s.keyWithin(c, time.Minute); err != nil || took != 3*time.Second {
			s.Errorf("the first attempt did not go on: got %v after %v, want a key after 3s", err, took)
		}
	})
}

// A client stops hedging while that does not help, and starts again when the overload is over.
func TestHedgingFollowsAnOverload(t *testing.T) {
	for name, endOverload := range map[string]func(*site, *Client){
		"after a quick answer": func(s *site, c *Client) { _, _ = s.keyWithin(c, time.Minute) },
		"after a pause":        func(*site, *Client) { time.Sleep(hedgeHalfLife) },
	} {
		t.Run(name, func(t *testing.T) {
			inSite(t, func(s *site) {
				a, b := s.startNode("a:1"), s.startNode("b:1")
				c := s.newClient([]string{"a:1", "b:1"}, func(c *Config) {
					c.NoMembers = true
					c.AttemptTimeout = DefaultAttemptTimeout
				})
				a.setRequestHook(delayBy(1200 * time.Millisecond))
				b.setRequestHook(delayBy(1200 * time.Millisecond))
				for range 10 {
					if _, err := s.keyWithin(c, time.Minute); err != nil {
						s.Fatal(err)
					}
				}
				if hedged := b.service.countCalls(); hedged != 1 {
					s.Errorf("%d of 10 calls were hedged, want only the first", hedged)
				}

				a.setRequestHook(delayBy(0))
				b.setRequestHook(delayBy(0))
				endOverload(s, c)
				a.setRequestHook(delayBy(time.Hour))
				if took, err := s.keyWithin(c, time.Minute); err != nil || took != firstHedgeDelay {
					s.Errorf("beside a frozen node: got %v after %v, want a key after %v", err, took, firstHedgeDelay)
				}
			})
		})
	}
}

// The host knows when the client hedges, and answers just before the next node can.
func TestSlowHostCannotRaiseTheDelayForItself(t *testing.T) {
	inSite(t, func(s *site) {
		const usual = 20 * time.Millisecond
		s.startNode("a:1").setRequestHook(delayBy(firstHedgeDelay + usual/2))
		s.startNode("b:1").setRequestHook(delayBy(usual))
		c := s.newClient([]string{"a:1", "b:1"}, func(c *Config) { c.NoMembers = true })
		c.endpoints.putFirst("a:1")
		for _, want := range []time.Duration{firstHedgeDelay + usual/2, usual, usual} {
			began := time.Now()
			_, _, err := c.Key(s.Context(), keyRequest)
			if took := time.Since(began); err != nil || took != want {
				s.Errorf("got %v after %v, want a key after %v", err, took, want)
			}
		}
	})
}

// The host closes the channel after each call, and ends each handshake just before the next node can answer.
func TestSlowHandshakeIsExcusedOnce(t *testing.T) {
	inSite(t, func(s *site) {
		const usual = 20 * time.Millisecond
		const late = firstHedgeDelay + usual/2
		s.startNode("a:1", func(n *nodeConfig) {
			n.channel = func(c *ratls.Config) {
				verify := c.Verify
				c.Verify = func(ctx context.Context, hello ratls.Hello, ev ratls.Evidence) (*attest.Verified, error) {
					time.Sleep(late)
					return verify(ctx, hello, ev)
				}
			}
		})
		s.startNode("b:1").setRequestHook(delayBy(usual))
		c := s.newClient([]string{"a:1", "b:1"}, noMembers)
		c.endpoints.putFirst("a:1")
		for i, want := range []time.Duration{late, late, usual} {
			if took, err := s.timeKey(c); err != nil || took != want {
				s.Errorf("call %d: got %v after %v, want a key after %v", i+1, err, took, want)
			}
			time.Sleep(2 * time.Second)
			c.transport.Renew()
		}
	})
}

func TestSlowAnswerDelaysOnlyTheNextHedge(t *testing.T) {
	const slow = 400 * time.Millisecond
	for name, c := range map[string]struct {
		answers   []time.Duration
		gap, want time.Duration
	}{
		"a quick answer":      {[]time.Duration{slow / 2}, 0, firstHedgeDelay},
		"a slow answer":       {[]time.Duration{slow}, 0, saturatedHedgeDelay},
		"an old answer":       {[]time.Duration{slow}, time.Second, firstHedgeDelay},
		"ever slower answers": {[]time.Duration{slow, firstHedgeDelay + slow}, 0, saturatedHedgeDelay},
		"slow for too long":   {slices.Repeat([]time.Duration{slow}, int(2*hedgeHalfLife/slow)), 0, firstHedgeDelay},
	} {
		t.Run(name, func(t *testing.T) {
			inSite(t, func(s *site) {
				first := s.startNode("a:1")
				s.startNode("b:1")
				keys := s.newClient([]string{"a:1", "b:1"}, noMembers)
				keys.endpoints.putFirst("a:1")
				timeCall := func(delay time.Duration) time.Duration {
					first.setRequestHook(delayBy(delay))
					began := time.Now()
					if _, _, err := keys.Key(s.Context(), keyRequest); err != nil {
						s.Fatalf("get a key: %v", err)
					}
					return time.Since(began)
				}
				for _, delay := range c.answers {
					timeCall(delay)
				}
				time.Sleep(c.gap)
				if took := timeCall(time.Hour); took != c.want {
					s.Errorf("the second node answered after %v, want %v", took, c.want)
				}
			})
		})
	}
}

func TestSlowQuotesSurviveTheSecondNode(t *testing.T) {
	inSite(t, func(s *site) {
		for _, addr := range threeNodes {
			s.startNode(addr)
		}
		defer time.Sleep(time.Minute) // the other handshakes end
		c := s.newClient(threeNodes, func(c *Config) {
			quote := c.Attest
			c.AttemptTimeout, c.NoMembers = DefaultAttemptTimeout, true
			c.Attest = func(ctx context.Context, data [64]byte) (ratls.Evidence, error) {
				time.Sleep(4 * time.Second)
				return quote(ctx, data)
			}
		})
		// One quote is for the boot. These nodes want another one for the connection.
		if took, err := s.keyWithin(c, time.Minute); err != nil || took > 8*time.Second {
			s.Errorf("ask with slow quotes: got %v after %v, want a key within 8s", err, took)
		}
	})
}

// The slow first node may have applied the swap. So a later version at the second node means an unknown outcome, not a
// conflict.
func TestAnOvertakenSwapIsUnknown(t *testing.T) {
	inSite(t, func(s *site) {
		a, b := s.startNode("a:1"), s.startNode("b:1")
		a.setRequestHook(delayBy(time.Hour))
		a.service.answerStep = func(api.RegisterStep) api.RegisterResult {
			return api.RegisterResult{Outcome: api.RegisterConflict, Version: 8, Digest: api.ID{2}, Epoch: 5}
		}
		b.service.answerStep = a.service.answerStep
		c := s.newClient([]string{"a:1", "b:1"})
		c.endpoints.putFirst("a:1")
		r, err := c.Register(keyRequest.Constraint, "store")
		if err != nil {
			s.Fatal(err)
		}
		began := time.Now()
		if err := r.Swap(s.Context(), 7, [32]byte{1}); !errors.Is(err, ErrOutcome) || time.Since(began) != firstHedgeDelay {
			s.Errorf("Swap: got %v after %v, want ErrOutcome after %v", err, time.Since(began), firstHedgeDelay)
		}
	})
}

// Each node has its own quota. So the first node may have created the register that the second refuses.
func TestOvertakenSwapStaysUnknownAfterAQuotaRefusal(t *testing.T) {
	inSite(t, func(s *site) {
		var movedOn atomic.Bool
		a, b := s.startNode("a:1"), s.startNode("b:1")
		a.setRequestHook(delayBy(time.Hour))
		a.service.answerStep = func(api.RegisterStep) api.RegisterResult {
			if movedOn.Load() {
				return api.RegisterResult{Outcome: api.RegisterConflict, Version: 2, Digest: api.ID{2}, Epoch: 5}
			}
			return api.RegisterResult{Outcome: api.RegisterFull, Confirmed: true}
		}
		b.service.answerStep = a.service.answerStep
		c := s.newClient([]string{"a:1", "b:1"})
		c.endpoints.putFirst("a:1")
		r, err := c.Register(keyRequest.Constraint, "store")
		if err != nil {
			s.Fatal(err)
		}
		for range 2 {
			if err := r.Swap(s.Context(), 1, [32]byte{1}); !errors.Is(err, ErrRegisterRoom) {
				s.Fatalf("swap above the quota: got %v, want ErrRegisterRoom", err)
			}
		}
		movedOn.Store(true)
		if err := r.Swap(s.Context(), 1, [32]byte{1}); !errors.Is(err, ErrOutcome) {
			s.Errorf("swap after the register has advanced: got %v, want ErrOutcome", err)
		}
	})
}

// A statement skips a frozen node, but is not sent to a second node while a slow one handles it.
func TestAStatementGoesToOneNode(t *testing.T) {
	expectOneNodeAtATime(t, pathAdmin, api.AdminRequest{})
}

// A delayed copy of a list would replace the signer's next one.
func TestARepairListGoesToOneNode(t *testing.T) {
	expectOneNodeAtATime(t, pathRepairs, api.RepairRequest{})
}

func expectOneNodeAtATime(t *testing.T, path string, request any) {
	inSite(t, func(s *site) {
		var frozen atomic.Bool
		var taken atomic.Int64
		for _, addr := range threeNodes {
			s.startNode(addr, func(n *nodeConfig) {
				n.build = func(h http.Handler) http.Handler {
					return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
						switch {
						case addr == "a:1" && frozen.Load():
							<-r.Context().Done()
						case r.URL.Path == path:
							taken.Add(1)
							time.Sleep(4 * time.Second)
							w.Write([]byte("{}"))
						default:
							h.ServeHTTP(w, r)
						}
					})
				}
			})
		}
		c := s.newClient(threeNodes, func(c *Config) { c.NoMembers = true })
		for _, want := range []time.Duration{4 * time.Second, firstHedgeDelay + 4*time.Second} {
			c.endpoints.putFirst("a:1")
			began := time.Now()
			err := c.runCall(s.Context(), call{http.MethodPost, path, request, new(struct{}), func(uint64) error { return nil }})
			if n := taken.Swap(0); err != nil || n != 1 || time.Since(began) != want {
				s.Errorf("%d nodes took it: got %v after %v, want one node and success after %v", n, err, time.Since(began), want)
			}
			frozen.Store(true)
		}
	})
}

// The host answers just within the longer wait.
func TestSlowHostLosesItsClientDespiteTheLongerWait(t *testing.T) {
	inSite(t, func(s *site) {
		slow, healthy := s.startNode("a:1"), s.startNode("b:1")
		keys := s.newClient([]string{"a:1", "b:1"}, noMembers)
		keys.endpoints.putFirst("a:1")
		slow.setRequestHook(delayBy(connectDelay))
		began := time.Now()
		for healthy.service.countCalls() == 0 {
			if kept := time.Since(began); kept > 2*hedgeHalfLife {
				s.Fatalf("the slow node has kept its client for %v", kept)
			}
			if _, _, err := keys.Key(s.Context(), keyRequest); err != nil {
				s.Fatalf("get a key: %v", err)
			}
			slow.setRequestHook(delayBy(saturatedHedgeDelay - time.Millisecond))
		}
		if got := keys.endpoints.orderForCall()[0]; got != "b:1" {
			s.Errorf("the client prefers %s, want b:1", got)
		}
	})
}
