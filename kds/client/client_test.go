package client

import (
	"bytes"
	"context"
	"errors"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/kds/api"
)

var keyRequest = api.KeyRequest{Constraint: appImage.Constraint(), Name: "db/main", Purpose: "aes-256", Newest: true}

func TestKey(t *testing.T) {
	inSite(t, func(s *site) {
		n := s.startNode("a:1")
		c := s.newClient([]string{"a:1"})
		for range 3 {
			key, reply, err := c.Key(s.Context(), keyRequest)
			if err != nil {
				s.Fatal(err)
			}
			if !bytes.Equal(key.Reveal(), keyBytes) {
				s.Error("the key differs from the one that the node sent")
			}
			if reply.Key != nil {
				s.Error("the key is in the metadata too")
			}
			if reply.Version != firstVersion || reply.Epoch != 5 || reply.Constraint != keyRequest.Constraint {
				s.Errorf("metadata: got %+v, want the first version, epoch 5 and the requested constraint", reply)
			}
			key.Destroy()
		}
		if d := s.net.dialledAddresses(); len(d) != 1 {
			s.Errorf("%d connections for three calls: the attested one must be kept", len(d))
		}
		if len(n.service.seen.Quote) == 0 || n.service.seen.Binding == [64]byte{} {
			s.Error("the service saw no evidence")
		}
		if c.Epoch() != 5 {
			s.Errorf("epoch %d, want 5", c.Epoch())
		}
	})
}

func TestPublicCalls(t *testing.T) {
	inSite(t, func(s *site) {
		s.startNode("a:1")
		c := s.newClient([]string{"a:1"}, func(cfg *Config) { cfg.Attest = nil })
		public, err := c.PublicKey(s.Context(), api.PublicKeyRequest{Constraint: keyRequest.Constraint, Name: "mail", Purpose: "x25519", Newest: true})
		if err != nil || !bytes.Equal(public.PublicKey, keyBytes) {
			s.Errorf("public key: got %v, want the node's key", err)
		}
		if v, err := c.Attest(s.Context(), api.AttestRequest{Quote: []byte{1}}); err != nil || !v.OK {
			s.Errorf("attest: got %+v %v, want a positive verdict", v, err)
		}
		if cl, err := c.Cluster(s.Context()); err != nil || cl.ClusterID != s.id {
			s.Errorf("cluster: got %v, want the pinned cluster", err)
		}
		if _, _, err := c.Key(s.Context(), keyRequest); !errors.Is(err, ErrNoEvidence) {
			s.Errorf("a key without evidence: got %v, want ErrNoEvidence", err)
		}
	})
}

func TestConfigDenies(t *testing.T) {
	t.Parallel()
	good := Config{ClusterID: api.ID{1}, Endpoints: []string{"a:1"}, Root: attest.IntelRoot()}
	for name, change := range map[string]func(*Config){
		"zero":            func(c *Config) { *c = Config{} },
		"no cluster id":   func(c *Config) { c.ClusterID = api.ID{} },
		"no root":         func(c *Config) { c.Root = attest.Root{} },
		"no endpoint":     func(c *Config) { c.Endpoints = nil },
		"many endpoints":  func(c *Config) { c.Endpoints = make([]string, MaxEndpoints+1) },
		"no port":         func(c *Config) { c.Endpoints = []string{"a"} },
		"URL as endpoint": func(c *Config) { c.Endpoints = []string{"https://a:1/"} },
	} {
		cfg := good
		change(&cfg)
		if _, err := New(cfg); !errors.Is(err, ErrConfig) {
			t.Errorf("%s: got %v, want ErrConfig", name, err)
		}
	}
	c, err := New(good)
	if err != nil {
		t.Fatal(err)
	}
	c.Close()
	if _, err := c.Cluster(t.Context()); !errors.Is(err, ErrClosed) {
		t.Errorf("after Close: got %v, want ErrClosed", err)
	}
}

