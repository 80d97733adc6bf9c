package httpserver

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// pipes is a listener of connections in memory. Everything runs inside a synctest bubble.
type pipes struct {
	conns chan net.Conn
	done  chan struct{}
}

func (p *pipes) Accept() (net.Conn, error) {
	select {
	case c := <-p.conns:
		return c, nil
	case <-p.done:
		return nil, net.ErrClosed
	}
}

func (p *pipes) Close() error {
	select {
	case <-p.done:
	default:
		close(p.done)
	}
	return nil
}

func (p *pipes) Addr() net.Addr { return &net.UnixAddr{Name: "pipes", Net: "unix"} }

type addressedConn struct {
	net.Conn
	from string
}

func (c addressedConn) RemoteAddr() net.Addr { return &net.UnixAddr{Name: c.from, Net: "unix"} }

func (p *pipes) dial(from string) net.Conn {
	ours, theirs := net.Pipe()
	p.conns <- addressedConn{theirs, from}
	return ours
}

// startServer serves until stop is called.
func startServer(t *testing.T, s Server) (l *pipes, stop func()) {
	t.Helper()
	l = &pipes{make(chan net.Conn), make(chan struct{})}
	if s.Log == nil {
		s.Log = slog.New(slog.DiscardHandler)
	}
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- s.Serve(ctx, l) }()
	return l, func() {
		t.Helper()
		cancel()
		if err := <-ended; !errors.Is(err, context.Canceled) {
			t.Errorf("Serve ended with %v", err)
		}
	}
}

const get = "GET / HTTP/1.1\r\nHost: a\r\n\r\n"

// isServed reports whether a new client is answered.
func isServed(t *testing.T, l *pipes, from string) bool {
	t.Helper()
	c := l.dial(from)
	defer c.Close()
	return getsResponse(c)
}

// getsResponse reports whether a request on a connection gets a whole answer.
func getsResponse(c net.Conn) bool {
	go io.WriteString(c, get)
	resp, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err != nil {
		return false
	}
	defer resp.Body.Close()
	_, err = io.Copy(io.Discard, resp.Body)
	return err == nil && resp.StatusCode == http.StatusOK
}

const attacker, other = "192.0.2.1:1", "192.0.2.2:1"

// dialAsAttacker connects from the attacker's address and sends text. It increments ended if the server closes the connection.
func dialAsAttacker(l *pipes, text string, ended *atomic.Int64) net.Conn {
	c := l.dial(attacker)
	go func() {
		_, _ = io.WriteString(c, text)
		if _, err := c.Read(make([]byte, 1)); err != nil {
			ended.Add(1)
		}
	}()
	return c
}

// One client exceeds the connection limit. Only its own connections are closed, and new clients are served.
func TestThousandIdleConnections(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var log bytes.Buffer
		l, stop := startServer(t, Server{
			Handler: http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}), Log: slog.New(slog.NewTextHandler(&log, nil)),
		})
		early := l.dial(other)
		defer early.Close()
		var ended atomic.Int64
		for range defaultConns + 99 {
			defer dialAsAttacker(l, "", &ended).Close()
		}
		synctest.Wait()
		if ended.Load() != 100 {
			t.Errorf("%d connections are closed, want 100", ended.Load())
		}
		if !getsResponse(early) || !isServed(t, l, other) || !isServed(t, l, attacker) {
			t.Error("a client is not served")
		}
		if lines := strings.Count(log.String(), "\n"); lines != 1 {
			t.Errorf("the log has %d lines, want 1:\n%s", lines, &log)
		}
		time.Sleep(headerTimeout)
		synctest.Wait()
		if ended.Load() != defaultConns+99 {
			t.Error("silent connections are still open after the header timeout")
		}
		stop()
	})
}

