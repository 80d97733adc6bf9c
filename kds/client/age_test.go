package client

import (
	"context"
	"errors"
	"net/http"
	"testing"
	"time"

	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/kds/api"
)

// A client that never renews its channels has to show evidence again, and none of its requests fails for that.
func TestNodeEndsOldChannels(t *testing.T) {
	for name, transport := range map[string]func(c *Client) *ratls.Transport{
		"frames":   func(c *Client) *ratls.Transport { return c.transport },
		"HTTP/2":   func(c *Client) *ratls.Transport { return c.dialerFor(Protocol).HTTP2Transport() },
		"HTTP/1.1": func(c *Client) *ratls.Transport { return c.dialerFor(Protocol).HTTP1Transport() },
	} {
		t.Run(name, func(t *testing.T) {
			inSite(t, func(s *site) {
				var p protocolRecorder
				s.startNode("a:1", p.configureNode)
				c := s.newClient([]string{"a:1"}, noMembers) // its clock stands still
				c.transport = transport(c)
				for i := range 25 { // for 20 minutes
					if got := p.requestKey(s, c); len(got) != 1 {
						s.Errorf("call %d takes %d requests, want 1", i, len(got))
					}
					time.Sleep(50 * time.Second)
				}
				if d := s.net.dialledAddresses(); len(d) != 2 {
					s.Errorf("in 20 minutes: got %d handshakes, want 2", len(d))
				}
			})
		})
	}
}

// A channel that requests for unknown paths have kept open beyond its maximum age gets no key.
func TestOldChannelGetsNoKey(t *testing.T) {
	inSite(t, func(s *site) {
		s.startNode("a:1")
		c := s.newClient([]string{"a:1"})
		for range 25 {
			res, _, err := c.sendRequest(s.Context(), "a:1", http.MethodGet, "/none", encodedRequest{})
			if err != nil {
				s.Fatal(err)
			}
			res.Body.Close()
			time.Sleep(50 * time.Second)
		}
		ask := func(ctx context.Context) error {
			cl := call{http.MethodPost, "/v1/keys", keyRequest, new(api.KeyReply), func(uint64) error { return nil }}
			return c.fetchAnswer(ctx, "a:1", cl).decodeAndCheck(ctx, cl)
		}
		if p, ok := errors.AsType[*api.Problem](ask(s.Context())); !ok || classifyError(p) != retryLater {
			s.Errorf("on the old channel: got %v, want a retryable problem", p)
		}
		if err := ask(s.Context()); err != nil || len(s.net.dialledAddresses()) != 2 {
			s.Errorf("after %d handshakes: got %v, want success after 2", len(s.net.dialledAddresses()), err)
		}
	})
}
