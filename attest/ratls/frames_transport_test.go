package ratls

import (
	"context"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"strconv"
	"strings"
	"testing"

	"github.com/claviger/claviger/internal/exchange"
)

// serveFrames is serveHTTP for a server that takes frames on channels of their own protocol.
func serveFrames(t *testing.T, l net.Listener, protocol string) {
	t.Helper()
	s := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Length", strconv.FormatInt(r.ContentLength, 10))
		describeClient(w, r)
		io.Copy(w, r.Body)
	})}
	ConfigureServer(s)
	both := exchange.NewServer(s, func(c net.Conn) bool { return c.(*Conn).Peer().Protocol == protocol })
	go both.Serve(l)
	t.Cleanup(func() { both.Close(); l.Close() })
}

// Requests use frames if the server supports them. Otherwise they use HTTP/2, as do streams and bodies that exceed a frame.
func TestFramesTransport(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	for name, knows := range map[string]bool{"a server of ours": true, "an older one": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			cfg := serverConfig(b, "node")
			if knows {
				cfg.Protocols = append(cfg.Protocols, "frames/1")
			}
			l := NewListener(listenLoopback(t), cfg)
			serveFrames(t, l, "frames/1")
			conns := 0
			dialer := func(protocol string) DialFunc {
				cfg := clientConfig(b, "app")
				cfg.Protocols = []string{protocol}
				return func(ctx context.Context, network, addr string) (*Conn, error) {
					conns++
					return (&Dialer{Config: cfg}).dialChannel(ctx, network, addr)
				}
			}
			transport := dialer("frames/1").FramesTransport(dialer("app/1"))
			t.Cleanup(transport.CloseIdleConnections)
			send := func(body io.Reader) string {
				var peer Peer
				ctx := httptrace.WithClientTrace(t.Context(), &httptrace.ClientTrace{GotConn: func(info httptrace.GotConnInfo) {
					peer = info.Conn.(*Conn).Peer()
				}})
				r := must(http.NewRequestWithContext(ctx, http.MethodPost, "https://"+l.Addr().String(), body))
				res, err := transport.RoundTrip(r)
				if err != nil {
					t.Fatal(err)
				}
				defer res.Body.Close()
				if length := res.Header.Get("Length"); body == nil && length != "0" {
					t.Errorf("no body, of length %s", length)
				}
				if peer.Verified == nil {
					t.Error("the trace does not lead to the peer")
				}
				return string(must(io.ReadAll(res.Body)))
			}
			want := map[bool]string{true: "HTTP/2.0 channel-bound for frames/1body", false: "HTTP/2.0 channel-bound for app/1body"}[knows]
			if got := send(nil); got+"body" != want {
				t.Errorf("without a body: %s", got)
			}
			for range 2 {
				if got := send(strings.NewReader("body")); got != want {
					t.Errorf("response = %q, want %q", got, want)
				}
			}
			if got := map[bool]int{true: 1, false: 2}[knows]; conns != got {
				t.Errorf("%d connections, want %d", conns, got)
			}
			if got := send(struct{ io.Reader }{strings.NewReader("body")}); got != "HTTP/2.0 channel-bound for app/1body" {
				t.Errorf("a stream: %s", got)
			}
			if got := send(strings.NewReader(strings.Repeat("x", exchange.MaxBody+1))); !strings.HasPrefix(got, "HTTP/2.0 channel-bound for app/1x") {
				t.Errorf("a large body: %.60s", got)
			}
			before := conns
			transport.Renew()
			if got := send(strings.NewReader("body")); got != want || conns == before {
				t.Errorf("after Renew: %s, %d connections", got, conns-before)
			}
		})
	}
}

// A plain HTTP URL, and a body shorter than its Content-Length, each give an error that names the cause.
func TestFramesTransportRefuses(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	dial := (&Dialer{Config: clientConfig(b, "app")}).dialChannel
	transport := DialFunc(dial).FramesTransport(dial)
	plain := listenLoopback(t)
	r := must(http.NewRequestWithContext(t.Context(), http.MethodPost, "http://"+plain.Addr().String(), nil))
	if _, err := transport.RoundTrip(r); err == nil || !strings.Contains(err.Error(), ErrPlainHTTP.Error()) {
		t.Errorf("a plain URL: %v", err)
	}
	r = must(http.NewRequestWithContext(t.Context(), http.MethodPost, "https://"+plain.Addr().String(), strings.NewReader("x")))
	r.ContentLength = 2
	if _, err := transport.RoundTrip(r); err == nil || !strings.Contains(err.Error(), "reading the body") {
		t.Errorf("half a body: %v", err)
	}
}
