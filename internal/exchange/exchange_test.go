package exchange

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/internal/framing"
)

// fixture is a server and a pool of clients, with connections in memory. Everything runs inside a synctest bubble, which fails if a goroutine
// stays.
type fixture struct {
	*testing.T
	server *Server
	pool   *Pool
	log    *lines
	pipes  chan net.Conn
	closed chan struct{}
	dialed atomic.Int64
}

// lines is a log that several write.
type lines struct {
	mu sync.Mutex
	bytes.Buffer
}

func (l *lines) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.Buffer.Write(p)
}

func (l *lines) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.Buffer.String()
}

func (b *fixture) Accept() (net.Conn, error) {
	select {
	case c := <-b.pipes:
		return c, nil
	case <-b.closed:
		return nil, net.ErrClosed
	}
}

func (b *fixture) Close() error {
	select {
	case <-b.closed:
	default:
		close(b.closed)
	}
	return nil
}

func (b *fixture) Addr() net.Addr { return &net.UnixAddr{Name: "pipe", Net: "unix"} }

func (b *fixture) dial(context.Context, string, string) (net.Conn, error) {
	ours, theirs := net.Pipe()
	select {
	case b.pipes <- theirs:
		b.dialed.Add(1)
		return ours, nil
	case <-b.closed:
		return nil, errors.New("connection refused")
	}
}

// runWithServer runs a test with a server.
func runWithServer(t *testing.T, handler http.HandlerFunc, test func(b *fixture)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		b := &fixture{T: t, log: new(lines), pipes: make(chan net.Conn), closed: make(chan struct{})}
		b.server = NewServer(&http.Server{Handler: handler, ErrorLog: log.New(b.log, "", 0), ReadTimeout: 7 * time.Second, IdleTimeout: time.Minute},
			func(net.Conn) bool { return true })
		b.pool = NewPool(b.dial)
		ended := make(chan error)
		go func() { ended <- b.server.Serve(b) }()
		test(b)
		b.pool.Retire()
		b.server.Close()
		if err := <-ended; !errors.Is(err, http.ErrServerClosed) {
			t.Errorf("Serve = %v, want ErrServerClosed", err)
		}
	})
}

// sendRequest sends a request and returns the answer in one line.
func (b *fixture) sendRequest(ctx context.Context, path, body string) string {
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, "https://node:1"+path, nil)
	if err != nil {
		return "error: " + err.Error()
	}
	res, err := b.pool.Do(r, []byte(body))
	if err != nil {
		return "error: " + err.Error()
	}
	defer res.Body.Close()
	raw, err := io.ReadAll(res.Body)
	if err != nil {
		return "error: " + err.Error()
	}
	return fmt.Sprintf("%d %s", res.StatusCode, raw)
}

func echoBody(w http.ResponseWriter, r *http.Request) { _, _ = io.Copy(w, r.Body) }

