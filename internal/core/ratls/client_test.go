package ratls_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/claviger/claviger/attest/ratls"
	core "github.com/claviger/claviger/internal/core/ratls"
)

// counted counts the connections that d opens.
func counted(d *ratls.Dialer) *atomic.Int32 {
	n := new(atomic.Int32)
	d.Net = func(ctx context.Context, network, addr string) (net.Conn, error) {
		n.Add(1)
		return (&net.Dialer{}).DialContext(ctx, network, addr)
	}
	return n
}

// Both HTTP versions over channels of one server; HTTP/2 needs one connection for many requests at a time.
func TestHTTPVersions(t *testing.T) {
	t.Parallel()
	b := core.NewBed(t)
	l := ratls.NewListener(core.Loopback(t), core.ServerConfig(b, "node"))
	core.ServeHTTP(t, l)
	url := "https://" + l.Addr().String()
	d1, d2 := &ratls.Dialer{Config: core.ClientConfig(b, "app")}, &ratls.Dialer{Config: core.ClientConfig(b, "app")}
	if got := core.Get(t, d1.HTTP1Transport(), url); got != "HTTP/1.1 channel-bound for app/1" {
		t.Error(got)
	}
	conns, transport := counted(d2), d2.HTTP2Transport()
	if got := core.Get(t, transport, url+"/required"); got != "HTTP/2.0 channel-bound for app/1" {
		t.Error(got)
	}
	payload := bytes.Repeat([]byte("claviger"), 32<<10) // four stream windows
	var wg sync.WaitGroup
	for range 16 {
		wg.Go(func() {
			res, err := (&http.Client{Transport: transport}).Post(url+"/echo", "application/octet-stream", bytes.NewReader(payload))
			if err != nil {
				t.Error(err)
				return
			}
			defer res.Body.Close()
			if got, err := io.ReadAll(res.Body); err != nil || !bytes.Equal(got, payload) {
				t.Errorf("%d bytes of %d came back: %v", len(got), len(payload), err)
			}
		})
	}
	wg.Wait()
	if conns.Load() != 1 {
		t.Errorf("%d connections for 17 requests", conns.Load())
	}
}

// After Renew every request goes over a connection that was proved since, even while the old one is busy; and what is under
// way finishes.
func TestRenew(t *testing.T) {
	t.Parallel()
	b := core.NewBed(t)
	l := ratls.NewListener(core.Loopback(t), core.ServerConfig(b, "node"))
	core.ServeHTTP(t, l)
	url := "https://" + l.Addr().String()
	for name, of := range map[string]func(*ratls.Dialer) *ratls.Transport{"HTTP/1.1": (*ratls.Dialer).HTTP1Transport, "HTTP/2": (*ratls.Dialer).HTTP2Transport} {
		d := &ratls.Dialer{Config: core.ClientConfig(b, "app")}
		conns, transport := counted(d), of(d)
		body, feed := io.Pipe()
		res, err := transport.RoundTrip(must(http.NewRequestWithContext(t.Context(), http.MethodPost, url+"/stream", body)))
		if err != nil {
			t.Fatal(err)
		}
		transport.Renew()
		if core.Get(t, transport, url); conns.Load() != 2 {
			t.Errorf("%s: %d connections after Renew, want a second", name, conns.Load())
		}
		go func() { feed.Write([]byte("late")); feed.Close() }()
		if got, err := io.ReadAll(res.Body); err != nil || string(got) != "late" {
			t.Errorf("%s: the request under way got %q, %v", name, got, err)
		}
		res.Body.Close()
	}
}

