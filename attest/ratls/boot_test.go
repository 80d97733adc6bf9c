package ratls

import (
	"context"
	"crypto/ed25519"
	"crypto/tls"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// newCountingBoot returns a Boot that counts its quotes in n.
func (b *fixture) newCountingBoot(machine string, n *atomic.Int64) *Boot {
	boot, attest := b.newBoot(machine), b.newAttester(machine)
	boot.Attest = func(ctx context.Context, reportData [64]byte) (Evidence, error) {
		n.Add(1)
		return attest(ctx, reportData)
	}
	return boot
}

// With a Boot, each side needs one quote for all its channels. Complete still adds a new attachment for each channel.
func TestBootServesAllChannels(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	var ofClient, ofServer, completed atomic.Int64
	client, server := withBoot(b, clientConfig(b, "app"), "app"), withBoot(b, serverConfig(b, "node"), "node")
	client.Boot, server.Boot = b.newCountingBoot("app", &ofClient), b.newCountingBoot("node", &ofServer)
	server.Boot.Complete = func(_ context.Context, ev Evidence) (Evidence, error) {
		ev.Attachment = []byte{byte(completed.Add(1))}
		return ev, nil
	}
	for i := range byte(3) {
		c, s := connectPair(t, client, server)
		if c.err != nil || s.err != nil {
			t.Fatalf("unexpected handshake result: client error %v, server error %v", c.err, s.err)
		}
		for _, conn := range []*Conn{c.conn, s.conn} {
			if p := conn.Peer(); p.Verified == nil || p.Verified.Claims().ReportData != p.ReportData {
				t.Errorf("peer = %+v, want verified claims with its report data", p)
			}
		}
		if got := c.conn.Peer().Evidence.Attachment; len(got) != 1 || got[0] != i+1 {
			t.Errorf("attachment = %x, want %02x", got, i+1)
		}
	}
	if ofClient.Load() != 1 || ofServer.Load() != 1 {
		t.Errorf("the client made %d quotes and the server %d, want one each", ofClient.Load(), ofServer.Load())
	}
}

// A peer that does not speak claviger/2, or whose clock differs too much, gets a fresh quote for each channel.
func TestEvidenceForTheChannel(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	for name, change := range map[string]func(c *Config){
		"an older client":                  func(c *Config) { c.Fresh = c.Protocols },
		"a clock that is a day behind":     func(c *Config) { c.Clock = func() time.Time { return instant.Add(-24 * time.Hour) } },
		"a clock that is an hour ahead":    func(c *Config) { c.Clock = func() time.Time { return instant.Add(time.Hour) } },
		"a client without evidence of its": func(c *Config) { c.Boot = nil; c.Fresh = c.Protocols },
	} {
		var quotes atomic.Int64
		server, client := withBoot(b, serverConfig(b, "node"), "node"), withBoot(b, clientConfig(b, "app"), "app")
		server.Boot, server.PeerOptional = b.newCountingBoot("node", &quotes), true
		client.Boot.Clock = nil // set below, because the change may replace the client's clock
		change(client)
		if client.Boot != nil {
			client.Boot.Clock = client.Clock
		}
		for range 2 {
			if c, s := connectPair(t, client, server); c.err != nil || s.err != nil {
				t.Errorf("%s: client %v, server %v", name, c.err, s.err)
			}
		}
		if n := quotes.Load(); n < 2 {
			t.Errorf("%s: %d quotes for two channels, want at least 2", name, n)
		}
	}
}

// A boot quote is renewed in the background before it gets too old. After a long idle period, all callers wait for one new quote.
func TestBootIsRenewed(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	synctest.Test(t, func(t *testing.T) {
		var quotes atomic.Int64
		var fails atomic.Bool
		attest := b.newAttester("app")
		boot := &Boot{Attest: func(ctx context.Context, reportData [64]byte) (Evidence, error) {
			time.Sleep(time.Second) // the time that a quote takes in a Linux TDX guest
			quotes.Add(1)
			if fails.Load() {
				return Evidence{}, errors.New("no quotes today")
			}
			return attest(ctx, reportData)
		}}
		// This signs for five channels at once, and checks the delay and the total number of quotes.
		show := func(waits time.Duration, made int64) {
			t.Helper()
			start := time.Now()
			var wg sync.WaitGroup
			for range 5 {
				wg.Go(func() {
					if _, ok, err := boot.signForChannel(t.Context(), [64]byte{}, time.Now()); err != nil || !ok {
						t.Errorf("signForChannel = %t, %v; want a signature", ok, err)
					}
				})
			}
			wg.Wait()
			if took := time.Since(start); took != waits {
				t.Errorf("waited %v, want %v", took, waits)
			}
			time.Sleep(2 * time.Second)
			if n := quotes.Load(); n != made {
				t.Errorf("%d quotes, want %d", n, made)
			}
		}
		show(time.Second, 1)
		time.Sleep(renewAfter - 10*time.Second)
		show(0, 1)
		time.Sleep(10 * time.Second)
		show(0, 2) // the old one serves meanwhile
		fails.Store(true)
		time.Sleep(renewAfter)
		show(0, 3)
		show(0, 3) // a failed renewal is not retried for every channel
		time.Sleep(renewBackoff)
		show(0, 4)
		fails.Store(false)
		time.Sleep(maxReuseAge)
		show(time.Second, 5)
		fails.Store(true)
		time.Sleep(maxReuseAge)
		if _, _, err := boot.signForChannel(t.Context(), [64]byte{}, time.Now()); err == nil {
			t.Error("signForChannel succeeded without a current quote")
		}
		hurried, cancel := context.WithTimeout(t.Context(), time.Millisecond)
		defer cancel()
		if _, _, err := boot.signForChannel(hurried, [64]byte{}, time.Now()); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("signForChannel with a short deadline: got %v, want DeadlineExceeded", err)
		}
		time.Sleep(time.Minute) // let the background renewal finish
	})
}

