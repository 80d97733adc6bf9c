package ratls

import (
	"context"
	"crypto/ed25519"
	"crypto/tls"
	"testing"
	"time"
)

// bootAttacks are aimed at channels over which one quote serves for many: those of the channel-bound mode, and what the
// boot's key adds.
var bootAttacks = []attack{
	{"proxy in the middle", "ends both TLS sessions with keys of its own and passes on the frames, evidence included", attackMiddle2},
	{"relay of a server", "poses as a server, with what a genuine one has signed for the host's own connection", attackPosing},
	{"relay of a client", "lures a client to its own genuine enclave, and takes what it signed to a node to get its keys", byClient(lured)},
	{"reflection", "sends a server's evidence back to it as the client's", byClient(func(_ *testing.T, _ *bed, _ *handshake, s serverHello2) datedFrame { return s.Evidence })},
	{"another boot's quote", "has a key of its own sign, beside the quote of a genuine boot", byClient(signing(func(f *datedFrame, digest [64]byte) {
		own := ed25519.NewKeyFromSeed(make([]byte, 32))
		f.Key, f.Signature = own.Public().(ed25519.PublicKey), ed25519.Sign(own, digest[:])
	}))},
	{"a key of the host's own", "signs with another key than the one that the quote names", byClient(signing(func(f *datedFrame, digest [64]byte) {
		f.Signature = ed25519.Sign(ed25519.NewKeyFromSeed(make([]byte, 32)), digest[:])
	}))},
	{"a newer date", "gives the quote of a boot another date", byClient(signing(func(f *datedFrame, _ [64]byte) { f.Made++ }))},
	{"no signature", "shows the quote of a boot as if it had been made for the channel", byClient(signing(func(f *datedFrame, _ [64]byte) { f.Key, f.Made, f.Signature = nil, 0, nil }))},
	{"a signature for claviger/1", "has a boot's key sign what a quote says over claviger/1", attackBoot(func(x *binding) { x.Label = bindingLabel })},
	{"swapped role", "presents what a boot signed for the other end of this very connection", attackBoot(func(x *binding) { x.Role = RoleServer })},
	{"swapped keys", "presents what a boot signed for the two ends the wrong way round", attackBoot(func(x *binding) { x.ClientKey, x.ServerKey = x.ServerKey, x.ClientKey })},
	{"another key", "presents what a boot signed for this very connection, but for another client key", attackBoot(func(x *binding) { x.ClientKey[0] ^= 1 })},
	{"another protocol", "presents what a boot signed to join, to get an app's keys", attackBoot(func(x *binding) { x.Protocol = "join/1" })},
	{"another cluster", "presents what a boot signed for another cluster", attackBoot(func(x *binding) { x.ClusterID[31] ^= 1 })},
	{"an earlier epoch", "presents what a boot signed for the cluster before its recovery", attackBoot(func(x *binding) { x.Epoch-- })},
	{"replay", "presents what a boot signed for another connection of the same two keys", attackBoot(func(x *binding) { x.Exporter[0] ^= 1 })},
	{"a leaked key, later", "goes on with the quote and the key of a boot that is gone", attackDated(MaxBootAge+time.Second, ErrStale, CodeStale)},
	{"a quote of the future", "sets an enclave's clock ahead to save its quote up", attackDated(-BootSkew-time.Second, ErrStale, CodeStale)},
	{"where roots are handed over", "asks for roots with a quote that was not made for the channel", attackFresh},
}

// boot is a genuine enclave that shows one quote for all channels.
func (b *bed) boot(machine string) *Boot {
	return &Boot{Attest: b.attester(machine), Clock: func() time.Time { return instant }}
}

// booted makes a configuration use the evidence of a boot.
func booted(b *bed, c *Config, machine string) *Config {
	c.Attest, c.Boot, c.Clock = nil, b.boot(machine), func() time.Time { return instant }
	return c
}

