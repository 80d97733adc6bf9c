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

// protocolRecorder records the channel protocol of each request.
type protocolRecorder struct {
	work time.Duration // how long each request takes
	mu   sync.Mutex
	seen []string
}

func (p *protocolRecorder) configureNode(c *nodeConfig) {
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

// configureOldNode configures a node of an earlier release, which does not support frames.
func (p *protocolRecorder) configureOldNode(c *nodeConfig) {
	p.configureNode(c)
	c.channel = func(r *ratls.Config) { r.Protocols = []string{Protocol} }
}

// requestKey gets a key, and returns the protocols of the requests that this took.
func (p *protocolRecorder) requestKey(s *site, c *Client) []string {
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
		var p protocolRecorder
		n := s.startNode("a:1", p.configureNode)
		c := s.newClient([]string{"a:1"})
		older := s.newClient([]string{"a:1"})
		older.transport = older.dialerFor(Protocol).HTTP2Transport()
		for range 2 {
			if got := p.requestKey(s, c); !slices.Equal(got, []string{ProtocolFrames}) {
				s.Errorf("both know frames: got %q, want %q", got, ProtocolFrames)
			}
			if got := p.requestKey(s, older); !slices.Equal(got, []string{Protocol}) {
				s.Errorf("a released client: got %q, want %q", got, Protocol)
			}
		}
		if d := s.net.dialledAddresses(); len(d) != 2 {
			s.Errorf("%d connections, want 2", len(d))
		}
		n.stop()
		n = s.startNode("a:1", p.configureOldNode)
		for range 2 {
			if got := p.requestKey(s, c); !slices.Equal(got, []string{Protocol}) {
				s.Errorf("a released node: got %q, want %q", got, Protocol)
			}
		}
		if d := s.net.dialledAddresses(); len(d) != 4 {
			s.Errorf("%d connections, want 4: the node has to refuse frames once", len(d))
		}
		n.stop()
		s.startNode("a:1", p.configureNode)
		if got := p.requestKey(s, c); !slices.Equal(got, []string{Protocol}) {
			s.Errorf("an updated node, before the pool is renewed: got %q, want %q", got, Protocol)
		}
		c.transport.Renew()
		if got := p.requestKey(s, c); !slices.Equal(got, []string{ProtocolFrames}) {
			s.Errorf("an updated node: got %q, want %q", got, ProtocolFrames)
		}
	})
}

// A cluster that is updated one node after the other answers every call.
func TestUpdateFailsNoCall(t *testing.T) {
	inSite(t, func(s *site) {
		p := protocolRecorder{work: firstHedgeDelay / 2}
		nodes := map[string]*member{"a:1": s.startNode("a:1", p.configureOldNode), "b:1": s.startNode("b:1", p.configureOldNode)}
		clients := []*Client{s.newClient([]string{"a:1", "b:1"}, noMembers), s.newClient([]string{"b:1", "a:1"}, noMembers)}
		var calls sync.WaitGroup
		for _, addr := range []string{"a:1", "b:1", "a:1"} { // and an updated one once more
			for _, c := range clients {
				for range 20 {
					calls.Go(func() {
						for range 9 {
							p.requestKey(s, c)
						}
					})
				}
			}
			synctest.Wait() // all of them are at work
			if err := nodes[addr].server.Shutdown(s.Context()); err != nil {
				s.Error(err)
			}
			nodes[addr].stop()
			nodes[addr] = s.startNode(addr, p.configureNode)
		}
		calls.Wait()
		for _, c := range clients {
			c.transport.Renew()
			if got := p.requestKey(s, c); !slices.Equal(got, []string{ProtocolFrames}) {
				s.Errorf("after the update: got %q, want %q", got, ProtocolFrames)
			}
		}
	})
}
