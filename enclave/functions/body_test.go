package functions

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	fnclient "github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/internal/httpserver"
)

// halfRequest returns an HTTP call that announces a body of length bytes, but has only sent bytes of it.
func halfRequest(length, sent int) string {
	return fmt.Sprintf("POST /v1/functions/%s/x HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n%s",
		strings.Repeat("0", 64), length, strings.Repeat("{", sent))
}

// Connections that declare the largest body and then stall hold neither a call permit nor memory, so other calls succeed.
func TestIdleConnectionsTakeNoPermit(t *testing.T) {
	t.Parallel()
	w := newTestHost(t, func(c *Config) { c.MaxCalls = 2 })
	w.deploy("p", "v1", 1)
	for i := range 64 {
		conn, err := net.Dial("tcp", strings.TrimPrefix(w.server.URL, "http://"))
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		if _, err := io.WriteString(conn, halfRequest(wire.MaxDocument, i*100)); err != nil {
			t.Fatal(err)
		}
	}
	c := w.client("p", "v1")
	for range 4 {
		if got := mustCall(t, c, "echo", "a"); got != `["a"]` {
			t.Fatalf(`echo: %s, want ["a"]`, got)
		}
	}
	if n := w.host.bodies.Used(); n != 0 {
		t.Errorf("declared bodies take %d bytes, want 0", n)
	}
}

// pipeServer serves a host over in-memory connections, for use in a synctest bubble. Unlike the daemon, it sets no limits.
func pipeServer(t *testing.T, h *Host) (dial func() net.Conn) {
	t.Helper()
	l := &pipeListener{conns: make(chan net.Conn), done: make(chan struct{})}
	server := &http.Server{Handler: h.Handler()}
	go func() { _ = server.Serve(l) }()
	t.Cleanup(func() {
		server.Close()
		h.Close()
		time.Sleep(time.Second) // in fake time: the server lets a refused client read the response before it closes
	})
	return func() net.Conn {
		ours, theirs := net.Pipe()
		l.conns <- theirs
		return ours
	}
}

type pipeListener struct {
	conns chan net.Conn
	done  chan struct{}
}

func (l *pipeListener) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.done:
		return nil, net.ErrClosed
	}
}
func (l *pipeListener) Close() error {
	select {
	case <-l.done:
	default:
		close(l.done)
	}
	return nil
}
func (l *pipeListener) Addr() net.Addr { return &net.UnixAddr{Name: "pipe", Net: "unix"} }

func newBareHost(t *testing.T) *Host {
	t.Helper()
	h, err := New(t.Context(), Config{
		Keys: newKeys(t, 'r'), Runtime: testRuntime, Runner: newRunner(), Files: persisttest.NewFiles(),
		NoFreshnessUnsafe: true, OpenToAnyOwner: true, MaxCalls: 1,
	})
	if err != nil {
		t.Fatal(err)
	}
	return h
}

// A request whose body stalls is refused at its deadline, and its memory returns to the budget.
func TestSlowBodiesEnd(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		length, sent int
	}{{100, 1}, {wire.MaxDocument, 0}, {wire.MaxDocument, 3 << 20}} {
		synctest.Test(t, func(t *testing.T) {
			h := newBareHost(t)
			c := pipeServer(t, h)()
			defer c.Close()
			began := time.Now()
			go func() { _, _ = io.WriteString(c, halfRequest(tc.length, tc.sent)) }()
			synctest.Wait()
			// Only a body that has exceeded httpserver.Own uses the shared budget, and then for at most twice the bytes received.
			if used := h.bodies.Used(); (used > 0) != (tc.sent > httpserver.Own) || used > 2*int64(tc.sent) {
				t.Errorf("%d of %d bytes sent: %d taken from the budget", tc.sent, tc.length, used)
			}
			if len(h.permits) != 0 {
				t.Error("an unfinished body holds a permit")
			}
			resp, err := http.ReadResponse(bufio.NewReader(c), nil)
			if err != nil {
				t.Fatal(err)
			}
			took, most := time.Since(began), bodyPace.Time(int64(tc.length))
			if resp.StatusCode != http.StatusRequestTimeout || !resp.Close || took > most {
				t.Errorf("%d of %d bytes: status %d after %v, want 408 and the end within %v", tc.sent, tc.length, resp.StatusCode, took, most)
			}
			resp.Body.Close()
			synctest.Wait()
			if used := h.bodies.Used(); used != 0 {
				t.Errorf("%d bytes of the body budget are still reserved, want 0", used)
			}
		})
	}
}

