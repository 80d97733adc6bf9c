package ratls

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"reflect"
	"strings"
	"testing"
)

// channelAttacks are aimed at the channel-bound mode.
var channelAttacks = []attack{
	{"proxy in the middle", "ends both TLS sessions with keys of its own and passes on the frames, evidence included", attackMiddle},
	{"relay of a server", "poses as a server, with evidence fetched live from a genuine one", attackRelayServer},
	{"relay of a client", "lures a client to its own genuine enclave, and takes the client's evidence to a node to get its keys", attackRelayClient},
	{"diversion", "lets a connection meant for one node end at another genuine enclave of the same measurement", attackDiversion},
	{"diversion of evidence", "takes what an enclave made for one node to another, under the same leaf key", attackDivertEvidence},
	{"replay", "presents evidence of an earlier connection of the same two keys", attackReplay},
	{"reflection", "sends a server's evidence back to it as the client's", attackReflection},
	{"same key on both sides", "joins a node to itself", attackSameKey},
	{"evidence for another key", "presents a quote made for this very connection, but for another client key", attackBinding(func(x *binding) { x.ClientKey[0] ^= 1 })},
	{"swapped role", "presents a quote made for this very connection, but for the other end of it", attackBinding(func(x *binding) { x.Role = RoleServer })},
	{"swapped keys", "presents a quote that names the two ends the wrong way round", attackBinding(func(x *binding) { x.ClientKey, x.ServerKey = x.ServerKey, x.ClientKey })},
	{"another protocol", "presents a quote made to join, to get an app's keys", attackBinding(func(x *binding) { x.Protocol = "join/1" })},
	{"another cluster", "presents a quote made for another cluster", attackBinding(func(x *binding) { x.ClusterID[31] ^= 1 })},
	{"an earlier epoch", "presents a quote made for the cluster before its recovery", attackBinding(func(x *binding) { x.Epoch-- })},
	{"another exporter", "presents a quote that fits but for the connection", attackBinding(func(x *binding) { x.Exporter[0] ^= 1 })},
	{"no evidence", "presents a key and nothing else", attackNoEvidence},
	{"session resumption", "issues a ticket on one connection and resumes it on the next, which would show no certificate", attackResumption},
	{"ALPN rewritten", "changes the protocol's name in the client's first message", attackALPNRewritten},
	{"ALPN left out", "is a server that negotiates none", attackALPNLeftOut},
	{"TLS talked down", "is a server that knows TLS 1.2 only", attackTLS12},
}

// The attacks that DESIGN.md names, each a test of its own.

func TestManInTheMiddle(t *testing.T)             { runAttack(t, attackMiddle) }
func TestRelayOfServerEvidence(t *testing.T)      { runAttack(t, attackRelayServer) }
func TestRelayOfClientEvidence(t *testing.T)      { runAttack(t, attackRelayClient) }
func TestDiversionToSameMeasurement(t *testing.T) { runAttack(t, attackDiversion) }
func TestDiversionOfEvidence(t *testing.T)        { runAttack(t, attackDivertEvidence) }
func TestReplayOfOldEvidence(t *testing.T)        { runAttack(t, attackReplay) }
func TestReflection(t *testing.T)                 { runAttack(t, attackReflection) }
func TestSameKeyOnBothSides(t *testing.T)         { runAttack(t, attackSameKey) }

// runAttack runs an attack, and checks that each side refuses it as expected.
func runAttack(t *testing.T, run func(*testing.T, *fixture) []refusal) {
	t.Helper()
	t.Parallel()
	for _, r := range append(run(t, newFixture(t)), run(t, newPipelinedFixture(t))...) {
		if err := r.checkExpectation(); err != nil {
			t.Error(err)
		}
	}
}

