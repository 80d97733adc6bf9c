//go:build unix

package functions

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"net/http/cookiejar"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	fnclient "github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/enclave/functions/internal/site"
	"github.com/claviger/claviger/internal/httpserver"
	"github.com/claviger/claviger/internal/testing/faulttest"
)

// framesServer serves a handler as the daemon does.
type framesServer struct {
	address  string
	posted   atomic.Int64 // requests with POST
	upgrades atomic.Int64 // requests for an upgrade
	framed   atomic.Int64 // calls in frames that were answered
	unready  atomic.Bool
	stop     context.CancelFunc
	ended    chan struct{}
	network  *faulttest.Network // nil: the real one
}

func serveWithFrames(t testing.TB, h http.Handler, l net.Listener, limits httpserver.Server) *framesServer {
	ctx, stop := context.WithCancel(context.Background())
	s := &framesServer{address: l.Addr().String(), stop: stop, ended: make(chan struct{})}
	limits.Log = slog.New(slog.DiscardHandler)
	limits.Upgrades = &httpserver.Upgrades{Ready: func() bool { return !s.unready.Load() }, Answered: func(int) { s.framed.Add(1) }}
	limits.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPost {
			s.posted.Add(1)
		} else if r.Header.Get("Upgrade") != "" {
			s.upgrades.Add(1)
		}
		h.ServeHTTP(w, r)
	})
	go func() {
		defer close(s.ended)
		_ = limits.Serve(ctx, l)
	}()
	t.Cleanup(func() { stop(); <-s.ended })
	return s
}

// serveInMemory is serveWithFrames for fake time.
func serveInMemory(t *testing.T, h http.Handler, limits httpserver.Server) *framesServer {
	t.Cleanup(func() { time.Sleep(time.Minute) }) // the process counts a client's connection until it times out
	network := new(faulttest.Network)
	s := serveWithFrames(t, h, must(network.Listen("127.0.0.1:0")), limits)
	s.network = network
	return s
}

// silentSocket gives an in-memory connection the file descriptor of an empty pipe. So the client's check before a call never
// detects that the host has closed the connection.
type silentSocket struct {
	net.Conn
	empty *os.File
}

func (s silentSocket) SyscallConn() (syscall.RawConn, error) { return s.empty.SyscallConn() }

// connectClient points a client at this in-memory server.
func (s *framesServer) connectClient(t *testing.T, c *fnclient.Client) *fnclient.Client {
	empty, other, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { empty.Close(); other.Close() })
	dial := func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := s.network.DialContext(ctx, network, address)
		return silentSocket{conn, empty}, err
	}
	c.Endpoint, c.HTTP = "http://"+s.address, &http.Client{Transport: &http.Transport{DialContext: dial}}
	return c
}

// warmUpFrames makes two calls, after which the client has upgraded a connection to frames.
func warmUpFrames(t *testing.T, c *fnclient.Client) *fnclient.Client {
	t.Helper()
	for range 2 {
		mustCall(t, c, "echo")
		synctest.Wait()
	}
	return c
}

// expectCallCounts runs f, and checks that it makes framed calls in frames and posted calls over HTTP.
func (s *framesServer) expectCallCounts(t *testing.T, what string, framed, posted int64, f func()) {
	t.Helper()
	synctest.Wait()
	wasFramed, wasPosted := s.framed.Load(), s.posted.Load()
	f()
	synctest.Wait()
	if gotFramed, gotPosted := s.framed.Load()-wasFramed, s.posted.Load()-wasPosted; gotFramed != framed || gotPosted != posted {
		t.Errorf("%s: %d calls in frames and %d over HTTP, want %d and %d", what, gotFramed, gotPosted, framed, posted)
	}
}

// inFrames runs a test in fake time, with a client whose next call goes in a frame.
func inFrames(t *testing.T, test func(*testing.T, *testHost, *framesServer, *fnclient.Client)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newLocalTestHost(t)
		w.deploy("p", "v1", 1)
		s := serveInMemory(t, w.host.Handler(), httpserver.Server{})
		test(t, w, s, warmUpFrames(t, s.connectClient(t, w.client("p", "v1"))))
	})
}