// The handler receives the request unchanged, and the client the response. Headers that are set after WriteHeader are not sent, and
// closing the response's body wipes it.
func TestCarries(t *testing.T) {
	runWithServer(t, func(w http.ResponseWriter, r *http.Request) {
		body, err := io.ReadAll(r.Body)
		if err != nil || r.ContentLength != int64(len(body)) {
			t.Errorf("%d bytes of %d: %v", len(body), r.ContentLength, err)
		}
		w.Header()["Several"] = []string{"1", "2"}
		w.Header().Set("Late", "no")
		w.Header().Del("Late")
		w.WriteHeader(http.StatusTeapot)
		w.Header().Set("Late", "yes")
		fmt.Fprint(w, r.Method, " ", r.Host, " ", r.URL.Path, " ", r.URL.RawQuery, " ", r.RequestURI, " ", r.Header["Several"], " ", string(body))
	}, func(b *fixture) {
		r, err := http.NewRequestWithContext(b.Context(), http.MethodPut, "https://node/a%2Fb?c=d", nil)
		if err != nil {
			b.Fatal(err)
		}
		r.Header["Several"] = []string{"3", "4"}
		res, err := b.pool.Do(r, []byte("body"))
		if err != nil {
			b.Fatal(err)
		}
		raw, err := io.ReadAll(res.Body)
		const want = "PUT node /a/b c=d /a%2Fb?c=d [3 4] body"
		if err != nil || string(raw) != want {
			b.Errorf("response body = %q, %v; want %q", raw, err, want)
		}
		if res.Status != "418 I'm a teapot" {
			b.Errorf("status = %q, want 418 I'm a teapot", res.Status)
		}
		if res.ContentLength != int64(len(want)) {
			b.Errorf("ContentLength = %d, want %d", res.ContentLength, len(want))
		}
		if res.Request != r {
			b.Error("the response does not point to its request")
		}
		if fmt.Sprint(res.Header) != "map[Several:[1 2]]" {
			b.Errorf("headers %v", res.Header)
		}
		body := res.Body.(*responseBody).raw
		res.Body.Close()
		if _, err := res.Body.Read(make([]byte, 1)); err == nil || !bytes.Equal(body, make([]byte, len(body))) {
			b.Errorf("after Close: %q, %v", body, err)
		}
		r.Method = http.MethodHead
		if res, err = b.pool.Do(r, nil); err != nil || res.Body != http.NoBody || res.ContentLength <= 0 {
			b.Errorf("HEAD: %+v, %v", res, err)
		}
	})
}

// Bodies of all sizes, with more requests than one connection takes.
func TestManyAtOnce(t *testing.T) {
	var mu sync.Mutex
	running, most := map[string]int{}, 0
	runWithServer(t, func(w http.ResponseWriter, r *http.Request) {
		mu.Lock()
		running[""]++
		most = max(most, running[""])
		mu.Unlock()
		time.Sleep(time.Second)
		mu.Lock()
		running[""]--
		mu.Unlock()
		echoBody(w, r)
	}, func(b *fixture) {
		var all sync.WaitGroup
		for i := range MaxRequests + 1 {
			all.Go(func() {
				body := strings.Repeat("x", i*100)
				if got := b.sendRequest(b.Context(), "/", body); got != "200 "+body {
					b.Errorf("request %d: %.40s", i, got)
				}
			})
		}
		all.Wait()
		if most != MaxRequests+1 || b.dialed.Load() != 2 {
			b.Errorf("%d requests ran at a time on %d connections", most, b.dialed.Load())
		}
		for _, size := range []int{0, chunkSize, maxRequestBytes + 1, MaxBody} {
			body := strings.Repeat("y", size)
			if got := b.sendRequest(b.Context(), "/", body); got != "200 "+body {
				b.Errorf("%d bytes: %.40s", size, got)
			}
		}
	})
}

// The large requests of a connection wait for each other before they take memory.
func TestLargeRequestsWaitForMemory(t *testing.T) {
	var mu sync.Mutex
	running, most := 0, 0
	runWithServer(t, func(_ http.ResponseWriter, r *http.Request) {
		mu.Lock()
		running++
		most = max(most, running)
		mu.Unlock()
		time.Sleep(time.Second)
		mu.Lock()
		running--
		mu.Unlock()
	}, func(b *fixture) {
		var all sync.WaitGroup
		for range 9 {
			all.Go(func() {
				if got := b.sendRequest(b.Context(), "/", strings.Repeat("x", maxRequestBytes/4)); got != "200 " {
					b.Errorf("response to a large request = %q, want 200", got)
				}
			})
		}
		all.Wait()
		if most != 3 { // four bodies would fit, but not with their headers
			b.Errorf("%d large requests at a time; want 3", most)
		}
	})
}

// The time for which a partly received request waits for memory does not count against the read timeout.
func TestWaitForMemoryDoesNotCountAgainstReadTimeout(t *testing.T) {
	runWithServer(t, func(_ http.ResponseWriter, r *http.Request) { time.Sleep(10 * time.Second) }, func(b *fixture) {
		conn, err := b.dial(b.Context(), "", "")
		if err != nil {
			b.Fatal(err)
		}
		defer conn.Close()
		frame := encodeTestRequest(2, "/", strings.Repeat("x", maxRequestBytes))
		go func() {
			for _, part := range [][]byte{encodeTestRequest(1, "/", ""), frame[:3], frame[3:]} {
				_, _ = conn.Write(part)
			}
		}()
		for range 2 {
			_, n, err := framing.ReadHead[kind](conn)
			if err == nil {
				_, err = io.CopyN(io.Discard, conn, n)
			}
			if err != nil {
				b.Errorf("in the place of an answer: %v", err)
			}
		}
	})
}