// A genuine enclave signs whatever report data its own program chose; each field of the binding is changed in turn, and
// nothing but the exact binding passes.
func TestEveryFieldIsBound(t *testing.T) {
	t.Parallel()
	changes := map[string]func(*binding){
		"Protocol":  func(x *binding) { x.Protocol = "join/1" },
		"Role":      func(x *binding) { x.Role = RoleServer },
		"ClusterID": func(x *binding) { x.ClusterID[31] ^= 1 },
		"Epoch":     func(x *binding) { x.Epoch-- },
		"Exporter":  func(x *binding) { x.Exporter[0] ^= 1 },
		"ClientKey": func(x *binding) { x.ClientKey[0] ^= 1 },
		"ServerKey": func(x *binding) { x.ServerKey[0] ^= 1 },
	}
	for _, field := range reflect.VisibleFields(reflect.TypeFor[binding]()) {
		if field.Name == "_" || field.Name == "Label" { // the label is a constant; the known answer covers it
			continue
		}
		t.Run(field.Name, func(t *testing.T) {
			change := changes[field.Name]
			if change == nil {
				t.Fatal("this field of the binding has no attack in the table")
			}
			runAttack(t, attackBinding(change))
		})
	}
}

// attackMiddle puts a TLS-terminating proxy between client and server. If it worked, the host could read everything.
func attackMiddle(t *testing.T, b *fixture) []refusal {
	serverAddr, server := serveHandshake(t, serverConfig(b, "node"))
	l := listenLoopback(t)
	go runTLSProxy(t, l, serverAddr, b.offer(alpn))
	conn, err := dialUntilVerdict(t, l.Addr().String(), clientConfig(b, "app"))
	return expectBothSides("client", "server", outcome{conn, err}, <-server, ErrUnbound, CodeUnbound)
}

// runTLSProxy ends one TLS session and begins another, and passes on what goes through them.
func runTLSProxy(t *testing.T, l net.Listener, to string, change func(*tls.Config)) {
	victim, err := l.Accept()
	if err != nil {
		return
	}
	own, _ := newLeaf(nil)
	config := own.tlsConfig(&Config{})
	change(config)
	in := tls.Server(victim, config)
	out, _ := rawTLS(t, to, change)
	go func() { io.Copy(in, out); in.Close() }()
	io.Copy(out, in)
	out.Close()
}

// relayEvidenceFrom returns an Attest function that fetches evidence from the genuine enclave at addr, over the host's own connection.
func relayEvidenceFrom(t *testing.T, b *fixture, addr string) func(context.Context, [64]byte) (Evidence, error) {
	return func(context.Context, [64]byte) (Evidence, error) {
		conn, _ := rawTLS(t, addr, b.offer(alpn))
		return serverEvidence(conn)
	}
}

// serverEvidence drives the client's first frame by hand and returns what the server sent about itself.
func serverEvidence(conn *tls.Conn) (Evidence, error) {
	if err := conn.Handshake(); err != nil {
		return Evidence{}, err
	}
	h := framesOf(conn)
	if err := h.sendClientHello(clientHello2{Protocol: "app/1", WantEvidence: true, Clock: instant.Unix()}); err != nil {
		return Evidence{}, err
	}
	hello, err := h.readServerHello()
	if err != nil {
		return Evidence{}, err
	}
	return evidenceOf(hello.Evidence.toV1())
}

// framesOf returns a handshake that only encodes frames, in the version that conn has negotiated.
func framesOf(conn *tls.Conn) *handshake {
	return &handshake{tls: conn, version: channelVersions[conn.ConnectionState().NegotiatedProtocol]}
}

// presentEvidence sends a client's evidence by hand, over claviger/3 together with a request. It returns the verdict, and hangs up.
func presentEvidence(t *testing.T, conn *tls.Conn, f evidenceFrame2) error {
	t.Helper()
	defer conn.Close()
	h := framesOf(conn)
	if err := h.sendEvidence(f); err != nil {
		t.Fatal(err)
	}
	if h.version >= 3 {
		if _, err := io.WriteString(conn, earlyRequest); err != nil {
			t.Fatal(err)
		}
	}
	return readFrame(conn, kindAccept, &acceptFrame{})
}