// byHand is this side of a channel over claviger/2, up to the frames.
func byHand(t *testing.T, conn *tls.Conn, own [32]byte, cfg *Config, role Role) *handshake {
	t.Helper()
	if err := conn.Handshake(); err != nil {
		t.Fatal(err)
	}
	cs := conn.ConnectionState()
	if cs.NegotiatedProtocol != alpn2 {
		t.Fatalf("negotiated %q", cs.NegotiatedProtocol)
	}
	return &handshake{cfg: cfg, role: role, tls: conn, own: own, second: true, peer: must(peerKeyHash(cs.PeerCertificates)), exporter: must(exporterOf(cs)), clock: instant}
}

func second(c *tls.Config) { c.NextProtos = []string{alpn2} }

// forging speaks the client's part, with evidence of the host's making.
func forging(t *testing.T, b *bed, forge func(*handshake, serverHello2) datedFrame) (client, server outcome) {
	t.Helper()
	addr, out := serve(t, booted(b, serverConfig(b, "node"), "node"))
	conn, own := rawTLS(t, addr, second)
	h := byHand(t, conn, own, booted(b, clientConfig(b, "app"), "app"), RoleClient)
	if err := h.sendClientHello(clientHello2{Protocol: "app/1", WantEvidence: true, Clock: instant.Unix()}); err != nil {
		t.Fatal(err)
	}
	hello, err := h.readServerHello()
	if err != nil {
		t.Fatal(err)
	}
	h.meet(RoleServer, "app/1", hello.Epoch)
	if err := h.sendEvidence(forge(h, hello)); err != nil {
		t.Fatal(err)
	}
	client.err = readFrame(conn, kindAccept, &accept{})
	server = <-out
	if server.conn != nil {
		server.conn.Close()
	}
	return client, server
}

func byClient(forge func(*testing.T, *bed, *handshake, serverHello2) datedFrame) func(*testing.T, *bed) []refusal {
	return func(t *testing.T, b *bed) []refusal {
		c, s := forging(t, b, func(h *handshake, hello serverHello2) datedFrame { return forge(t, b, h, hello) })
		return both("server", "host", s, c, ErrUnbound, CodeUnbound)
	}
}

// signing changes what a genuine boot shows for this very channel.
func signing(change func(f *datedFrame, digest [64]byte)) func(*testing.T, *bed, *handshake, serverHello2) datedFrame {
	return func(t *testing.T, _ *bed, h *handshake, _ serverHello2) datedFrame {
		digest := h.reportData(RoleClient)
		f, ok, err := h.cfg.Boot.show(t.Context(), digest, instant)
		if err != nil || !ok {
			t.Fatal(ok, err)
		}
		change(&f, digest)
		return f
	}
}

// attackBoot has a genuine boot sign a binding in which one field is not that of the connection.
func attackBoot(change func(*binding)) func(*testing.T, *bed) []refusal {
	return byClient(func(t *testing.T, _ *bed, h *handshake, hello serverHello2) datedFrame {
		bound := binding{Label: bindingLabel2, Protocol: "app/1", Role: RoleClient, ClusterID: cluster, Epoch: hello.Epoch,
			Exporter: h.exporter, ClientKey: h.own, ServerKey: h.peer}
		if bound.reportData() != h.reportData(RoleClient) {
			t.Fatal("the attack would prove nothing: unchanged, the binding is not that of the channel")
		}
		change(&bound)
		f, _, err := h.cfg.Boot.show(t.Context(), bound.reportData(), instant)
		if err != nil {
			t.Fatal(err)
		}
		return f
	})
}

// hosting lets one client in at an address and speaks the server's part by hand, from the frames on.
func hosting(t *testing.T, b *bed, speak func(*handshake)) string {
	t.Helper()
	l, own := loopback(t), must(newLeaf(nil))
	go func() {
		raw, err := l.Accept()
		if err != nil {
			return
		}
		defer raw.Close()
		config := own.tlsConfig(&Config{})
		second(config)
		speak(byHand(t, tls.Server(raw, config), own.hash, booted(b, serverConfig(b, "host"), "host"), RoleServer))
	}()
	return l.Addr().String()
}