// A boot quote has three age limits, each tested to the second: whether the enclave keeps it (by its own clock), whether
// it shows it (by the peer's clock), and whether the peer takes it.
func TestAgeOfABootsQuote(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	const s = time.Second
	for age, want := range map[time.Duration]struct{ kept, shown, taken bool }{
		-BootSkew - s: {false, false, false}, -BootSkew: {false, false, true},
		time.Minute - BootSkew - s: {false, false, true}, time.Minute - BootSkew: {false, true, true},
		-time.Minute: {false, true, true}, -time.Minute + s: {true, true, true},
		maxReuseAge - s: {true, true, true}, maxReuseAge: {false, true, true}, maxReuseAge + s: {false, false, true},
		MaxBootAge: {false, false, true}, MaxBootAge + s: {false, false, false},
	} {
		now := instant
		boot := &Boot{Attest: b.newAttester("app"), Clock: func() time.Time { return now }}
		digest := [64]byte{1}
		f, ok, err := boot.signForChannel(t.Context(), digest, now)
		if err != nil || !ok {
			t.Fatalf("signForChannel = %t, %v; want a signature", ok, err)
		}
		if _, err := f.checkBoot(digest, instant.Add(age)); (err == nil) != want.taken {
			t.Errorf("age %v: checkBoot = %v, want success: %t", age, err, want.taken)
		}
		if _, ok, err := boot.signForChannel(t.Context(), digest, instant.Add(age)); err != nil || ok != want.shown {
			t.Errorf("age %v by the peer's clock: shown = %t, %v; want %t", age, ok, err, want.shown)
		}
		if age > renewAfter { // a recent failure suppresses the background renewal
			boot.failedAt = instant.Add(age)
		}
		now = instant.Add(age)
		d, err := boot.currentEvidence(t.Context())
		if err != nil || d.made.Equal(instant) != want.kept {
			t.Errorf("age %v by its own clock: got the quote of %v, %v; want the first one kept: %t", age, d.made, err, want.kept)
		}
	}
}

// Boot.Complete also applies to a quote that is made for a single channel.
func TestEvidenceForTheChannelIsCompleted(t *testing.T) {
	t.Parallel()
	gone := errors.New("quoting enclave is gone")
	for _, fails := range []error{nil, gone} {
		boot := &Boot{Attest: func(context.Context, [64]byte) (Evidence, error) { return Evidence{Quote: []byte{1}}, fails },
			Complete: func(_ context.Context, ev Evidence) (Evidence, error) { ev.Attachment = []byte{2}; return ev, nil }}
		ev, err := boot.attestChannel(t.Context(), [64]byte{})
		if !errors.Is(err, fails) {
			t.Errorf("attestChannel: got %v, want %v", err, fails)
		}
		if err == nil && len(ev.Attachment) != 1 {
			t.Errorf("evidence = %+v, want the attachment from Complete", ev)
		}
	}
}