func attackRelayServer(t *testing.T, b *fixture) []refusal {
	genuine, _ := serveHandshake(t, serverConfig(b, "node"))
	host := serverConfig(b, "node")
	host.Attest, host.Verify = relayEvidenceFrom(t, b, genuine), nil
	c, s := connectPair(t, clientConfig(b, "app"), host)
	return expectBothSides("client", "host", c, s, ErrUnbound, CodeUnbound)
}

// attackRelayClient lures a client to the host's own genuine enclave, and presents the client's evidence to a node.
func attackRelayClient(t *testing.T, b *fixture) []refusal {
	lured := make(chan Evidence, 1)
	lure := serverConfig(b, "host")
	lure.Verify = captureEvidence(b, lured)
	if c, s := connectPair(t, clientConfig(b, "app"), lure); c.err != nil || s.err != nil {
		t.Fatalf("the lure itself failed: client %v, server %v", c.err, s.err)
	}
	host := clientConfig(b, "app")
	host.Attest = func(context.Context, [64]byte) (Evidence, error) { return <-lured, nil }
	c, s := connectPair(t, host, serverConfig(b, "node"))
	return expectBothSides("server", "host", s, c, ErrUnbound, CodeUnbound)
}

// attackDiversion redirects a client to an identical enclave on a machine that the host can attack more easily. The client
// has pinned the key of the intended server.
func attackDiversion(t *testing.T, b *fixture) []refusal {
	hash := must(KeyHash(must(NewKey()).Public()))
	client := clientConfig(b, "app")
	client.PeerKey = &hash
	c, s := connectPair(t, client, serverConfig(b, "node")) // same image, own key
	return []refusal{expectError("client", c.err, ErrPeerKey), expectError("other enclave", s.err, ErrTLS)}
}

// attackDivertEvidence presents evidence for one node to another. The host has the leaf key, as it could with an enclave
// that attests any report data on request.
func attackDivertEvidence(t *testing.T, b *fixture) []refusal {
	seen := make(chan Evidence, 1)
	first := serverConfig(b, "node")
	first.Verify = captureEvidence(b, seen)
	client := clientConfig(b, "app")
	client.Key = must(NewKey())
	if c, s := connectPair(t, client, first); c.err != nil || s.err != nil {
		t.Fatalf("unexpected handshake result: client error %v, server error %v", c.err, s.err)
	}
	client.Attest = func(context.Context, [64]byte) (Evidence, error) { return <-seen, nil }
	c, s := connectPair(t, client, serverConfig(b, "node"))
	return expectBothSides("second node", "host", s, c, ErrUnbound, CodeUnbound)
}

// attackReplay reuses evidence from an earlier connection with the same keys, so only the TLS exporter value differs.
func attackReplay(t *testing.T, b *fixture) []refusal {
	client, server := clientConfig(b, "app"), serverConfig(b, "node")
	client.Key, server.Key = must(NewKey()), must(NewKey())
	old := make(chan Evidence, 1)
	server.Verify = captureEvidence(b, old)
	if c, s := connectPair(t, client, server); c.err != nil || s.err != nil {
		t.Fatalf("unexpected handshake result: client error %v, server error %v", c.err, s.err)
	}
	client.Attest = func(context.Context, [64]byte) (Evidence, error) { return <-old, nil }
	server.Verify = b.verifyEvidence
	c, s := connectPair(t, client, server)
	return expectBothSides("server", "host", s, c, ErrUnbound, CodeUnbound)
}

