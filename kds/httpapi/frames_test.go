package httpapi

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"strconv"
	"strings"
	"testing"

	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/internal/exchange"
	"github.com/claviger/claviger/kds/api"
)

// requestFunc sends a request and returns the whole answer.
type requestFunc func(method, path, body string) string

// serveBothProtocols serves a handler over HTTP/2 and over frames. Each connection appears to come from peer.
func serveBothProtocols(t *testing.T, h http.Handler, peer *ratls.Peer) (http2, frames requestFunc) {
	t.Helper()
	s := Server(h, slog.New(slog.DiscardHandler))
	s.ConnContext = func(ctx context.Context, _ net.Conn) context.Context {
		if peer != nil {
			ctx = ratls.NewContext(ctx, *peer)
		}
		return ctx
	}
	listen := func() net.Listener {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		return l
	}
	plain, framed := listen(), listen()
	both := exchange.NewServer(s, func(c net.Conn) bool { return c.LocalAddr().String() == framed.Addr().String() })
	go both.Serve(plain)
	go both.Serve(framed)
	protocols := new(http.Protocols)
	protocols.SetUnencryptedHTTP2(true)
	transport := &http.Transport{Protocols: protocols}
	pool := exchange.NewPool((&net.Dialer{}).DialContext)
	t.Cleanup(func() {
		transport.CloseIdleConnections()
		pool.Retire()
		both.Close()
	})
	make := func(scheme string, l net.Listener, send func(r *http.Request, body string) (*http.Response, error)) requestFunc {
		return func(method, path, body string) string {
			r, err := http.NewRequestWithContext(t.Context(), method, scheme+"://"+l.Addr().String()+path, strings.NewReader(body))
			if err != nil {
				t.Fatal(err)
			}
			r.Header.Set(api.RevisionHeader, ownRevision)
			res, err := send(r, body)
			if err != nil {
				t.Fatalf("%s %s: got %v, want success", method, path, err)
			}
			return formatResponse(t, res)
		}
	}
	return make("http", plain, func(r *http.Request, _ string) (*http.Response, error) { return transport.RoundTrip(r) }),
		make("https", framed, func(r *http.Request, body string) (*http.Response, error) { return pool.Do(r, []byte(body)) })
}

// formatResponse returns a response as text, without the headers Content-Length and Date.
func formatResponse(t *testing.T, res *http.Response) string {
	t.Helper()
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	if err != nil {
		t.Fatal(err)
	}
	header := maps.Clone(res.Header)
	if declared := header.Get("Content-Length"); declared != "" && declared != strconv.FormatInt(res.ContentLength, 10) {
		t.Errorf("Content-Length header = %s, want %d", declared, res.ContentLength)
	}
	delete(header, "Content-Length")
	delete(header, "Date")
	return fmt.Sprintln(res.Status, header, string(body))
}

// Every route answers the same in frames as in HTTP/2: with a key, a refusal, a redirect or a fault, with or without evidence.
func TestFramesAndHTTPGiveTheSameAnswers(t *testing.T) {
	t.Parallel()
	bodies := map[string]string{
		"/v1/attest": `{"quote":"AAAA"}`, "/v1/keys/public": keyBody, "/v1/keys": keyBody, "/v1/admin/statements": `{"statement":"AAAA","approvals":[]}`,
		"/v1/policies": `{"statement":"{}","signatures":["AAAA"]}`, "/v1/policies/usage": `{"statement":"{}","signature":"AAAA","document":{"a":1}}`,
		"/v1/policies/list": `{"statement":"{}","signature":"AAAA"}`, "/v1/registers": `{"constraint":"C:00","steps":[{"kind":"read","name":"db"}]}`,
		"/v1/registers/count": `{"constraint":"C:00"}`,
	}
	elsewhere := api.NewProblem(api.CodeNotLeader, "another leads")
	elsewhere.Leader = &api.Leader{APIAddr: "b:1"}
	for name, do := range map[string]func(context.Context) error{
		"answers":   nil,
		"redirects": func(context.Context) error { return elsewhere },
		"refusals":  func(context.Context) error { return api.NewProblem(api.CodeBusy, "later") },
		"panics":    func(context.Context) error { panic("at the disco") },
	} {
		for who, peer := range map[string]*ratls.Peer{"an enclave": &attested, "an unauthenticated client": nil} {
			t.Run(name+" to "+who, func(t *testing.T) {
				t.Parallel()
				h, err := New(Config{Service: &registrar{fake: &fake{do: do}}, Logger: slog.New(slog.DiscardHandler)})
				if err != nil {
					t.Fatal(err)
				}
				http2, frames := serveBothProtocols(t, h, peer)
				served := 0
				for _, rt := range routes {
					path := strings.NewReplacer("{from}", "7", "{id}", strings.Repeat("ab", 32), "{team}", "acme", "{name}", "orders").Replace(rt.path)
					for _, ask := range [][3]string{
						{rt.method, path, bodies[rt.path]}, {rt.method, path, "{"}, {rt.method, path, strings.Repeat(" ", min(rt.maxBody, perRequestBodyBytes)+1)}, // the longest bodies fit no frame
						{"PUT", path, ""}, {"HEAD", path, ""}, {rt.method, path + "?a=b", ""}, {rt.method, path + "/%2e", ""},
					} {
						want, got := http2(ask[0], ask[1], ask[2]), frames(ask[0], ask[1], ask[2])
						if got != want {
							t.Errorf("%s %s %.40s: in frames\n%swant\n%s", ask[0], ask[1], ask[2], got, want)
						}
						if strings.HasPrefix(got, "200") {
							served++
						}
					}
				}
				if name == "answers" && peer != nil && served < len(routes) {
					t.Errorf("%d answers from %d routes, want at least one success for each", served, len(routes))
				}
			})
		}
	}
}