// Cancelling a request cancels its handler's context, and does not affect the connection or its other requests.
func TestCancel(t *testing.T) {
	ended := make(chan time.Duration, 1)
	runWithServer(t, func(w http.ResponseWriter, r *http.Request) {
		began := time.Now()
		if r.URL.Path == "/long" {
			<-r.Context().Done()
			ended <- time.Since(began)
			return
		}
		time.Sleep(3 * time.Second)
		if r.Context().Err() != nil {
			t.Error("a neighbour was cancelled")
		}
		echoBody(w, r)
	}, func(b *fixture) {
		var neighbour sync.WaitGroup
		neighbour.Go(func() {
			if got := b.sendRequest(b.Context(), "/", "n"); got != "200 n" {
				b.Errorf("response beside a cancelled request = %q, want 200 n", got)
			}
		})
		why := errors.New("enough")
		ctx, cancel := context.WithTimeoutCause(b.Context(), time.Second, why)
		defer cancel()
		if got := b.sendRequest(ctx, "/long", ""); got != "error: enough" {
			b.Errorf("the cancelled request returned %q, want the context's cause", got)
		}
		if took := <-ended; took != time.Second {
			b.Errorf("the handler heard of it after %v", took)
		}
		neighbour.Wait()
		large, giveUp := context.WithTimeoutCause(b.Context(), time.Second, why)
		defer giveUp()
		if got := b.sendRequest(large, "/long", strings.Repeat("x", maxRequestBytes)); got != "error: enough" {
			b.Errorf("the cancelled request returned %q, want the context's cause", got)
		}
		if took := <-ended; took != time.Second {
			b.Errorf("the handler of a large request heard of it after %v", took)
		}
		if got := b.sendRequest(ctx, "/", ""); got != "error: enough" {
			b.Errorf("the cancelled request returned %q, want the context's cause", got)
		}
		if b.dialed.Load() != 1 {
			b.Errorf("%d connections; want 1", b.dialed.Load())
		}
	})
}

// Shutdown lets the running requests finish, and refuses new connections.
func TestDrain(t *testing.T) {
	runWithServer(t, func(w http.ResponseWriter, r *http.Request) {
		time.Sleep(2 * time.Second)
		echoBody(w, r)
	}, func(b *fixture) {
		if got := b.sendRequest(b.Context(), "/", "warm"); got != "200 warm" {
			b.Fatalf("first response = %q, want 200 warm", got)
		}
		var all sync.WaitGroup
		for range 8 {
			all.Go(func() {
				if got := b.sendRequest(b.Context(), "/", "under way"); got != "200 under way" {
					b.Errorf("response during Shutdown = %q, want 200 under way", got)
				}
			})
		}
		synctest.Wait()
		began := time.Now()
		if err := b.server.Shutdown(b.Context()); err != nil || time.Since(began) != 2*time.Second {
			b.Errorf("after %v: %v", time.Since(began), err)
		}
		all.Wait()
		if got := b.sendRequest(b.Context(), "/", ""); got != "error: connection refused" {
			b.Errorf("a request after Shutdown returned %q, want a refused connection", got)
		}
	})
}

// A request that is sent just before the server announces that it is closing the connection is retried on a new one.
func TestRequestToDrainingConnectionIsRetried(t *testing.T) {
	runWithServer(t, echoBody, func(b *fixture) {
		if got := b.sendRequest(b.Context(), "/", "1"); got != "200 1" {
			b.Fatalf("first response = %q, want 200 1", got)
		}
		synctest.Wait()
		for c := range b.server.conns {
			c.mu.Lock()
			c.draining = true // the client learns of this only a second later
			c.mu.Unlock()
			time.AfterFunc(time.Second, func() { _ = c.write(controlFrame(kindClosing, 1)) })
		}
		if got := b.sendRequest(b.Context(), "/", "2"); got != "200 2" || b.dialed.Load() != 2 {
			b.Errorf("%s, %d connections", got, b.dialed.Load())
		}
	})
}