// lured is what a client showed to a genuine enclave of the host.
func lured(t *testing.T, b *bed, _ *handshake, _ serverHello2) datedFrame {
	seen := make(chan datedFrame, 1)
	addr := hosting(t, b, func(h *handshake) {
		h.readClientHello()
		h.meet(RoleClient, "app/1", 3)
		ev, _ := h.evidence(context.Background(), true)
		h.sendServerHello(serverHello2{ClusterID: cluster, Epoch: 3, Want: wantRequired, Clock: instant.Unix(), Evidence: ev})
		f, _ := h.readEvidence()
		seen <- f
	})
	Client(t.Context(), dial(t, addr), booted(b, clientConfig(b, "app"), "app")) // the host hangs up
	f := <-seen
	if len(f.Quote) == 0 || len(f.Signature) == 0 {
		t.Fatal("the lure itself failed")
	}
	return f
}

// attackPosing is a server of the host's with the evidence that a genuine one gave on another connection.
func attackPosing(t *testing.T, b *bed) []refusal {
	genuine, _ := serve(t, booted(b, serverConfig(b, "node"), "node"))
	told := make(chan error, 1)
	addr := hosting(t, b, func(h *handshake) {
		h.readClientHello()
		conn, key := rawTLS(t, genuine, second)
		there := byHand(t, conn, key, clientConfig(b, "host"), RoleClient)
		there.sendClientHello(clientHello2{Protocol: "app/1", WantEvidence: true, Clock: instant.Unix()})
		stolen, _ := there.readServerHello()
		h.sendServerHello(stolen)
		_, err := h.readEvidence()
		told <- err
	})
	conn, err := Client(t.Context(), dial(t, addr), booted(b, clientConfig(b, "app"), "app"))
	return both("client", "host", outcome{conn, err}, outcome{err: <-told}, ErrUnbound, CodeUnbound)
}

func attackMiddle2(t *testing.T, b *bed) []refusal {
	serverAddr, server := serve(t, booted(b, serverConfig(b, "node"), "node"))
	l := loopback(t)
	go proxy(t, l, serverAddr, second)
	conn, err := Client(t.Context(), dial(t, l.Addr().String()), booted(b, clientConfig(b, "app"), "app"))
	return both("client", "server", outcome{conn, err}, <-server, ErrUnbound, CodeUnbound)
}

// attackDated presents the evidence of a boot whose quote is so old.
func attackDated(age time.Duration, want error, code Code) func(*testing.T, *bed) []refusal {
	return func(t *testing.T, b *bed) []refusal {
		c, s := dated2(t, b, age)
		return both("server", "host", s, c, want, code)
	}
}

func dated2(t *testing.T, b *bed, age time.Duration) (client, server outcome) {
	t.Helper()
	return forging(t, b, func(h *handshake, _ serverHello2) datedFrame {
		old := b.boot("app")
		old.Clock = func() time.Time { return instant.Add(-age) }
		f, ok, err := old.show(t.Context(), h.reportData(RoleClient), old.Clock())
		if err != nil || !ok {
			t.Fatal(ok, err)
		}
		return f
	})
}

// The attacks with a date mean something only because the same evidence passes up to the bounds.
func TestBootAgeBounds(t *testing.T) {
	t.Parallel()
	b := newBed(t)
	for _, age := range []time.Duration{0, MaxBootAge, -BootSkew} {
		if c, s := dated2(t, b, age); c.err != nil || s.err != nil {
			t.Errorf("%v old: client %v, server %v", age, c.err, s.err)
		}
	}
}

// attackFresh asks for roots over claviger/2, which knows evidence that was not made for the channel.
func attackFresh(t *testing.T, b *bed) []refusal {
	server := booted(b, serverConfig(b, "node"), "node")
	server.Fresh = []string{"join/1"}
	client := booted(b, clientConfig(b, "app"), "app")
	client.Protocols = []string{"join/1"}
	c, s := meet(t, client, server)
	return both("server", "host", s, c, ErrProtocol, CodeProtocol)
}