// A frame with a boot's key, date or signature but no quote is malformed, even if the peer need not attest.
func TestBootsSignatureNeedsAQuote(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		frame evidenceFrame2
		want  error
	}{"nothing": {evidenceFrame2{}, nil}, "key": {evidenceFrame2{Key: []byte{1}}, ErrFrame}, "date": {evidenceFrame2{Made: 1}, ErrFrame}, "signature": {evidenceFrame2{Signature: []byte{1}}, ErrFrame}} {
		if _, err := new(handshake).verifyPeerEvidence(t.Context(), c.frame, false, false); !errors.Is(err, c.want) {
			t.Errorf("%s: %v, want %v", name, err, c.want)
		}
	}
}

func TestBootNeedsAttest(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	c := withBoot(b, clientConfig(b, "app"), "app")
	c.Boot = &Boot{}
	if _, err := Client(t.Context(), dialTCP(t, listenLoopback(t).Addr().String()), c); !errors.Is(err, ErrConfig) {
		t.Errorf("Boot without Attest: got %v, want ErrConfig", err)
	}
}

// A server that is too busy to make a quote refuses with CodeInternal, which clients of every version treat as temporary.
func TestBusyServerTellsClientToRetry(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	server := serverConfig(b, "node")
	server.Attest = func(context.Context, [64]byte) (Evidence, error) {
		return Evidence{}, fmt.Errorf("%w: 9 before", ErrBusy)
	}
	c, s := connectPair(t, clientConfig(b, "app"), server)
	wantRefusal(t, s, c, ErrBusy, CodeInternal)
	if !strings.Contains(c.err.Error(), "busy") {
		t.Errorf("the client is told %v", c.err)
	}
}