// A load balancer has one address. It may use all connections, keeps them for over a minute, and loses an idle one before a
// busy one.
func TestALoadBalancerKeepsItsConnections(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l, stop := startServer(t, Server{Handler: http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/poll" {
				time.Sleep(100 * time.Second)
			}
		})})
		var ended atomic.Int64
		defer dialAsAttacker(l, "GET /poll HTTP/1.1\r\nHost: a\r\n\r\n", &ended).Close()
		var pool []net.Conn
		for range defaultConns - 1 {
			pool = append(pool, l.dial(attacker))
		}
		for round := range 2 {
			time.Sleep(time.Duration(round) * 90 * time.Second)
			for i, c := range pool {
				if !getsResponse(c) {
					t.Fatalf("round %d: connection %d is not served", round, i)
				}
			}
		}
		synctest.Wait()
		if !isServed(t, l, attacker) || getsResponse(pool[0]) || ended.Load() != 0 {
			t.Error("a new connection did not evict exactly the oldest idle one")
		}
		for _, c := range pool {
			c.Close()
		}
		stop()
	})
}

// However a client fills the memory limit, the server closes that client's connections and serves others.
func TestEveryServerHasACapacityLimit(t *testing.T) {
	t.Parallel()
	var lines strings.Builder
	for i := range 500 {
		fmt.Fprintf(&lines, "h%d:\n", i)
	}
	for name, text := range map[string]string{
		"an unfinished header":        "GET / HTTP/1.1\r\nHost: a\r\n" + lines.String(),
		"a header behind a request":   get + "GET / HTTP/1.1\r\nHost: a\r\n" + lines.String(),
		"a body that does not arrive": "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 65536\r\n\r\n",
		"an unread answer":            "GET /long HTTP/1.1\r\nHost: a\r\n\r\n",
	} {
		synctest.Test(t, func(t *testing.T) {
			var room atomic.Pointer[Room]
			l, stop := startServer(t, Server{Memory: 1 << 20, AtOnce: true, Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				room.Store(GuestOf(r.Context()).room)
				_, _ = io.Copy(io.Discard, r.Body)
				if r.URL.Path == "/long" {
					_, _ = w.Write(make([]byte, 64<<10))
				}
			})})
			for range 100 {
				c := l.dial(attacker)
				defer c.Close()
				go func() { // it reads short answers only
					_, _ = io.WriteString(c, text)
					_, _ = c.Read(make([]byte, 200))
				}()
				synctest.Wait()
			}
			if !isServed(t, l, other) {
				t.Fatalf("%s: another client is not served", name)
			}
			synctest.Wait()
			heavy := 0
			for g := range room.Load().guests {
				if g.reserved >= 64_000 {
					heavy++
				}
			}
			if heavy == 0 || heavy > 16 {
				t.Errorf("%s: %d connections keep 64 KB each in a room of 1 MiB", name, heavy)
			}
			stop()
			time.Sleep(time.Second) // of fake time: Go 1.27 lingers for half a second on a connection whose body was cut off
		})
	}
}

// Apps' handlers can stream, hijack connections, and write responses above the memory limit.
func TestHandlersCanStreamHijackAndWriteLargeResponses(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l, stop := startServer(t, Server{Memory: 1 << 20, Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/" {
				w.(http.Flusher).Flush()
				_, _ = w.Write(make([]byte, 2<<20))
			} else if c, _, err := w.(http.Hijacker).Hijack(); err == nil {
				_, _ = io.CopyN(io.Discard, c, 2<<20)
				_, _ = io.WriteString(c, "mine")
				c.Close()
			}
		})})
		c := l.dial(other)
		defer c.Close()
		if !getsResponse(c) {
			t.Error("a large answer is cut")
		}
		go io.WriteString(c, "GET /socket HTTP/1.1\r\nHost: a\r\n\r\n")
		synctest.Wait()
		go c.Write(bytes.Repeat([]byte("\n"), 2<<20))
		if got, _ := io.ReadAll(c); string(got) != "mine" {
			t.Errorf("a hijacked connection says %q", got)
		}
		stop()
	})
}