// A URL without https names no attested connection, whatever the version.
func TestPlainURLs(t *testing.T) {
	t.Parallel()
	b := core.NewBed(t)
	d := &ratls.Dialer{Config: core.ClientConfig(b, "app")}
	k := must(ratls.NewKeyBoundDialer(t.Context(), core.KeyConfig(b, "app")))
	plain := core.Loopback(t)
	for name, transport := range map[string]*ratls.Transport{"HTTP/1.1": d.HTTP1Transport(), "HTTP/2": d.HTTP2Transport(), "key-bound": k.HTTPTransport()} {
		if _, err := (&http.Client{Transport: transport}).Get("http://" + plain.Addr().String()); !errors.Is(err, ratls.ErrPlainHTTP) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// Headers are bounded on both sides, in both versions.
func TestHTTPHeaderBounds(t *testing.T) {
	t.Parallel()
	b := core.NewBed(t)
	l := ratls.NewListener(core.Loopback(t), core.ServerConfig(b, "node"))
	core.ServeHTTP(t, l)
	url := "https://" + l.Addr().String()
	d := &ratls.Dialer{Config: core.ClientConfig(b, "app")}
	for name, transport := range map[string]*ratls.Transport{"HTTP/1.1": d.HTTP1Transport(), "HTTP/2": d.HTTP2Transport()} {
		t.Cleanup(transport.CloseIdleConnections)
		client := &http.Client{Transport: transport}
		if res, err := client.Get(url + "/big"); err == nil {
			res.Body.Close()
			t.Errorf("%s: a response header of %d bytes was taken", name, 2*ratls.MaxHTTPHeader)
		}
		req := must(http.NewRequestWithContext(t.Context(), http.MethodGet, url, nil))
		req.Header.Set("X-Big", strings.Repeat("x", 3*ratls.MaxHTTPHeader))
		res, err := client.Do(req)
		if err == nil {
			res.Body.Close()
			if res.StatusCode != http.StatusRequestHeaderFieldsTooLarge {
				t.Errorf("%s: a request header of %d bytes: %s", name, 3*ratls.MaxHTTPHeader, res.Status)
			}
		}
	}
}

// A caller finds out who answered it, in both versions, as the standard library lets it.
func TestHTTPTrace(t *testing.T) {
	t.Parallel()
	b := core.NewBed(t)
	l := ratls.NewListener(core.Loopback(t), core.ServerConfig(b, "node"))
	core.ServeHTTP(t, l)
	d := &ratls.Dialer{Config: core.ClientConfig(b, "app")}
	for name, transport := range map[string]*ratls.Transport{"HTTP/1.1": d.HTTP1Transport(), "HTTP/2": d.HTTP2Transport()} {
		t.Cleanup(transport.CloseIdleConnections)
		for range 2 { // a new connection and a pooled one
			var peer ratls.Peer
			ctx := httptrace.WithClientTrace(t.Context(), &httptrace.ClientTrace{GotConn: func(info httptrace.GotConnInfo) {
				if conn, ok := info.Conn.(*ratls.Conn); ok {
					peer = conn.Peer()
				}
			}})
			res, err := transport.RoundTrip(must(http.NewRequestWithContext(ctx, http.MethodGet, "https://"+l.Addr().String(), nil)))
			if err != nil {
				t.Fatal(err)
			}
			res.Body.Close()
			if peer.Verified == nil {
				t.Errorf("%s: the trace does not lead to the peer", name)
			}
		}
	}
}

// HTTP over the channel: the handler sees who asks, connections are reused, and each of them attested.
func TestHTTP(t *testing.T) {
	t.Parallel()
	b := core.NewBed(t)
	l := ratls.NewListener(core.Loopback(t), core.ServerConfig(b, "node"))
	server := &http.Server{ConnContext: ratls.ConnContext, Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		peer, ok := ratls.FromContext(r.Context())
		if !ok || peer.Verified == nil {
			http.Error(w, "no peer", http.StatusForbidden)
			return
		}
		fmt.Fprintf(w, "%x", peer.ReportData)
	})}
	go server.Serve(l)
	t.Cleanup(func() { server.Close() })

	var dials atomic.Int32
	d := &ratls.Dialer{Config: core.ClientConfig(b, "app"), Net: func(ctx context.Context, network, addr string) (net.Conn, error) {
		dials.Add(1)
		return (&net.Dialer{}).DialContext(ctx, network, addr)
	}}
	transport := &http.Transport{DialTLSContext: d.DialContext}
	t.Cleanup(transport.CloseIdleConnections)
	client := &http.Client{Transport: transport}
	var answers []string
	for range 2 {
		res, err := client.Get("https://" + l.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		body, err := io.ReadAll(res.Body)
		res.Body.Close()
		if err != nil || res.StatusCode != http.StatusOK || len(body) != 128 {
			t.Fatalf("%s %q %v", res.Status, body, err)
		}
		answers = append(answers, string(body))
	}
	if dials.Load() != 1 || answers[0] != answers[1] {
		t.Errorf("%d connections for two requests", dials.Load())
	}
	transport.CloseIdleConnections()
	res, err := client.Get("https://" + l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	body, _ := io.ReadAll(res.Body)
	res.Body.Close()
	if dials.Load() != 2 || string(body) == answers[0] {
		t.Error("a new connection did not attest anew")
	}
}

func TestContextWithoutChannel(t *testing.T) {
	t.Parallel()
	near, _ := net.Pipe()
	if _, ok := ratls.FromContext(ratls.ConnContext(context.Background(), near)); ok {
		t.Error("a plain connection has a peer")
	}
	// A refused server must not look like a connection through the interface.
	d := &ratls.Dialer{Config: core.ClientConfig(core.NewBed(t), "app"), Net: func(context.Context, string, string) (net.Conn, error) {
		c, far := net.Pipe()
		far.Close()
		return c, nil
	}}
	if c, err := d.DialContext(t.Context(), "tcp", "nowhere"); c != nil || err == nil {
		t.Errorf("got %v, %v", c, err)
	}
}

// Dialers without a configuration refuse, and a key-bound dialer proves its server.
func TestDialers(t *testing.T) {
	t.Parallel()
	if _, err := (&ratls.Dialer{}).DialContext(t.Context(), "tcp", "127.0.0.1:1"); !errors.Is(err, ratls.ErrConfig) {
		t.Errorf("zero Dialer: %v", err)
	}
	if _, err := new(ratls.KeyBoundDialer).DialContext(t.Context(), "tcp", "127.0.0.1:1"); !errors.Is(err, ratls.ErrConfig) {
		t.Errorf("zero KeyBoundDialer: %v", err)
	}
	if _, err := ratls.NewKeyBoundDialer(t.Context(), nil); !errors.Is(err, ratls.ErrConfig) {
		t.Errorf("no configuration: %v", err)
	}
	b := core.NewBed(t)
	server, client := core.KeyConfig(b, "node"), core.KeyConfig(b, "app")
	server.NextProtos, client.NextProtos = []string{"h2"}, []string{"h2"}
	l := must(ratls.NewKeyBoundListener(t.Context(), core.Loopback(t), server))
	core.ServeHTTP(t, l)
	if got := core.Get(t, must(ratls.NewKeyBoundDialer(t.Context(), client)).HTTPTransport(), "https://"+l.Addr().String()); got != "HTTP/2.0 key-bound as ego" {
		t.Error(got)
	}
}