func attackReflection(t *testing.T, b *fixture) []refusal {
	addr, server := serveHandshake(t, serverConfig(b, "node"))
	conn, _ := rawTLS(t, addr, b.offer(alpn))
	ev, err := serverEvidence(conn)
	if err != nil {
		t.Fatal(err)
	}
	err = presentEvidence(t, conn, evidenceFrame2{Quote: ev.Quote, Collateral: ev.Collateral})
	return expectBothSides("server", "host", <-server, outcome{err: err}, ErrUnbound, CodeUnbound)
}

func attackSameKey(t *testing.T, b *fixture) []refusal {
	client, server := clientConfig(b, "node"), serverConfig(b, "node")
	key := must(NewKey())
	client.Key, server.Key = key, key
	c, s := connectPair(t, client, server)
	return []refusal{expectError("client", c.err, ErrSameKey), expectError("server", s.err, ErrTLS)}
}

// attackBinding has a genuine enclave sign report data in which one field is not that of the connection.
func attackBinding(change func(*binding)) func(*testing.T, *fixture) []refusal {
	return func(t *testing.T, b *fixture) []refusal {
		c, s := attestChangedBinding(t, b, change)
		return expectBothSides("server", "host", s, c, ErrUnbound, CodeUnbound)
	}
}

func attackNoEvidence(t *testing.T, b *fixture) []refusal {
	client := clientConfig(b, "app")
	client.Attest = nil
	c, s := connectPair(t, client, serverConfig(b, "node"))
	return expectBothSides("server", "host", s, c, ErrNoEvidence, CodeNoEvidence)
}

// attestChangedBinding speaks the client's part by hand, with a quote over a changed binding.
func attestChangedBinding(t *testing.T, b *fixture, change func(*binding)) (client, server outcome) {
	t.Helper()
	addr, out := serveHandshake(t, serverConfig(b, "node"))
	conn, own := rawTLS(t, addr, b.offer(alpn))
	if _, err := serverEvidence(conn); err != nil {
		t.Fatal(err)
	}
	cs := conn.ConnectionState()
	bound := binding{Protocol: "app/1", Role: RoleClient, ClusterID: cluster, Epoch: 3,
		Exporter: must(exporterOf(cs)), ClientKey: own, ServerKey: must(peerKeyHash(cs.PeerCertificates))}
	if b.pipelined {
		bound.Label = bindingLabel2
	}
	change(&bound)
	ev, err := b.newAttester("app")(t.Context(), bound.reportData())
	if err != nil {
		t.Fatal(err)
	}
	client.err = presentEvidence(t, conn, evidenceFrame2{Quote: ev.Quote, Collateral: ev.Collateral})
	server = <-out
	if server.conn != nil {
		server.conn.Close()
	}
	return client, server
}

// This is the control case for the attacks above: the unchanged binding is accepted.
func TestUnchangedBindingPasses(t *testing.T) {
	t.Parallel()
	for _, b := range []*fixture{newFixture(t), newPipelinedFixture(t)} {
		if c, s := attestChangedBinding(t, b, func(*binding) {}); c.err != nil || s.err != nil {
			t.Fatalf("pipelined: %t: client error %v, server error %v", b.pipelined, c.err, s.err)
		}
	}
}

// attackResumption enables session tickets and a session cache, which our configuration disables. That leaves the check in
// VerifyConnection as the only defence.
func attackResumption(t *testing.T, b *fixture) []refusal {
	client, server := must(newLeaf(nil)), must(newLeaf(nil))
	careless := client.tlsConfig(&Config{})
	careless.ClientSessionCache = tls.NewLRUClientSessionCache(4)
	careless.ServerName = "node"
	careless.SessionTicketsDisabled = false
	host := server.tlsConfig(&Config{})
	host.SessionTicketsDisabled, host.VerifyConnection = false, nil
	byClient, _ := connectAndResume(t, careless, host)
	careless.VerifyConnection = nil // now the client is the host's
	own := server.tlsConfig(&Config{})
	own.SessionTicketsDisabled = false
	_, byServer := connectAndResume(t, careless, own)
	return []refusal{expectError("client", byClient, ErrTLS), expectError("server", byServer, ErrTLS)}
}

