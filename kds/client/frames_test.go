package client

import (
	"net/http"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/attest/ratls"
)

// protocols records the channel protocol of each request.
type protocols struct {
	work time.Duration // how long each request takes
	mu   sync.Mutex
	seen []string
}

func (p *protocols) node(c *nodeConfig) {
	c.build = func(next http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			peer, _ := ratls.FromContext(r.Context())
			p.mu.Lock()
			p.seen = append(p.seen, peer.Protocol)
			p.mu.Unlock()
			time.Sleep(p.work)
			next.ServeHTTP(w, r)
		})
	}
}

// released configures a node of an earlier release, which does not support frames.
func (p *protocols) released(c *nodeConfig) {
	p.node(c)
	c.channel = func(r *ratls.Config) { r.Protocols = []string{Protocol} }
}

// ask gets a key, and returns the protocols of the requests that this took.
func (p *protocols) ask(s *site, c *Client) []string {
	s.Helper()
	key, _, err := c.Key(s.Context(), keyRequest)
	if err != nil {
		s.Fatal(err)
	}
	key.Destroy()
	p.mu.Lock()
	defer p.mu.Unlock()
	defer func() { p.seen = nil }()
	return p.seen
}

// Client and node use frames if both support them, and HTTP otherwise, also when a node is replaced by another release.
func TestFramesWhereBothKnowThem(t *testing.T) {
	inSite(t, func(s *site) {
		var p protocols
		n := s.node("a:1", p.node)
		c := s.client([]string{"a:1"})
		older := s.client([]string{"a:1"})
		older.transport = older.dialerFor(Protocol).HTTP2Transport()
		for range 2 {
			if got := p.ask(s, c); !slices.Equal(got, []string{ProtocolFrames}) {
				s.Errorf("both know frames: got %q, want %q", got, ProtocolFrames)
			}
			if got := p.ask(s, older); !slices.Equal(got, []string{Protocol}) {
				s.Errorf("a released client: got %q, want %q", got, Protocol)
			}
		}
		if d := s.net.dialled(); len(d) != 2 {
			s.Errorf("%d connections, want 2", len(d))
		}
		n.stop()
		n = s.node("a:1", p.released)
		for range 2 {
			if got := p.ask(s, c); !slices.Equal(got, []string{Protocol}) {
				s.Errorf("a released node: got %q, want %q", got, Protocol)
			}
		}
		if d := s.net.dialled(); len(d) != 4 {
			s.Errorf("%d connections, want 4: the node has to refuse frames once", len(d))
		}
		n.stop()
		s.node("a:1", p.node)
		if got := p.ask(s, c); !slices.Equal(got, []string{Protocol}) {
			s.Errorf("an updated node, before the pool is renewed: got %q, want %q", got, Protocol)
		}
		c.transport.Renew()
		if got := p.ask(s, c); !slices.Equal(got, []string{ProtocolFrames}) {
			s.Errorf("an updated node: got %q, want %q", got, ProtocolFrames)
		}
	})
}

// A cluster that is updated one node after the other answers every call.
func TestUpdateFailsNoCall(t *testing.T) {
	inSite(t, func(s *site) {
		p := protocols{work: firstHedgeDelay / 2}
		nodes := map[string]*member{"a:1": s.node("a:1", p.released), "b:1": s.node("b:1", p.released)}
		clients := []*Client{s.client([]string{"a:1", "b:1"}, noMembers), s.client([]string{"b:1", "a:1"}, noMembers)}
		var calls sync.WaitGroup
		for _, addr := range []string{"a:1", "b:1", "a:1"} { // and an updated one once more
			for _, c := range clients {
				for range 20 {
					calls.Go(func() {
						for range 9 {
							p.ask(s, c)
						}
					})
				}
			}
			synctest.Wait() // all of them are at work
			if err := nodes[addr].server.Shutdown(s.Context()); err != nil {
				s.Error(err)
			}
			nodes[addr].stop()
			nodes[addr] = s.node(addr, p.node)
		}
		calls.Wait()
		for _, c := range clients {
			c.transport.Renew()
			if got := p.ask(s, c); !slices.Equal(got, []string{ProtocolFrames}) {
				s.Errorf("after the update: got %q, want %q", got, ProtocolFrames)
			}
		}
	})
}