// A handler that panics or writes too much produces an empty 500, and never a partial response.
func TestFailedHandlerNeverLooksSuccessful(t *testing.T) {
	runWithServer(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Kind", "whole")
		_, _ = io.WriteString(w, "secret")
		switch r.URL.Path {
		case "/panic":
			panic("secret")
		case "/error":
			panic(errors.New("secret"))
		case "/abort":
			panic(http.ErrAbortHandler)
		case "/long":
			for range 3 {
				_, _ = w.Write(make([]byte, MaxBody/2))
			}
		}
	}, func(b *fixture) {
		for path, want := range map[string]string{"/panic": "500 ", "/error": "500 ", "/abort": "500 ", "/long": "500 ", "/": "200 secret"} {
			if got := b.sendRequest(b.Context(), path, ""); got != want {
				b.Errorf("response for %s = %.60s, want %s", path, got, want)
			}
		}
		if logged := b.log.String(); strings.Count(logged, "panic serving") != 2 || strings.Contains(logged, "secret") {
			b.Errorf("log = %q, want two panics without their values", logged)
		}
	})
}

// A dial that hangs does not keep later requests from reaching the server once it is back.
func TestStalledDialDoesNotBlockNewDials(t *testing.T) {
	runWithServer(t, echoBody, func(b *fixture) {
		var back atomic.Bool
		dial := b.pool.dial
		b.pool.dial = func(ctx context.Context, network, addr string) (net.Conn, error) {
			if !back.Load() {
				<-ctx.Done()
				return nil, ctx.Err()
			}
			return dial(ctx, network, addr)
		}
		ctx, cancel := context.WithTimeout(b.Context(), slowDial)
		defer cancel()
		if got := b.sendRequest(ctx, "/", ""); got != "error: context deadline exceeded" {
			b.Errorf("a request during a stalled dial returned %q, want a timeout", got)
		}
		back.Store(true)
		began := time.Now()
		if got := b.sendRequest(b.Context(), "/", "x"); got != "200 x" || time.Since(began) != 0 {
			b.Errorf("after %v: %s", time.Since(began), got)
		}
		time.Sleep(dialTimeout) // the old one ends
		if got := b.sendRequest(b.Context(), "/", "x"); got != "200 x" || b.dialed.Load() != 1 {
			b.Errorf("%s on %d connections", got, b.dialed.Load())
		}
	})
}

// An idle connection is closed without affecting callers.
func TestIdle(t *testing.T) {
	runWithServer(t, echoBody, func(b *fixture) {
		for range 3 {
			if got := b.sendRequest(b.Context(), "/", "x"); got != "200 x" {
				b.Errorf("response on a new connection = %q, want 200 x", got)
			}
			time.Sleep(2 * time.Minute)
			synctest.Wait()
			if len(b.server.conns) != 0 {
				b.Error("an idle connection stays open")
			}
		}
		if b.dialed.Load() != 3 {
			b.Errorf("%d connections; want 3", b.dialed.Load())
		}
	})
}

// Retire lets a running request finish, and then closes its connection.
func TestRetire(t *testing.T) {
	runWithServer(t, func(w http.ResponseWriter, r *http.Request) {
		time.Sleep(time.Second)
		echoBody(w, r)
	}, func(b *fixture) {
		done := make(chan string)
		go func() { done <- b.sendRequest(b.Context(), "/", "x") }()
		synctest.Wait()
		b.pool.CloseIdleConnections()
		b.pool.Retire()
		if got := <-done; got != "200 x" {
			b.Errorf("response during Retire = %q, want 200 x", got)
		}
		synctest.Wait()
		if len(b.server.conns) != 0 {
			b.Error("the connection stays open")
		}
	})
}