func TestInvalidRequestsAreNotSent(t *testing.T) {
	inSite(t, func(s *site) {
		n := s.startNode("a:1")
		c := s.newClient([]string{"a:1"})
		for name, req := range map[string]api.KeyRequest{
			"empty":         {},
			"bad name":      {Constraint: keyRequest.Constraint, Name: "a b", Purpose: "aes-256"},
			"unknown token": {Constraint: "WHO:ever", Name: "n", Purpose: "aes-256"},
			"too long":      {Constraint: strings.Repeat("x", api.MaxConstraint+1), Name: "n", Purpose: "aes-256"},
		} {
			if key, _, err := c.Key(s.Context(), req); err == nil || !key.IsZero() {
				s.Errorf("%s: got %v, want an error and no key", name, err)
			}
		}
		if len(s.net.dialledAddresses()) != 0 || n.service.countCalls() != 0 {
			s.Error("a request that cannot succeed was sent")
		}
	})
}

// After one node's internal error, the client asks another. If all nodes fail, it asks each once.
func TestAFaultOfOneNodeIsNotFinal(t *testing.T) {
	inSite(t, func(s *site) {
		broken, sound := s.startNode("a:1"), s.startNode("b:1")
		broken.service.before = func(context.Context) error { return errors.New("a fault of this node") }
		c := s.newClient([]string{"a:1", "b:1"})
		c.endpoints.putFirst("a:1")
		for range 2 {
			if _, _, err := c.Key(s.Context(), keyRequest); err != nil {
				s.Error(err)
			}
		}
		sound.service.before = broken.service.before
		if _, _, err := c.Key(s.Context(), keyRequest); !errors.Is(err, &api.Problem{Code: api.CodeInternal}) {
			s.Errorf("got %v, want CodeInternal", err)
		}
		if a, b := broken.service.countCalls(), sound.service.countCalls(); a != 2 || b != 3 {
			s.Errorf("asked %d and %d times, want 2 and 3", a, b)
		}
	})
}

// A refusal is final and arrives whole, whatever other endpoints there are.
func TestRefusalIsNotRetried(t *testing.T) {
	inSite(t, func(s *site) {
		denied := api.NewProblem(api.CodePolicyDenied, "deploy the current version")
		denied.Failures = []api.Failure{{Clause: "TD", Want: "00", Got: "ff", Hint: "ask with your own constraint"}}
		var nodes []*member
		for _, addr := range []string{"a:1", "b:1", "c:1"} {
			n := s.startNode(addr)
			n.service.before = func(context.Context) error { return denied }
			nodes = append(nodes, n)
		}
		c := s.newClient([]string{"a:1", "b:1", "c:1"})
		key, _, err := c.Key(s.Context(), keyRequest)
		p, ok := errors.AsType[*api.Problem](err)
		if !ok || p.Code != api.CodePolicyDenied {
			s.Fatalf("got %v, want CodePolicyDenied", err)
		}
		if len(p.Failures) != 1 || p.Failures[0].Hint == "" {
			s.Errorf("failures = %+v, want one with a hint", p.Failures)
		}
		if !key.IsZero() {
			s.Error("a key came with the denial")
		}
		if n := nodes[0].service.countCalls() + nodes[1].service.countCalls() + nodes[2].service.countCalls(); n != 1 {
			s.Errorf("a refusal was asked for %d times, want once", n)
		}
	})
}

// The node refuses the client's evidence in the handshake, after it has proved itself.
func TestHandshakeRefusalIsFinal(t *testing.T) {
	inSite(t, func(s *site) {
		refuse := func(n *nodeConfig) {
			n.channel = func(c *ratls.Config) {
				c.Verify = func(context.Context, ratls.Hello, ratls.Evidence) (*attest.Verified, error) {
					return nil, &ratls.RefusedError{Code: "revoked", Message: "the platform is revoked"}
				}
			}
		}
		s.startNode("a:1", refuse)
		s.startNode("b:1", refuse)
		_, _, err := s.newClient([]string{"a:1", "b:1"}).Key(s.Context(), keyRequest)
		r, ok := errors.AsType[*ratls.RefusedError](err)
		if !ok || r.Code != "revoked" || r.Message != "the platform is revoked" {
			s.Errorf("got %v, want the node's refusal with the code revoked", err)
		}
		if p, ok := errors.AsType[*api.Problem](err); !ok || p.Code != "revoked" || p.Detail != r.Message {
			s.Errorf("no problem in %v", err)
		}
		if len(s.net.dialledAddresses()) != 1 {
			s.Errorf("dialled %v, want one node", s.net.dialledAddresses())
		}
	})
}