// A large call works in frames, and releases its share of the memory budget for bodies. If that budget is exhausted, a small call still
// succeeds, but a large one gets ErrBusy, and the client's next call uses HTTP.
func TestFramesCarryLargeBodies(t *testing.T) {
	inFrames(t, func(t *testing.T, w *testHost, s *framesServer, c *fnclient.Client) {
		large := strings.Repeat("x", 200_000)
		s.expectCallCounts(t, "a large call", 1, 0, func() {
			if got := mustCall(t, c, "echo", large); got != `["`+large+`"]` {
				t.Errorf("the result has %d bytes, want the 200000 bytes echoed", len(got))
			}
		})
		if n := w.host.bodies.Used(); n != 0 || !w.host.bodies.Reserve(bodyBudgetBytes) {
			t.Fatalf("%d bytes of the body budget are still reserved, want 0", n)
		}
		defer w.host.bodies.Release(bodyBudgetBytes)
		s.expectCallCounts(t, "with the body budget exhausted", 2, 0, func() {
			mustCall(t, c, "echo", "small")
			if _, err := c.Call(t.Context(), "echo", args(large)); !errors.Is(err, fnclient.ErrBusy) {
				t.Errorf("the large call: %v, want ErrBusy", err)
			}
		})
		s.expectCallCounts(t, "after a call that was not read to its end", 0, 1, func() { mustCall(t, c, "echo") })
	})
}

func TestFramesEndACallWhoseCallerHasLeft(t *testing.T) {
	inFrames(t, func(t *testing.T, w *testHost, s *framesServer, c *fnclient.Client) {
		s.expectCallCounts(t, "a caller that waits", 2, 0, func() {
			go func() { w.awaitPausedCall(); time.Sleep(time.Second); w.resumeCall() }()
			mustCall(t, c, "wait")
			mustCall(t, c, "echo")
		})
		s.expectCallCounts(t, "a caller that leaves", 1, 0, func() {
			ctx, leave := context.WithCancel(t.Context())
			go func() { w.awaitPausedCall(); leave() }()
			if _, err := c.Call(ctx, "wait", args()); !errors.Is(err, context.Canceled) || !errors.Is(err, fnclient.ErrUnknown) {
				t.Errorf("cancelled call: %v, want context.Canceled and ErrUnknown", err)
			}
			time.Sleep(100 * time.Millisecond)
		})
		if len(w.host.permits) != 0 {
			t.Error("the cancelled call still holds its permit")
		}
	})
}

func TestFramesKeepTheClientsTimeout(t *testing.T) {
	inFrames(t, func(t *testing.T, _ *testHost, s *framesServer, c *fnclient.Client) {
		c.HTTP.Timeout = time.Second
		s.expectCallCounts(t, "a slow call", 1, 0, func() {
			began := time.Now()
			_, err := c.Call(t.Context(), "wait", args())
			if failed, ok := errors.AsType[*url.Error](err); !ok || !failed.Timeout() || !errors.Is(err, fnclient.ErrUnknown) || time.Since(began) != time.Second {
				t.Errorf("the call ended after %v with %v, want a timeout with ErrUnknown after 1s", time.Since(began), err)
			}
		})
	})
}

// A server that is shutting down waits for a running call in frames, and delivers its reply.
func TestFramesFinishACallAtTheStop(t *testing.T) {
	inFrames(t, func(t *testing.T, w *testHost, s *framesServer, c *fnclient.Client) {
		go func() {
			w.awaitPausedCall()
			s.stop()
			select {
			case <-s.ended:
				t.Error("the server has not waited for the call")
			case <-time.After(time.Second):
			}
			w.resumeCall()
		}()
		s.expectCallCounts(t, "the last call", 1, 0, func() { mustCall(t, c, "wait") })
	})
}

// A load balancer can reroute HTTP requests, but not frames. So the client falls back to HTTP if the host is not ready, or may
// have frozen since the last call.
func TestCallsReturnToHTTP(t *testing.T) {
	inFrames(t, func(t *testing.T, w *testHost, s *framesServer, c *fnclient.Client) {
		echo := func() { mustCall(t, c, "echo") }
		time.Sleep(2 * time.Second)
		s.expectCallCounts(t, "after a rest", 0, 1, echo)
		warmUpFrames(t, c)
		s.expectCallCounts(t, "frequent calls", 1, 0, echo)

		s.unready.Store(true)
		ran := w.runner.ran.Load()
		s.expectCallCounts(t, "at a host that is not ready", 0, 1, echo)
		if w.runner.ran.Load() != ran+1 {
			t.Error("the call that fell back to HTTP did not run exactly once")
		}
		s.unready.Store(false)
		time.Sleep(4 * time.Second)
		warmUpFrames(t, c)
		s.expectCallCounts(t, "when the host is ready again", 1, 0, echo)
	})
}

