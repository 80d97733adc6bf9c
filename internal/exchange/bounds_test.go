package exchange

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/internal/framing"
)

// Carries accepts a request only if the server would. Each case is at a limit, or one beyond it.
func TestCarriesAtTheLimits(t *testing.T) {
	t.Parallel()
	headers := func(n int) http.Header {
		h := http.Header{}
		for i := range n {
			h.Add("A", fmt.Sprint(i))
		}
		return h
	}
	value := strings.Repeat("x", MaxHead/2-2*lengthSize-1)
	for name, tc := range map[string]struct {
		url, host string
		header    http.Header
		body      int
		want      bool
	}{
		"the largest body":      {"https://h/", "", nil, MaxBody, true},
		"a larger body":         {"https://h/", "", nil, MaxBody + 1, false},
		"the longest path":      {"https://h/" + strings.Repeat("p", MaxHead/16-4) + "?qq", "", nil, 0, true},
		"a longer path":         {"https://h/" + strings.Repeat("p", MaxHead/16-3) + "?qq", "", nil, 0, false},
		"the longest host":      {"https://h/", strings.Repeat("h", MaxHead/16-2), nil, 0, true},
		"a longer host":         {"https://h/", strings.Repeat("h", MaxHead/16-1), nil, 0, false},
		"the most headers":      {"https://h/", "", headers(maxHeaders), 0, true},
		"more headers":          {"https://h/", "", headers(maxHeaders + 1), 0, false},
		"the longest headers":   {"https://h/", "", http.Header{"A": {value}}, 0, true},
		"longer headers":        {"https://h/", "", http.Header{"A": {value + "x"}}, 0, false},
		"all kinds of letters":  {"https://h/", "", http.Header{"Za-Az09_9": {" a\tb~"}}, 0, true},
		"a space in a name":     {"https://h/", "", http.Header{"A b": {"x"}}, 0, false},
		"a line in a value":     {"https://h/", "", http.Header{"A": {"x\r\nB: y"}}, 0, false},
		"a name of another way": {"https://h/", "", http.Header{"a": {"x"}}, 0, false},
	} {
		u, err := url.Parse(tc.url)
		if err != nil {
			t.Fatal(err)
		}
		if got := Carries(&http.Request{URL: u, Host: tc.host, Header: tc.header}, make([]byte, tc.body)); got != tc.want {
			t.Errorf("%s: Carries = %t, want %t", name, got, tc.want)
		}
	}
	for text, want := range map[string]string{"https://a": "a:443", "https://a:1": "a:1", "https://[::1]": "[::1]:443"} {
		if u, err := url.Parse(text); err != nil || dialAddress(u) != want {
			t.Errorf("dialAddress(%s) = %s, %v; want %s", text, dialAddress(u), err, want)
		}
	}
}

// The server sees the request's Host, or else the URL's. A trace's GotConn is called if it is set.
func TestHostAndTrace(t *testing.T) {
	runWithServer(t, func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprint(w, r.Host, r.Body == http.NoBody)
	}, func(b *fixture) {
		told := 0
		for host, want := range map[string]string{"": "node:1true", "named": "namedtrue"} {
			for _, trace := range []*httptrace.ClientTrace{{}, {GotConn: func(httptrace.GotConnInfo) { told++ }}} {
				r, err := http.NewRequestWithContext(httptrace.WithClientTrace(b.Context(), trace), http.MethodGet, "https://node:1/", nil)
				if err != nil {
					b.Fatal(err)
				}
				r.Host = host
				res, err := b.pool.Do(r, nil)
				if err != nil {
					b.Fatal(err)
				}
				if raw, err := io.ReadAll(res.Body); err != nil || string(raw) != want {
					b.Errorf("host %q: the server sees %s, %v", host, raw, err)
				}
			}
		}
		if told != 2 {
			b.Errorf("two requests wanted to know, and %d were told", told)
		}
	})
}

// Request ids are never reused. After a connection has used the highest id, the next request opens a new one.
func TestConnectionClosesAfterLastRequestID(t *testing.T) {
	runWithServer(t, echoBody, func(b *fixture) {
		for i, next := range []uint32{0, 1<<32 - 2, 0} {
			if i == 1 {
				b.pool.conns["node:1"][0].lastID = next
			}
			if got := b.sendRequest(b.Context(), "/", "x"); got != "200 x" {
				b.Errorf("request %d: %s", i, got)
			}
		}
		if b.dialed.Load() != 2 {
			b.Errorf("%d connections; want 2", b.dialed.Load())
		}
	})
}