// connectAndResume connects, reconnects with the session ticket, and returns both sides' errors from the second connection.
func connectAndResume(t *testing.T, client, server *tls.Config) (cerr, serr error) {
	t.Helper()
	l := listenLoopback(t)
	for range 2 {
		done := make(chan error, 1)
		go func() {
			raw, err := l.Accept()
			if err != nil {
				done <- err
				return
			}
			defer raw.Close()
			s := tls.Server(raw, server)
			if err = s.Handshake(); err == nil {
				_, err = s.Write([]byte{1}) // the ticket goes before it
			}
			done <- err
			io.Copy(io.Discard, raw)
		}()
		c := tls.Client(dialTCP(t, l.Addr().String()), client)
		if cerr = c.Handshake(); cerr == nil {
			_, cerr = io.ReadFull(c, make([]byte, 1))
		}
		c.Close()
		serr = <-done
	}
	return cerr, serr
}

// There is nothing to resume in the first place: neither side of ours keeps or issues a ticket.
func TestNoTickets(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	cache := tls.NewLRUClientSessionCache(4)
	for range 2 {
		addr, out := serveHandshake(t, serverConfig(b, "node"))
		conn, _ := rawTLS(t, addr, func(c *tls.Config) { c.ClientSessionCache, c.ServerName = cache, "node" })
		if _, err := serverEvidence(conn); err != nil {
			t.Fatal(err)
		}
		if conn.ConnectionState().DidResume {
			t.Error("the server resumed a session")
		}
		if s, ok := cache.Get("node"); ok && s != nil {
			t.Error("the server issued a ticket")
		}
		conn.Close()
		<-out
	}
	if must(newLeaf(nil)).tlsConfig(&Config{}).ClientSessionCache != nil {
		t.Error("the client keeps sessions")
	}
}

// startEditingProxy starts a proxy to addr that edits the client's first bytes, and returns the proxy's address.
func startEditingProxy(t *testing.T, addr string, change func([]byte) []byte) string {
	t.Helper()
	l := listenLoopback(t)
	go func() {
		victim, err := l.Accept()
		if err != nil {
			return
		}
		defer victim.Close()
		node, err := net.Dial("tcp", addr)
		if err != nil {
			return
		}
		defer node.Close()
		go func() { io.Copy(victim, node); victim.Close() }()
		first := make([]byte, 16<<10)
		n, err := victim.Read(first)
		if err != nil {
			return
		}
		node.Write(change(first[:n]))
		io.Copy(node, victim)
	}()
	return l.Addr().String()
}

// Both sides refuse an unknown ALPN name. Rewriting it to a known one would fail too, because it changes the TLS transcript.
func attackALPNRewritten(t *testing.T, b *fixture) []refusal {
	addr, server := serveHandshake(t, serverConfig(b, "node"))
	proxy := startEditingProxy(t, addr, func(hello []byte) []byte {
		out := bytes.Replace(hello, []byte(alpn), []byte("claviger/0"), 1)
		if bytes.Equal(out, hello) {
			t.Error("there was no ALPN to rewrite")
		}
		return out
	})
	_, err := Client(t.Context(), dialTCP(t, proxy), clientConfig(b, "app"))
	return []refusal{expectError("client", err, ErrTLS), expectError("server", (<-server).err, ErrTLS)}
}

// foreignServer is a TLS server of the host's own making, with its own key.
func foreignServer(t *testing.T, change func(*tls.Config)) string {
	t.Helper()
	l, cfg := listenLoopback(t), must(newLeaf(nil)).tlsConfig(&Config{})
	cfg.VerifyConnection = nil
	change(cfg)
	go func() {
		raw, err := l.Accept()
		if err != nil {
			return
		}
		defer raw.Close()
		conn := tls.Server(raw, cfg)
		conn.Handshake()
		io.Copy(io.Discard, conn)
	}()
	return l.Addr().String()
}