// While the body budget is exhausted, small calls succeed and large calls are refused as busy.
func TestLargeBodiesDoNotBlockSmallOnes(t *testing.T) {
	t.Parallel()
	w := newTestHost(t)
	w.deploy("p", "v1", 1)
	if !w.host.bodies.Reserve(bodyBudgetBytes) {
		t.Fatal("cannot reserve the whole body budget of an idle host")
	}
	c := w.client("p", "v1")
	if got := mustCall(t, c, "echo", "a"); got != `["a"]` {
		t.Errorf(`echo: %s, want ["a"]`, got)
	}
	_, err := c.Call(t.Context(), "echo", args(strings.Repeat("x", 200_000)))
	if p, ok := errors.AsType[*fnclient.Problem](err); !ok || p.Code != fnclient.CodeBusy || p.Status != http.StatusServiceUnavailable {
		t.Errorf("a large call: %v, want busy", err)
	}
	w.host.bodies.Release(bodyBudgetBytes)
	if got := mustCall(t, c, "echo", strings.Repeat("x", 200_000)); len(got) != 200_004 {
		t.Errorf("a large call afterwards: %d bytes, want 200004", len(got))
	}
	if n := w.host.bodies.Used(); n != 0 {
		t.Errorf("%d bytes of the body budget are still reserved, want 0", n)
	}
}

func TestBodiesNeedAValidContentLength(t *testing.T) {
	t.Parallel()
	w := newTestHost(t)
	target := w.server.URL + "/v1/functions/" + strings.Repeat("0", 64) + "/x"
	for name, tc := range map[string]struct {
		body io.Reader
		want int
	}{
		"chunked":   {io.MultiReader(strings.NewReader("{}")), http.StatusLengthRequired},
		"too large": {bytes.NewReader(make([]byte, wire.MaxDocument+1)), http.StatusRequestEntityTooLarge},
		"none":      {nil, http.StatusBadRequest},
	} {
		req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, target, tc.body)
		if err != nil {
			t.Fatal(err)
		}
		resp, err := http.DefaultClient.Do(req)
		if err != nil {
			t.Fatalf("%s: send the request: %v", name, err)
		}
		resp.Body.Close()
		if resp.StatusCode != tc.want {
			t.Errorf("%s: status %d, want %d", name, resp.StatusCode, tc.want)
		}
	}
}

// A caller that never reads its large reply does not hold the host's only permit. The reply counts against the body budget until
// it times out.
func TestUnreadRepliesHoldNoPermit(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		h := newBareHost(t)
		dial := pipeServer(t, h)
		owner := newOwnerKey(t)
		code := []byte("v1")
		d, err := fnclient.SignDeployment(owner, "p", testRuntime, code, 1)
		if err != nil {
			t.Fatal(err)
		}
		id, err := d.ProjectID()
		if err != nil {
			t.Fatal(err)
		}
		sealed, _, err := fnclient.SealDeployment(h.PublicKey(), d, code)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := h.deploy(t.Context(), id, sealed); err != nil {
			t.Fatal(err)
		}
		client := func(c net.Conn) *fnclient.Client {
			return &fnclient.Client{
				Endpoint: "http://host", HTTP: &http.Client{Transport: &http.Transport{
					DialContext: func(context.Context, string, string) (net.Conn, error) { return c, nil },
				}},
				Target: fnclient.Target{RuntimeKey: h.PublicKey(), Runtime: testRuntime, Project: id, Code: fnclient.HashCode(code), NoFreshnessUnsafe: true},
			}
		}
		unread := dial()
		session, large := h.currentSession(), args(strings.Repeat("x", 500_000))
		request, _, err := fnclient.SealCall(client(unread).Target, session, "echo", large)
		if err != nil {
			t.Fatal(err)
		}
		body := fmt.Sprintf(`{"code_hash":%q,"request":%q}`, fnclient.HashCode(code), wire.Base64Strict.EncodeToString(request))
		go fmt.Fprintf(unread, "POST /v1/functions/%s/echo HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n%s", id, len(body), body)
		synctest.Wait() // until the reply waits for its reader
		if n := h.bodies.Used(); n == 0 {
			t.Error("a reply that waits takes nothing from the budget")
		}
		reading := dial()
		defer reading.Close()
		if res, err := client(reading).Call(t.Context(), "echo", args("a")); err != nil || string(res.Value) != `["a"]` {
			t.Errorf(`echo while another caller does not read: %s, %v, want ["a"]`, res.Value, err)
		}
		time.Sleep(bodyPace.Time(2 << 20))
		synctest.Wait()
		if n := h.bodies.Used(); n != 0 {
			t.Errorf("after its timeout, the unread reply still takes %d bytes, want 0", n)
		}
		unread.Close()
	})
}