// A client hangs up after a minute without a request, though the server is alive.
func TestClientClosesIdleConnection(t *testing.T) {
	ended := make(chan time.Duration, 1)
	runWithFakeServer(t, func(conn net.Conn) {
		began := time.Now()
		for {
			k, n, err := framing.ReadHead[kind](conn)
			if err != nil {
				ended <- time.Since(began)
				return
			}
			if _, err := io.CopyN(io.Discard, conn, n); err != nil {
				return
			}
			answer := controlFrame(kindPong, 0)
			if k == kindRequest {
				answer = encodeTestResponse(1, "999", "x") // the last status that there can be
			}
			if _, err := conn.Write(answer); err != nil {
				return
			}
		}
	}, func(b *fixture) {
		if got := b.sendRequest(b.Context(), "/", ""); got != "999 x" {
			b.Errorf("response = %q, want 999 x", got)
		}
		time.Sleep(2 * clientIdleTimeout)
		select {
		case after := <-ended:
			if after != clientIdleTimeout {
				b.Errorf("it hung up after %v", after)
			}
		default:
			b.Error("it never hangs up")
		}
	})
}

// A request whose connection fails before it is sent can safely be retried on another one.
func TestUnsentRequestIsRetriedAfterConnectionLoss(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ours, theirs := net.Pipe()
		defer theirs.Close()
		c := newClientConn(ours, &NewPool(nil).retired)
		if !c.reserveSlot() {
			t.Fatal("no place")
		}
		c.fail(io.ErrUnexpectedEOF)
		if over, err := c.isClosing(); !over || !errors.Is(err, errConnectionLost) || !errors.Is(err, io.ErrUnexpectedEOF) {
			t.Errorf("over: %t, %v", over, err)
		}
		if _, err := c.roundTrip(t.Context(), beginMessage(nil, kindRequest, nil, "GET", "/", "h")); err != errServerDraining {
			t.Errorf("roundTrip on a lost connection: %v, want errServerDraining", err)
		}
	})
}

// A caller whose new connection fails at once gets the cause.
func TestLossOfNewConnectionIsReported(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ours, theirs := net.Pipe()
		defer theirs.Close()
		p := NewPool(nil)
		d := &pendingDial{started: time.Now(), done: make(chan struct{}), conn: newClientConn(ours, &p.retired)}
		d.conn.fail(io.ErrUnexpectedEOF)
		close(d.done)
		p.dials["h:1"] = d
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		if _, err := p.acquireConn(ctx, "h:1"); !errors.Is(err, errConnectionLost) || !strings.HasPrefix(err.Error(), "h:1: ") {
			t.Errorf("acquireConn: %v, want errConnectionLost with the address", err)
		}
	})
}

// A request that exactly fills the memory limit does not wait. If it did, synctest would report a deadlock.
func TestRequestMemoryLimitIsExact(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ours, theirs := net.Pipe()
		defer ours.Close()
		defer theirs.Close()
		c := newServerConn(NewServer(&http.Server{}, nil), ours)
		defer c.cancel()
		c.requestBytes = maxRequestBytes - 10
		c.awaitCapacity(kindRequest, 10)
	})
}

// Shutdown finishes the running requests, and then waits lingerTime for a client that does not close its connection.
func TestShutdownLingersForClientsThatStayConnected(t *testing.T) {
	for name, tc := range map[string]struct {
		sends []byte
		want  time.Duration
	}{
		"without a request": {nil, lingerTime},
		"with a request":    {encodeTestRequest(1, "/", "x"), 5*time.Second + lingerTime},
	} {
		t.Run(name, func(t *testing.T) {
			runWithServer(t, func(http.ResponseWriter, *http.Request) { time.Sleep(5 * time.Second) }, func(b *fixture) {
				conn, err := b.dial(context.Background(), "", "")
				if err != nil {
					b.Fatal(err)
				}
				defer conn.Close()
				go io.Copy(io.Discard, conn)
				if _, err := conn.Write(tc.sends); err != nil {
					b.Fatal(err)
				}
				synctest.Wait()
				began := time.Now()
				ctx, cancel := context.WithTimeout(b.Context(), time.Minute)
				defer cancel()
				if err := b.server.Shutdown(ctx); err != nil || time.Since(began) != tc.want {
					b.Errorf("after %v: %v", time.Since(began), err)
				}
			})
		})
	}
}