func attackALPNLeftOut(t *testing.T, b *fixture) []refusal {
	addr := foreignServer(t, func(c *tls.Config) { c.NextProtos = nil })
	_, err := Client(t.Context(), dialTCP(t, addr), clientConfig(b, "app"))
	return []refusal{expectError("client", err, ErrALPN)}
}

func attackTLS12(t *testing.T, b *fixture) []refusal {
	addr := foreignServer(t, func(c *tls.Config) { c.MinVersion, c.MaxVersion = tls.VersionTLS12, tls.VersionTLS12 })
	_, err := Client(t.Context(), dialTCP(t, addr), clientConfig(b, "app"))
	return []refusal{expectError("client", err, ErrTLS)}
}

// refusal is what one side of an attacked connection ended with: the error that this package must return there, or the
// refusal that the peer sent it.
type refusal struct {
	side string
	err  error
	want error // matched with errors.Is
	code Code  // code of the *RefusedError from the peer; used if want is nil
}

// expectError expects that a side detected the attack itself, and failed with want.
func expectError(side string, err, want error) refusal {
	return refusal{side: side, err: err, want: want}
}

// expectRefusalCode expects that a side received a refusal with this code from its peer.
func expectRefusalCode(side string, err error, code Code) refusal {
	return refusal{side: side, err: err, code: code}
}

// expectBothSides expects that one side detected the attack, and sent a refusal to the other.
func expectBothSides(detector, peer string, detected, notified outcome, want error, code Code) []refusal {
	return []refusal{expectError(detector, detected.err, want), expectRefusalCode(peer, notified.err, code)}
}

func (r refusal) checkExpectation() error {
	if r.err == nil {
		return fmt.Errorf("the attack succeeded against the %s", r.side)
	}
	if r.want != nil {
		if !errors.Is(r.err, r.want) {
			return fmt.Errorf("%s: got %v, want %v", r.side, r.err, r.want)
		}
		return nil
	}
	got, ok := errors.AsType[*RefusedError](r.err)
	if !ok || got.Code != r.code || got.Message == "" {
		return fmt.Errorf("%s: got %v, want to be told %q and why", r.side, r.err, r.code)
	}
	return nil
}

// attack is performed by the host, which controls the network and may run genuine enclaves of its own.
type attack struct {
	name string // of the attack
	does string // what the host does
	run  func(*testing.T, *fixture) []refusal
}

// TestAttacks performs each attack on attested TLS and sees it refused. go test -v -run TestAttacks prints the table.
func TestAttacks(t *testing.T) {
	t.Parallel()
	b, pipelined := newFixture(t), newPipelinedFixture(t)
	for _, mode := range []struct {
		name    string
		fixture *fixture
		attacks []attack
	}{
		{"channel-bound", b, channelAttacks},
		{"channel-bound by a boot", b, bootAttacks},
		{"pipelined", pipelined, channelAttacks},
		{"pipelined by a boot", pipelined, bootAttacks},
		{"key-bound", b, keyAttacks},
		{"between the modes", b, modeAttacks},
		{"between the modes and pipelined", pipelined, modeAttacks},
	} {
		var table strings.Builder
		for _, a := range mode.attacks {
			t.Run(mode.name+"/"+a.name, func(t *testing.T) {
				refusals := a.run(t, mode.fixture)
				if len(refusals) == 0 {
					t.Fatal("the attack proves nothing")
				}
				fmt.Fprintf(&table, "\n  %s: %s\n", a.name, a.does)
				for _, r := range refusals {
					if err := r.checkExpectation(); err != nil {
						t.Error(err)
					}
					fmt.Fprintf(&table, "      %s: %v\n", r.side, r.err)
				}
			})
		}
		t.Logf("%s, %d attacks:\n%s", mode.name, len(mode.attacks), table.String())
	}
}