// A node that cannot judge evidence at the moment says so in the handshake; that is no refusal.
func TestTemporaryHandshakeFailureIsRetried(t *testing.T) {
	inSite(t, func(s *site) {
		tries := 0
		s.startNode("a:1", func(n *nodeConfig) {
			n.channel = func(c *ratls.Config) {
				c.Verify = func(ctx context.Context, h ratls.Hello, ev ratls.Evidence) (*attest.Verified, error) {
					if tries++; tries < 4 {
						return nil, &ratls.RefusedError{Code: ratls.Code(api.CodeNoQuorum), Message: "not joined yet"}
					}
					return verifyClient(ctx, h, ev)
				}
			}
		})
		if _, _, err := s.newClient([]string{"a:1"}).Key(s.Context(), keyRequest); err != nil || tries != 4 {
			s.Errorf("after %d tries: got %v, want success after 4", tries, err)
		}
	})
}

// Handshake refusal codes map to the API's problem codes.
func TestHandshakeCodes(t *testing.T) {
	t.Parallel()
	for from, want := range map[ratls.Code]api.Problem{
		ratls.CodeNoEvidence: {Code: api.CodeEvidenceMissing, Status: 401},
		ratls.CodeUnbound:    {Code: api.CodeEvidenceRefused, Status: 403, Stage: "binding"},
		ratls.CodeEvidence:   {Code: api.CodeEvidenceRefused, Status: 403},
		ratls.CodeInternal:   {Code: api.CodeInternal, Status: 500},
	} {
		r := &ratls.RefusedError{Code: from, Message: "why"}
		err := newRefusedError(r, r, api.ID{})
		p, ok := errors.AsType[*api.Problem](err)
		if !ok {
			t.Fatalf("%s: got %v, want an api.Problem", from, err)
		}
		if p.Code != want.Code || p.Status != want.Status || p.Stage != want.Stage {
			t.Errorf("%s: got %+v, want the code, status and stage of %+v", from, *p, want)
		}
		if p.Detail != "why" {
			t.Errorf("%s: detail = %q, want the refusal's message", from, p.Detail)
		}
	}
}

// A follower names the leader, which is not among the configured endpoints; the client goes there, attests anew, and
// prefers it from then on.
func TestFollowsLeader(t *testing.T) {
	inSite(t, func(s *site) {
		follower, leader := s.startNode("a:1"), s.startNode("leader:1")
		follower.service.before = func(context.Context) error {
			p := api.NewProblem(api.CodeNotLeader, "ask the leader")
			p.Leader = &api.Leader{ServerID: api.ID{1}, APIAddr: "leader:1"}
			return p
		}
		c := s.newClient([]string{"a:1"})
		start := time.Now()
		for range 2 {
			if _, _, err := c.Key(s.Context(), keyRequest); err != nil {
				s.Fatal(err)
			}
		}
		if time.Since(start) != 0 {
			s.Errorf("following a hint took %v, want no delay", time.Since(start))
		}
		if follower.service.countCalls() != 1 || leader.service.countCalls() != 2 {
			s.Errorf("follower asked %d times, leader %d; want 1 and 2", follower.service.countCalls(), leader.service.countCalls())
		}
	})
}

// Two nodes that name each other as the leader must not spin the client: it pauses between rounds until its context ends.
func TestHintLoop(t *testing.T) {
	inSite(t, func(s *site) {
		a, b := s.startNode("a:1"), s.startNode("b:1")
		for n, other := range map[*member]string{a: "b:1", b: "a:1"} {
			n.service.before = func(context.Context) error {
				p := api.NewProblem(api.CodeNotLeader, "not me")
				p.Leader = &api.Leader{APIAddr: other}
				return p
			}
		}
		ctx, cancel := context.WithTimeout(s.Context(), 10*time.Second)
		defer cancel()
		_, _, err := s.newClient([]string{"a:1", "b:1"}).Key(ctx, keyRequest)
		if !errors.Is(err, context.DeadlineExceeded) || !errors.Is(err, &api.Problem{Code: api.CodeNotLeader}) {
			s.Errorf("got %v, want DeadlineExceeded and CodeNotLeader", err)
		}
		if n := a.service.countCalls() + b.service.countCalls(); n < 8 || n > 100 {
			s.Errorf("%d requests in ten seconds, want 8 to 100", n)
		}
	})
}