// bootAttacks target channels that reuse a boot quote. They repeat the channel-bound attacks, and add attacks on the boot's key.
var bootAttacks = []attack{
	{"proxy in the middle", "ends both TLS sessions with keys of its own and passes on the frames, evidence included", attackMiddle2},
	{"relay of a server", "poses as a server, with what a genuine one has signed for the host's own connection", attackPosing},
	{"relay of a client", "lures a client to its own genuine enclave, and takes what it signed to a node to get its keys", attackAsClient(stealClientEvidence)},
	{"reflection", "sends a server's evidence back to it as the client's", attackAsClient(func(_ *testing.T, _ *fixture, _ *handshake, s serverHello2) evidenceFrame2 { return s.Evidence })},
	{"another boot's quote", "has a key of its own sign, beside the quote of a genuine boot", attackAsClient(editSignedEvidence(func(f *evidenceFrame2, digest [64]byte) {
		own := ed25519.NewKeyFromSeed(make([]byte, 32))
		f.Key, f.Signature = own.Public().(ed25519.PublicKey), ed25519.Sign(own, digest[:])
	}))},
	{"a key of the host's own", "signs with another key than the one that the quote names", attackAsClient(editSignedEvidence(func(f *evidenceFrame2, digest [64]byte) {
		f.Signature = ed25519.Sign(ed25519.NewKeyFromSeed(make([]byte, 32)), digest[:])
	}))},
	{"a newer date", "gives the quote of a boot another date", attackAsClient(editSignedEvidence(func(f *evidenceFrame2, _ [64]byte) { f.Made++ }))},
	{"no signature", "shows the quote of a boot as if it had been made for the channel", attackAsClient(editSignedEvidence(func(f *evidenceFrame2, _ [64]byte) { f.Key, f.Made, f.Signature = nil, 0, nil }))},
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

// newBoot returns a genuine enclave's Boot, which reuses one quote for all channels.
func (b *fixture) newBoot(machine string) *Boot {
	return &Boot{Attest: b.newAttester(machine), Clock: func() time.Time { return instant }}
}

// withBoot makes a configuration use the evidence of a boot.
func withBoot(b *fixture, c *Config, machine string) *Config {
	c.Attest, c.Boot, c.Clock = nil, b.newBoot(machine), func() time.Time { return instant }
	return c
}

// startManualHandshake completes TLS with claviger/2 or later, and returns a handshake whose frames the test sends itself.
func startManualHandshake(t *testing.T, conn *tls.Conn, own [32]byte, cfg *Config, role Role) *handshake {
	t.Helper()
	if err := conn.Handshake(); err != nil {
		t.Fatal(err)
	}
	cs := conn.ConnectionState()
	version := channelVersions[cs.NegotiatedProtocol]
	if version < 2 {
		t.Fatalf("negotiated %q", cs.NegotiatedProtocol)
	}
	return &handshake{cfg: cfg, role: role, tls: conn, ownKey: own, version: version, peerKey: must(peerKeyHash(cs.PeerCertificates)), exporter: must(exporterOf(cs)), peerClock: instant}
}

// sendForgedEvidence runs a client handshake that sends the evidence returned by forge.
func sendForgedEvidence(t *testing.T, b *fixture, forge func(*handshake, serverHello2) evidenceFrame2) (client, server outcome) {
	t.Helper()
	addr, out := serveHandshake(t, withBoot(b, serverConfig(b, "node"), "node"))
	conn, own := rawTLS(t, addr, b.offer(alpn2))
	h := startManualHandshake(t, conn, own, withBoot(b, clientConfig(b, "app"), "app"), RoleClient)
	if err := h.sendClientHello(clientHello2{Protocol: "app/1", WantEvidence: true, Clock: instant.Unix()}); err != nil {
		t.Fatal(err)
	}
	hello, err := h.readServerHello()
	if err != nil {
		t.Fatal(err)
	}
	h.setPeerHello(RoleServer, "app/1", hello.Epoch)
	client.err = presentEvidence(t, conn, forge(h, hello))
	server = <-out
	if server.conn != nil {
		server.conn.Close()
	}
	return client, server
}

// attackAsClient returns an attack in which a client sends forged evidence, which the server must refuse as unbound.
func attackAsClient(forge func(*testing.T, *fixture, *handshake, serverHello2) evidenceFrame2) func(*testing.T, *fixture) []refusal {
	return func(t *testing.T, b *fixture) []refusal {
		c, s := sendForgedEvidence(t, b, func(h *handshake, hello serverHello2) evidenceFrame2 { return forge(t, b, h, hello) })
		return expectBothSides("server", "host", s, c, ErrUnbound, CodeUnbound)
	}
}

// editSignedEvidence returns a forger that edits the evidence which a genuine Boot signed for this channel.
func editSignedEvidence(change func(f *evidenceFrame2, digest [64]byte)) func(*testing.T, *fixture, *handshake, serverHello2) evidenceFrame2 {
	return func(t *testing.T, _ *fixture, h *handshake, _ serverHello2) evidenceFrame2 {
		digest := h.reportData(RoleClient)
		f, ok, err := h.cfg.Boot.signForChannel(t.Context(), digest, instant)
		if err != nil || !ok {
			t.Fatalf("signForChannel = %t, %v; want a signature", ok, err)
		}
		change(&f, digest)
		return f
	}
}

// attackBoot has a genuine boot sign a binding in which one field is not that of the connection.
func attackBoot(change func(*binding)) func(*testing.T, *fixture) []refusal {
	return attackAsClient(func(t *testing.T, _ *fixture, h *handshake, hello serverHello2) evidenceFrame2 {
		bound := binding{Label: bindingLabel2, Protocol: "app/1", Role: RoleClient, ClusterID: cluster, Epoch: hello.Epoch,
			Exporter: h.exporter, ClientKey: h.ownKey, ServerKey: h.peerKey}
		if bound.reportData() != h.reportData(RoleClient) {
			t.Fatal("the attack would prove nothing: unchanged, the binding is not that of the channel")
		}
		change(&bound)
		f, _, err := h.cfg.Boot.signForChannel(t.Context(), bound.reportData(), instant)
		if err != nil {
			t.Fatal(err)
		}
		return f
	})
}

// startManualServer accepts one client at the returned address. After TLS, speak sends the server's frames.
func startManualServer(t *testing.T, b *fixture, speak func(*handshake)) string {
	t.Helper()
	l, own := listenLoopback(t), must(newLeaf(nil))
	go func() {
		raw, err := l.Accept()
		if err != nil {
			return
		}
		defer raw.Close()
		config := own.tlsConfig(&Config{})
		b.offer(alpn2)(config)
		speak(startManualHandshake(t, tls.Server(raw, config), own.hash, withBoot(b, serverConfig(b, "host"), "host"), RoleServer))
	}()
	return l.Addr().String()
}

// stealClientEvidence lures a client to the host's own genuine enclave, and returns the evidence that the client presented.
func stealClientEvidence(t *testing.T, b *fixture, _ *handshake, _ serverHello2) evidenceFrame2 {
	seen := make(chan evidenceFrame2, 1)
	addr := startManualServer(t, b, func(h *handshake) {
		h.readClientHello()
		h.setPeerHello(RoleClient, "app/1", 3)
		ev, _ := h.ownEvidence(context.Background(), true)
		h.sendServerHello(serverHello2{ClusterID: cluster, Epoch: 3, Want: wantRequired, Clock: instant.Unix(), Evidence: ev})
		f, _ := h.readEvidence()
		seen <- f
	})
	Client(t.Context(), dialTCP(t, addr), withBoot(b, clientConfig(b, "app"), "app")) // the host hangs up
	f := <-seen
	if len(f.Quote) == 0 || len(f.Signature) == 0 {
		t.Fatal("the lure itself failed")
	}
	return f
}

// attackPosing impersonates a server with the evidence that it sent on another connection.
func attackPosing(t *testing.T, b *fixture) []refusal {
	genuine, _ := serveHandshake(t, withBoot(b, serverConfig(b, "node"), "node"))
	told := make(chan error, 1)
	addr := startManualServer(t, b, func(h *handshake) {
		h.readClientHello()
		conn, key := rawTLS(t, genuine, b.offer(alpn2))
		there := startManualHandshake(t, conn, key, clientConfig(b, "host"), RoleClient)
		there.sendClientHello(clientHello2{Protocol: "app/1", WantEvidence: true, Clock: instant.Unix()})
		stolen, _ := there.readServerHello()
		h.sendServerHello(stolen)
		_, err := h.readEvidence()
		told <- err
	})
	conn, err := Client(t.Context(), dialTCP(t, addr), withBoot(b, clientConfig(b, "app"), "app"))
	return expectBothSides("client", "host", outcome{conn, err}, outcome{err: <-told}, ErrUnbound, CodeUnbound)
}

func attackMiddle2(t *testing.T, b *fixture) []refusal {
	serverAddr, server := serveHandshake(t, withBoot(b, serverConfig(b, "node"), "node"))
	l := listenLoopback(t)
	go runTLSProxy(t, l, serverAddr, b.offer(alpn2))
	conn, err := Client(t.Context(), dialTCP(t, l.Addr().String()), withBoot(b, clientConfig(b, "app"), "app"))
	return expectBothSides("client", "server", outcome{conn, err}, <-server, ErrUnbound, CodeUnbound)
}

// attackDated presents a boot quote of the given age.
func attackDated(age time.Duration, want error, code Code) func(*testing.T, *fixture) []refusal {
	return func(t *testing.T, b *fixture) []refusal {
		c, s := presentAgedQuote(t, b, age)
		return expectBothSides("server", "host", s, c, want, code)
	}
}

func presentAgedQuote(t *testing.T, b *fixture, age time.Duration) (client, server outcome) {
	t.Helper()
	return sendForgedEvidence(t, b, func(h *handshake, _ serverHello2) evidenceFrame2 {
		old := b.newBoot("app")
		old.Clock = func() time.Time { return instant.Add(-age) }
		f, ok, err := old.signForChannel(t.Context(), h.reportData(RoleClient), old.Clock())
		if err != nil || !ok {
			t.Fatalf("signForChannel = %t, %v; want a signature", ok, err)
		}
		return f
	})
}

// This is the control case for attackDated: the same evidence is accepted up to the age limits.
func TestBootAgeBounds(t *testing.T) {
	t.Parallel()
	for _, b := range []*fixture{newFixture(t), newPipelinedFixture(t)} {
		for _, age := range []time.Duration{0, MaxBootAge, -BootSkew} {
			if c, s := presentAgedQuote(t, b, age); c.err != nil || s.err != nil {
				t.Errorf("%v old, pipelined: %t: client %v, server %v", age, b.pipelined, c.err, s.err)
			}
		}
	}
}

// attackFresh asks for root keys over claviger/2, which allows reused quotes. The join protocol requires a fresh one.
func attackFresh(t *testing.T, b *fixture) []refusal {
	server := withBoot(b, serverConfig(b, "node"), "node")
	server.Fresh = []string{"join/1"}
	client := withBoot(b, clientConfig(b, "app"), "app")
	client.Protocols = []string{"join/1"}
	c, s := connectPair(t, client, server)
	return expectBothSides("server", "host", s, c, ErrProtocol, CodeProtocol)
}