func TestRareCallsAndCookiesStayOnHTTP(t *testing.T) {
	inFrames(t, func(t *testing.T, w *testHost, s *framesServer, c *fnclient.Client) {
		withLogin := w.client("p", "v1")
		withLogin.Endpoint, withLogin.HTTP = c.Endpoint, &http.Client{Transport: c.HTTP.Transport, Jar: must(cookiejar.New(nil))}
		s.expectCallCounts(t, "with cookies", 0, 4, func() { warmUpFrames(t, warmUpFrames(t, withLogin)) })
		s.expectCallCounts(t, "rare calls", 0, 3, func() {
			for range 3 {
				time.Sleep(3 * time.Second)
				mustCall(t, c, "echo")
			}
		})
		if n := s.upgrades.Load(); n != 1 {
			t.Errorf("%d upgrades, want only the first", n)
		}
	})
}

// Released clients send POST only. They share sessions, data and the check for duplicates with clients in frames.
func TestReleasedClientsCallBesideFrames(t *testing.T) {
	inFrames(t, func(t *testing.T, w *testHost, s *framesServer, c *fnclient.Client) {
		released := s.connectClient(t, w.client("p", "v1"))
		released.HTTP.Transport = transport(released.HTTP.Transport.RoundTrip) // wrapping the transport keeps the client from upgrading
		s.expectCallCounts(t, "in turns", 3, 4, func() {
			for range 3 {
				mustCall(t, c, "add", "k")
				mustCall(t, released, "add", "k")
			}
			if got := mustCall(t, released, "get", "k"); got != `"xxxxxx"` {
				t.Errorf(`the value is %s, want "xxxxxx"`, got)
			}
		})
	})
}

// If the host or a proxy does not support the upgrade, every call runs once over HTTP, and the client retries the upgrade with backoff.
func TestCallsStayOnHTTPWithoutAnUpgrade(t *testing.T) {
	t.Parallel()
	for name, answer := range map[string]func(http.Handler, http.ResponseWriter, *http.Request){
		"a released host": func(_ http.Handler, w http.ResponseWriter, r *http.Request) { http.NotFound(w, r) },
		"a proxy that drops the header Connection": func(host http.Handler, w http.ResponseWriter, r *http.Request) {
			r.Header.Del("Connection")
			host.ServeHTTP(w, r)
		},
		"a proxy that passes no frames": func(_ http.Handler, w http.ResponseWriter, r *http.Request) {
			w.Header()["Connection"], w.Header()["Upgrade"] = r.Header["Connection"], r.Header["Upgrade"]
			w.WriteHeader(http.StatusSwitchingProtocols)
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			w := newLocalTestHost(t)
			w.deploy("p", "v1", 1)
			s := serveInMemory(t, http.HandlerFunc(func(out http.ResponseWriter, r *http.Request) {
				if r.Header.Get("Upgrade") == "" {
					w.host.Handler().ServeHTTP(out, r)
				} else {
					answer(w.host.Handler(), out, r)
				}
			}), httpserver.Server{})
			c := s.connectClient(t, w.client("p", "v1"))
			const calls = 60
			s.expectCallCounts(t, name, 0, calls, func() {
				for range calls {
					mustCall(t, c, "echo")
					time.Sleep(time.Second)
				}
			})
			if s.upgrades.Load() != 3 || w.runner.ran.Load() != calls { // the client retries the upgrade after 4 and 16 seconds
				t.Errorf("%s: %d upgrades, and %d runs, want 3 and 60", name, s.upgrades.Load(), w.runner.ran.Load())
			}
		})
	}
}

// A host relays calls that arrive in frames to the project's owning host. The four calls are a large one, one whose relayed response is
// lost, an ordinary one and a cancelled one. Each is relayed once, and none leaves memory reserved.
func TestFramesAreRelayed(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var relayed atomic.Int64
		var lose atomic.Bool
		hosts, client, _, other := newSiteWithCallerLimit(t, func(c *Config) {
			network := c.Peers
			c.Peers = transport(func(r *http.Request) (*http.Response, error) {
				resp, err := network.RoundTrip(r)
				if r.Header.Get(site.RelayHeader) != "" && relayed.Add(1) > 0 && lose.Swap(false) {
					return nil, errors.New("connection reset")
				}
				return resp, err
			})
		})
		s := serveInMemory(t, hosts.handlerOf(other), httpserver.Server{})
		c, large := warmUpFrames(t, s.connectClient(t, client(other))), strings.Repeat("x", 200_000)
		relayed.Store(0)
		s.expectCallCounts(t, "at the other host", 4, 0, func() {
			if got := mustCall(t, c, "echo", large); got != `["`+large+`"]` {
				t.Errorf("the result has %d bytes, want the 200000 bytes echoed", len(got))
			}
			lose.Store(true)
			if _, err := c.Call(t.Context(), "echo", args()); !errors.Is(err, fnclient.ErrUnknown) {
				t.Errorf("the call whose answer is lost: %v, want ErrUnknown", err)
			}
			mustCall(t, c, "echo")
			ctx, leave := context.WithCancel(t.Context())
			go func() { hosts.awaitPausedCall(); leave() }()
			_, _ = c.Call(ctx, "wait", args())
			time.Sleep(100 * time.Millisecond) // the owner ends this call too
		})
		if n, taken := relayed.Load(), hosts.hosts[other].host.bodies.Used(); n != 4 || taken != 0 {
			t.Errorf("%d calls were relayed and %d bytes are reserved, want 4 and 0", n, taken)
		}
	})
}