// Two of three addresses are dead; the third answers at once.
func TestDeadEndpoints(t *testing.T) {
	inSite(t, func(s *site) {
		s.startNode("c:1")
		start := time.Now()
		if _, _, err := s.newClient([]string{"a:1", "b:1", "c:1"}).Key(s.Context(), keyRequest); err != nil {
			s.Fatal(err)
		}
		if d := time.Since(start); d != 0 {
			s.Errorf("took %v, want no delay", d)
		}
	})
}

// The cluster has no quorum for a while, or more to do than it can: the client waits, with growing pauses, and gets its key
// when it is back.
func TestWaitsForTheCluster(t *testing.T) {
	for _, code := range []api.Code{api.CodeNoQuorum, api.CodeBusy, api.CodeQuota} {
		t.Run(string(code), func(t *testing.T) { waitsWhile(t, code) })
	}
}

func waitsWhile(t *testing.T, code api.Code) {
	inSite(t, func(s *site) {
		n := s.startNode("a:1")
		start := time.Now()
		n.service.before = func(context.Context) error {
			if time.Since(start) < 20*time.Second {
				return api.NewProblem(code, "not now")
			}
			return nil
		}
		if _, _, err := s.newClient([]string{"a:1"}).Key(s.Context(), keyRequest); err != nil {
			s.Fatal(err)
		}
		if d := time.Since(start); d < 20*time.Second || d > 23*time.Second {
			s.Errorf("served after %v, want 20 to 23 seconds", d)
		}
		if k := n.service.countCalls(); k < 10 || k > 60 {
			s.Errorf("%d attempts in twenty seconds, want 10 to 60", k)
		}
	})
}

// If the quorum never returns, the call ends with its context, and the error also names the missing quorum.
func TestNoQuorumUntilDeadline(t *testing.T) {
	inSite(t, func(s *site) {
		n := s.startNode("a:1")
		n.service.before = func(context.Context) error { return api.NewProblem(api.CodeNoQuorum, "two of three nodes are silent") }
		ctx, cancel := context.WithTimeout(s.Context(), 3*time.Second)
		defer cancel()
		key, _, err := s.newClient([]string{"a:1"}).Key(ctx, keyRequest)
		if !errors.Is(err, context.DeadlineExceeded) || !errors.Is(err, &api.Problem{Code: api.CodeNoQuorum}) || !key.IsZero() {
			s.Errorf("got %v, want DeadlineExceeded and CodeNoQuorum, and no key", err)
		}
	})
}

// startSilentEndpoint starts an endpoint that accepts connections and never responds.
func (s *site) startSilentEndpoint(address string) *pipes {
	l := s.net.listen(address)
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			go drainConn(c)
		}
	}()
	return l
}

// An endpoint that accepts and says nothing costs a second, no more.
func TestSilentEndpoint(t *testing.T) {
	inSite(t, func(s *site) {
		defer s.startSilentEndpoint("a:1").Close()
		s.startNode("b:1")
		c := s.newClient([]string{"a:1", "b:1"})
		c.endpoints.putFirst("a:1")
		start := time.Now()
		if _, _, err := c.Key(s.Context(), keyRequest); err != nil {
			s.Fatal(err)
		}
		if d := time.Since(start); d != firstHedgeDelay {
			s.Errorf("took %v, want %v", d, firstHedgeDelay)
		}
	})
}

// A command opens several clients. A silent endpoint delays only the first of them, and only briefly.
func TestClientsShareTheirStragglers(t *testing.T) {
	inSite(t, func(s *site) {
		defer s.startSilentEndpoint("a:1").Close()
		s.startNode("b:1")
		stragglers := new(Stragglers)
		newClient := func() *Client {
			return s.newClient([]string{"a:1", "b:1"}, noMembers, func(c *Config) { c.Stragglers = stragglers })
		}
		first := newClient()
		first.endpoints.putFirst("a:1")
		if took, err := s.keyWithin(first, time.Minute); err != nil || took != connectDelay {
			s.Fatalf("the first client: got %v after %v, want a key after %v", err, took, connectDelay)
		}
		for range 20 { // each client has a random order
			if order := newClient().endpoints.orderForCall(); !slices.Equal(order, []string{"b:1", "a:1"}) {
				s.Fatalf("a later client asks in the order %q, want the silent endpoint last", order)
			}
		}
	})
}