// The listener below attested connections enforces the total and per-source limits, and frees a slot when its connection
// closes.
func TestListenerEnforcesConnectionLimits(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := &pipes{make(chan net.Conn), make(chan struct{})}
		log := slog.New(slog.DiscardHandler)
		server := Server{Log: log, Handler: http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})}.NewWithoutRoom()
		defer server.Close()
		go server.Serve(Bounds{Conns: 3, PerSource: 2}.Listen(l, log))
		first := l.dial(attacker)
		defer l.dial(attacker).Close()
		if isServed(t, l, attacker) {
			t.Error("one source got a third connection, want at most 2")
		}
		defer l.dial(other).Close()
		if isServed(t, l, "192.0.2.3:1") {
			t.Error("a fourth connection was served, want at most 3")
		}
		first.Close()
		synctest.Wait()
		if !isServed(t, l, "192.0.2.3:1") {
			t.Error("a new connection was refused after another had closed")
		}
	})
}

// A client that stalls in a header, a body or a response is disconnected, although calls have no overall timeout.
func TestSlowClientsEnd(t *testing.T) {
	t.Parallel()
	const post = "POST /%s HTTP/1.1\r\nHost: a\r\nContent-Length: 100\r\n\r\n{"
	for name, tc := range map[string]struct {
		say        string // what the client sends before it stalls
		neverReads bool
		from, to   time.Duration // the range of time in which the server must give up
		read, all  time.Duration // the server's Read and Write timeouts
	}{
		"silence":                               {from: headerTimeout, to: headerTimeout},
		"half a header":                         {say: "GET / HTTP/1.1\r\nHo", from: headerTimeout, to: headerTimeout},
		"half a body":                           {say: fmt.Sprintf(post, ""), from: Stall, to: Stall + time.Second},
		"half a body, unread":                   {say: fmt.Sprintf(post, "short"), from: Stall, to: Stall + time.Second},
		"half a body, a bound":                  {say: fmt.Sprintf(post, ""), read: 5 * time.Second, from: 5 * time.Second, to: 6 * time.Second},
		"client does not read":                  {say: "GET /large HTTP/1.1\r\nHost: a\r\n\r\n", neverReads: true, from: Stall, to: Stall},
		"client does not read, overall timeout": {say: "GET /large HTTP/1.1\r\nHost: a\r\n\r\n", neverReads: true, all: 5 * time.Second, from: 5 * time.Second, to: 5 * time.Second},
		"nothing more":                          {say: get, from: idleTimeout, to: idleTimeout},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				began, finished := time.Now(), make(chan error, 1)
				l, stop := startServer(t, Server{Read: tc.read, Write: tc.all, Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
					switch r.URL.Path {
					case "/large":
						_, err := w.Write(make([]byte, 1<<20))
						finished <- err
					case "/short":
					default:
						_, _ = io.Copy(io.Discard, r.Body)
					}
				})})
				c := l.dial(attacker)
				defer c.Close()
				go io.WriteString(c, tc.say)
				if tc.neverReads {
					if err := <-finished; err == nil {
						t.Error("an answer that nobody reads was written")
					}
				} else {
					_, _ = io.Copy(io.Discard, c) // until the server hangs up
				}
				if took := time.Since(began); took < tc.from || took > tc.to {
					t.Errorf("it took %v, want %v to %v", took, tc.from, tc.to)
				}
				stop()
			})
		})
	}
}