// A caller's limits count calls in frames and over HTTP together, at all hosts.
func TestFramesKeepTheLimitsOfACaller(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		hosts, client, owner, other := newSiteWithCallerLimit(t)
		for _, at := range []int{owner, other} {
			s := serveInMemory(t, hosts.handlerOf(at), httpserver.Server{})
			c := warmUpFrames(t, s.connectClient(t, client(at)))
			go func() { _, _ = client(owner).Call(t.Context(), "sleep", args()) }()
			hosts.awaitPausedCall()
			s.expectCallCounts(t, "beside a call over HTTP", 1, 0, func() { expectRefusal(t, c, fnclient.CodeRate, "echo") })
			hosts.resumeCall()
			s.expectCallCounts(t, "before a call over HTTP", 1, 0, func() {
				go func() { _, _ = c.Call(t.Context(), "sleep", args()) }()
				hosts.awaitPausedCall()
				expectRefusal(t, client(owner), fnclient.CodeRate, "echo")
				hosts.resumeCall()
			})
			c.Target.Key = []byte(strings.Repeat("x", fnclient.CallerKeySize))
			s.expectCallCounts(t, "with another key", 1, 0, func() { expectRefusal(t, c, fnclient.CodeCaller, "echo") })
		}
	})
}

// awaitFrames makes calls on a real network until one goes in a frame.
func (s *framesServer) awaitFrames(t testing.TB, c *fnclient.Client) {
	t.Helper()
	for began := time.Now(); time.Since(began) < waitTimeout; {
		posted := s.posted.Load()
		mustCall(t, c, "echo")
		if s.posted.Load() == posted {
			return
		}
	}
	t.Fatal("no call went in frames")
}

func serveOnLoopback(t testing.TB, h *Host) *framesServer {
	return serveWithFrames(t, h.Handler(), must(net.Listen("tcp", "127.0.0.1:0")), httpserver.Server{Bounds: httpserver.Bounds{Conns: 4096}})
}

// Frames work through a proxy with TLS and HTTP/2, and calls succeed after the proxy silently closes idle upgraded connections.
func TestFramesBehindAProxy(t *testing.T) {
	t.Parallel()
	w := newLocalTestHost(t)
	w.deploy("p", "v1", 1)
	s, c := serveOnLoopback(t, w.host), w.client("p", "v1")
	front := httptest.NewUnstartedServer(httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: s.address}))
	upgraded := make(chan net.Conn, 16)
	front.EnableHTTP2, front.Config.ConnState = true, func(c net.Conn, state http.ConnState) {
		if state == http.StateHijacked {
			upgraded <- c
		}
	}
	front.StartTLS()
	defer front.Close()
	c.Endpoint, c.HTTP = front.URL, front.Client()
	for range 3 {
		s.awaitFrames(t, c)
		for len(upgraded) > 0 {
			(<-upgraded).Close()
		}
		mustCall(t, c, "echo")
	}
}

// Each call starts with fresh script state. With the build tag aot, these calls run in reused coroutines, and synctest fails the
// test if one outlives the connections.
func TestScriptsInFramesStartClean(t *testing.T) {
	t.Parallel()
	const code = `let calls = 0; export const echo = () => ++calls`
	synctest.Test(t, func(t *testing.T) {
		e := must(engine.New(t.Context(), engine.Config{Mode: engine.Compiler, Code: engine.KeptCode()}))
		t.Cleanup(func() { _ = e.Close(context.Background()) })
		w := newLocalTestHost(t, func(c *Config) { c.Runner = NewRunner(e) })
		w.deploy("p", code, 1)
		s := serveInMemory(t, w.host.Handler(), httpserver.Server{})
		c := warmUpFrames(t, s.connectClient(t, w.client("p", code)))
		s.expectCallCounts(t, "calls of a script", 3, 0, func() {
			for range 3 {
				if res, err := c.Call(t.Context(), "echo", []byte("[]")); err != nil || string(res.Value) != "1" {
					t.Errorf("the script's call counter = %s, %v, want 1", res.Value, err)
				}
			}
		})
	})
}