// The preferred node falls silent, and each call times out before a second node is asked. Only the first call fails, because
// later ones start with other nodes.
func TestSilentNodeIsNotPreferredForEver(t *testing.T) {
	inSite(t, func(s *site) {
		defer s.startSilentEndpoint("a:1").Close()
		s.startNode("b:1")
		s.startNode("c:1")
		c := s.newClient([]string{"a:1", "b:1", "c:1"})
		c.endpoints.putFirst("a:1")
		for i := range 20 {
			ctx, cancel := context.WithTimeout(s.Context(), firstHedgeDelay/2)
			_, _, err := c.Key(ctx, keyRequest)
			cancel()
			if (err == nil) != (i > 0) {
				s.Errorf("call %d: got %v, want only call 0 to fail", i, err)
			}
		}
	})
}

// The connection breaks after the request was sent; another node answers.
func TestConnectionLostInCall(t *testing.T) {
	inSite(t, func(s *site) {
		a := s.startNode("a:1")
		a.service.before = func(ctx context.Context) error {
			go a.server.Close()
			<-ctx.Done()
			return ctx.Err()
		}
		s.startNode("b:1")
		c := s.newClient([]string{"a:1", "b:1"})
		c.endpoints.putFirst("a:1")
		if _, _, err := c.Key(s.Context(), keyRequest); err != nil {
			s.Fatal(err)
		}
	})
}

// The node stops while the client sends its evidence, and so does not read the node's refusal; another node answers.
func TestNodeStopsDuringAHandshake(t *testing.T) {
	inSite(t, func(s *site) {
		a := s.startNode("a:1")
		s.startNode("b:1")
		var stopped atomic.Bool
		stop := func() {
			synctest.Wait() // the node now waits for the end of the evidence
			a.stop()
			stopped.Store(true)
		}
		c := s.newClient([]string{"a:1", "b:1"}, func(cfg *Config) {
			cfg.Net = func(ctx context.Context, network, addr string) (net.Conn, error) {
				conn, err := s.net.dial(ctx, network, addr)
				if err == nil && addr == "a:1" {
					conn = &interruptedConn{Conn: conn, interrupt: stop}
				}
				return conn, err
			}
		})
		c.endpoints.putFirst("a:1")
		if _, _, err := c.Key(s.Context(), keyRequest); err != nil {
			s.Fatal(err)
		}
		time.Sleep(time.Minute) // the hedge may have answered before the stop ended
		if !stopped.Load() {
			s.Error("the node did not stop during the handshake")
		}
	})
}

// interruptedConn calls interrupt before the last byte of its second write, which in a handshake holds the client's evidence.
type interruptedConn struct {
	net.Conn
	interrupt func()
	writes    int
}

func (c *interruptedConn) Write(b []byte) (int, error) {
	if c.writes++; c.writes != 2 {
		return c.Conn.Write(b)
	}
	n, err := c.Conn.Write(b[:len(b)-1])
	if err != nil {
		return n, err
	}
	c.interrupt()
	last, err := c.Conn.Write(b[n:])
	return n + last, err
}

// Close ends a call in progress.
func TestCloseEndsCalls(t *testing.T) {
	inSite(t, func(s *site) {
		n := s.startNode("a:1")
		n.service.before = func(ctx context.Context) error {
			<-ctx.Done()
			return ctx.Err()
		}
		c := s.newClient([]string{"a:1"})
		time.AfterFunc(time.Second, func() { c.Close() })
		start := time.Now()
		if _, _, err := c.Key(s.Context(), keyRequest); !errors.Is(err, ErrClosed) {
			s.Errorf("got %v, want ErrClosed", err)
		}
		if d := time.Since(start); d != time.Second {
			s.Errorf("ended after %v, want one second", d)
		}
	})
}

// Connections do not outlive their proof: after Reattest the next call opens a fresh one.
func TestReattests(t *testing.T) {
	inSite(t, func(s *site) {
		s.startNode("a:1")
		now := instant
		c := s.newClient([]string{"a:1"}, func(cfg *Config) { cfg.Clock = func() time.Time { return now } })
		for _, step := range []time.Duration{0, 10 * time.Minute, 6 * time.Minute, time.Minute, -time.Hour} {
			now = now.Add(step)
			if _, err := c.Cluster(s.Context()); err != nil {
				s.Fatal(err)
			}
		}
		if d := s.net.dialledAddresses(); len(d) != 3 {
			s.Errorf("%d connections, want 3: at first, after 16 minutes, and when the clock went back", len(d))
		}
	})
}