// A call may last for hours while its body and response make progress, or its handler is working.
func TestLongCalls(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l, stop := startServer(t, Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			n, err := io.Copy(io.Discard, r.Body)
			for range 60 {
				time.Sleep(time.Minute)
				if r.Context().Err() != nil {
					t.Error("the call ended while its handler was at work")
					return
				}
				fmt.Fprintln(w, n, err)
				w.(http.Flusher).Flush()
			}
		})})
		c := l.dial(other)
		defer c.Close()
		go func() {
			io.WriteString(c, "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 180\r\n\r\n")
			for range 180 {
				time.Sleep(20 * time.Second)
				io.WriteString(c, "x")
			}
		}()
		resp, err := http.ReadResponse(bufio.NewReader(c), nil)
		if err != nil {
			t.Fatal(err)
		}
		raw, err := io.ReadAll(resp.Body)
		if err != nil || string(raw) != strings.Repeat("180 <nil>\n", 60) {
			t.Errorf("response = %.100q, %v; want 60 lines that report 180 bytes", raw, err)
		}
		resp.Body.Close()
		stop()
	})
}

// At shutdown, a short request finishes, a waiting one is woken, and a stuck one is cut off.
func TestEnd(t *testing.T) {
	t.Parallel()
	for path, want := range map[string]time.Duration{"/quick": time.Second, "/wakes": 0, "/stuck": shutdownTimeout, "/stuck?at=once": 0} {
		synctest.Test(t, func(t *testing.T) {
			ending := make(chan struct{})
			l, stop := startServer(t, Server{Ending: func() { close(ending) }, AtOnce: path == "/stuck?at=once", Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				switch r.URL.Path {
				case "/quick":
					time.Sleep(time.Second)
				case "/wakes":
					<-ending
				case "/stuck":
					<-r.Context().Done()
				}
			})})
			c := l.dial(other)
			defer c.Close()
			answered := make(chan bool, 1)
			go func() {
				fmt.Fprintf(c, "GET %s HTTP/1.1\r\nHost: a\r\n\r\n", path)
				_, err := http.ReadResponse(bufio.NewReader(c), nil)
				answered <- err == nil
			}()
			synctest.Wait()
			began := time.Now()
			stop()
			if took := time.Since(began); took < want || took > want+time.Second {
				t.Errorf("%s: the server ended after %v, want %v", path, took, want)
			}
			// With AtOnce, the response races with the close.
			if got := <-answered; got != (path != "/stuck") && path != "/stuck?at=once" {
				t.Errorf("%s: answered: %v", path, got)
			}
		})
	}
}

func TestServeFails(t *testing.T) {
	t.Parallel()
	l := &pipes{make(chan net.Conn), make(chan struct{})}
	l.Close()
	s := Server{Handler: http.NotFoundHandler(), Log: slog.New(slog.DiscardHandler)}
	if err := s.Serve(t.Context(), l); !errors.Is(err, net.ErrClosed) {
		t.Errorf("a listener that has failed: %v", err)
	}
}

func TestSourceOf(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		"192.0.2.7:1": "192.0.2.7", "[::ffff:192.0.2.7]:1": "192.0.2.7", "[2001:db8:1:2:3::4]:9": "2001:db8:1:2::", "[::1]:3": "::1", "@": "invalid IP",
	} {
		if got := sourceOf(text).String(); got != want {
			t.Errorf("%s counts as %s, want %s", text, got, want)
		}
	}
}

func TestRefuse(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l, stop := startServer(t, Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			Refuse(w, http.StatusConflict, "busy", "try <again>")
		})})
		c := l.dial(other)
		defer c.Close()
		go io.WriteString(c, get)
		resp, err := http.ReadResponse(bufio.NewReader(c), nil)
		if err != nil {
			t.Fatal(err)
		}
		var got map[string]any
		if err := json.NewDecoder(resp.Body).Decode(&got); err != nil || resp.StatusCode != 409 || resp.Header.Get("Content-Type") != "application/problem+json" {
			t.Errorf("status %d, %v, %v", resp.StatusCode, resp.Header, err)
		}
		if text := fmt.Sprint(got); text != "map[code:busy detail:try <again> status:409 title:Conflict type:about:blank]" {
			t.Errorf("problem document = %s, want code busy, status 409 and the given detail", text)
		}
		stop()
	})
}
