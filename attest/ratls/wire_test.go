package ratls

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha512"
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"io"
	"math/big"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// refusedTLS runs a foreign TLS client against our server, which must not let it through.
func refusedTLS(t *testing.T, change func(*tls.Config), cause error) {
	t.Helper()
	b := newFixture(t)
	addr, server := serveHandshake(t, serverConfig(b, "node"))
	conn, _ := rawTLS(t, addr, change)
	if err := conn.Handshake(); err == nil {
		// In TLS 1.3 the client learns of a refused certificate after its own handshake.
		if n, err := conn.Read(make([]byte, 1)); err == nil {
			t.Errorf("the server sent %d bytes", n)
		}
	}
	if s := <-server; !errors.Is(s.err, cause) {
		t.Errorf("server: got %v, want %v", s.err, cause)
	}
}

func TestForeignClients(t *testing.T) {
	t.Parallel()
	tests := map[string]struct {
		change func(*tls.Config)
		cause  error
	}{
		"TLS 1.2":        {func(c *tls.Config) { c.MinVersion, c.MaxVersion = tls.VersionTLS12, tls.VersionTLS12 }, ErrTLS},
		"no ALPN":        {func(c *tls.Config) { c.NextProtos = nil }, ErrALPN},
		"other ALPN":     {func(c *tls.Config) { c.NextProtos = []string{"h2", "http/1.1"} }, ErrTLS},
		"no certificate": {func(c *tls.Config) { c.Certificates = nil }, ErrTLS},
		"two certificates": {func(c *tls.Config) {
			chain := c.Certificates[0].Certificate
			c.Certificates[0].Certificate = append(chain[:1:1], chain[0])
		}, ErrLeaf},
		"P-384 key": {withKey(must(ecdsa.GenerateKey(elliptic.P384(), rand.Reader))), ErrLeaf},
		"RSA key":   {withKey(must(rsa.GenerateKey(rand.Reader, 2048))), ErrLeaf},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			refusedTLS(t, tt.change, tt.cause)
		})
	}
}

// certificateFor signs a certificate with any kind of key.
func certificateFor(key any, public any) tls.Certificate {
	template := &x509.Certificate{SerialNumber: big.NewInt(1), NotAfter: time.Date(2049, 1, 1, 0, 0, 0, 0, time.UTC)}
	der := must(x509.CreateCertificate(rand.Reader, template, template, public, key))
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}
}

func withKey(key any) func(*tls.Config) {
	var public any
	switch k := key.(type) {
	case *ecdsa.PrivateKey:
		public = k.Public()
	case *rsa.PrivateKey:
		public = k.Public()
	case ed25519.PrivateKey:
		public = k.Public()
	}
	return func(c *tls.Config) { c.Certificates = []tls.Certificate{certificateFor(key, public)} }
}

// An Ed25519 leaf is as good as a P-256 one.
func TestEd25519Leaf(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	public, key, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	server := serverConfig(b, "node")
	server.PeerOptional = true
	addr, out := serveHandshake(t, server)
	conn, _ := rawTLS(t, addr, withKey(key))
	if _, err := serverEvidence(conn); err != nil {
		t.Fatal(err)
	}
	if err := writeFrame(conn, kindClientEvidence, evidenceFrame{}); err != nil {
		t.Fatal(err)
	}
	if err := readFrame(conn, kindAccept, &acceptFrame{}); err != nil {
		t.Fatal(err)
	}
	s := <-out
	if s.err != nil {
		t.Fatal(s.err)
	}
	defer s.conn.Close()
	if want := must(KeyHash(public)); s.conn.Peer().Key != want {
		t.Error("the peer's key is not named by its SPKI hash")
	}
}

// A foreign server that does not negotiate our ALPN, or speaks TLS 1.2, gets nothing from our client.
func TestForeignServers(t *testing.T) {
	t.Parallel()
	tests := map[string]func(*tls.Config){
		"no ALPN": func(c *tls.Config) { c.NextProtos = nil },
		"TLS 1.2": func(c *tls.Config) { c.MinVersion, c.MaxVersion = tls.VersionTLS12, tls.VersionTLS12 },
	}
	for name, change := range tests {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := newFixture(t)
			l, foreign := listenLoopback(t), must(newLeaf(nil)).tlsConfig(&Config{})
			foreign.VerifyConnection = nil
			change(foreign)
			go func() {
				if raw, err := l.Accept(); err == nil {
					conn := tls.Server(raw, foreign)
					conn.Handshake()
					io.Copy(io.Discard, conn)
					conn.Close()
				}
			}()
			cfg := clientConfig(b, "app")
			cfg.Attest = func(context.Context, [64]byte) (Evidence, error) {
				t.Error("evidence was made for a foreign server")
				return Evidence{}, errors.New("no")
			}
			_, err := Client(t.Context(), dialTCP(t, l.Addr().String()), cfg)
			if !errors.Is(err, ErrTLS) {
				t.Errorf("got %v, want ErrTLS", err)
			}
		})
	}
}

// encodeRawFrame makes raw frames, good and bad.
func encodeRawFrame(k frameKind, length uint32, body []byte) []byte {
	out := binary.BigEndian.AppendUint32([]byte{byte(k)}, length)
	return append(out, body...)
}

func TestHostileFrames(t *testing.T) {
	t.Parallel()
	good := encodeCBOR(clientHello{Protocol: "app/1", WantEvidence: true})
	n := uint32(len(good))
	tests := map[string]struct {
		raw   []byte
		cause error
		code  Code
	}{
		"oversized":          {encodeRawFrame(kindClientHello, 1<<10+1, nil), ErrFrameSize, CodeFrameSize},
		"oversized 4 GiB":    {encodeRawFrame(kindClientHello, 1<<32-1, nil), ErrFrameSize, CodeFrameSize},
		"oversized refusal":  {encodeRawFrame(kindRefuse, 1<<20, nil), ErrFrameSize, CodeFrameSize},
		"trailing garbage":   {encodeRawFrame(kindClientHello, n+1, append(bytes.Clone(good), 0)), ErrFrame, CodeFrame},
		"unknown kind":       {encodeRawFrame(9, n, good), ErrFrame, CodeFrame},
		"frame out of turn":  {encodeRawFrame(kindAccept, 1, encodeCBOR(acceptFrame{})), ErrFrame, CodeFrame},
		"empty body":         {encodeRawFrame(kindClientHello, 0, nil), ErrFrame, CodeFrame},
		"map":                {encodeRawFrame(kindClientHello, 1, []byte{0xa0}), ErrFrame, CodeFrame},
		"one element more":   {encodeRawFrame(kindClientHello, 9, decodeHex("836561 70702f31 f5 f5")), ErrFrame, CodeFrame},
		"one element less":   {encodeRawFrame(kindClientHello, 7, decodeHex("81656170702f31")), ErrFrame, CodeFrame},
		"indefinite array":   {encodeRawFrame(kindClientHello, 9, decodeHex("9f656170702f31f5ff")), ErrFrame, CodeFrame},
		"wide length":        {encodeRawFrame(kindClientHello, 9, decodeHex("8278056170702f31f5")), ErrFrame, CodeFrame},
		"invalid UTF-8":      {encodeRawFrame(kindClientHello, 4, decodeHex("8261fff5")), ErrFrame, CodeFrame},
		"tagged":             {encodeRawFrame(kindClientHello, n+1, append([]byte{0xc1}, good...)), ErrFrame, CodeFrame},
		"null for a boolean": {encodeRawFrame(kindClientHello, 8, decodeHex("82656170702f31f6")), ErrFrame, CodeFrame},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			for _, b := range []*fixture{newFixture(t), newPipelinedFixture(t)} {
				addr, out := serveHandshake(t, serverConfig(b, "node"))
				conn, _ := rawTLS(t, addr, b.offer(alpn))
				if _, err := conn.Write(tt.raw); err != nil {
					t.Fatal(err)
				}
				err := readFrame(conn, kindServerHello, &serverHello{})
				wantRefusal(t, <-out, outcome{err: err}, tt.cause, tt.code)
			}
		})
	}
}

func decodeHex(s string) []byte { return must(hex.DecodeString(strings.ReplaceAll(s, " ", ""))) }

// The second frame of a client is hostile input as much as the first.
func TestHostileClientEvidence(t *testing.T) {
	t.Parallel()
	tests := map[string]struct {
		frame evidenceFrame2
		cause error
		code  Code
	}{
		"over the bound":           {evidenceFrame2{Quote: make([]byte, MaxEvidence+1)}, ErrFrameSize, CodeFrameSize},
		"attachment, no quote":     {evidenceFrame2{Attachment: []byte{1}}, ErrFrame, CodeFrame},
		"quote of four bytes":      {evidenceFrame2{Quote: []byte{1, 2, 3, 4}}, ErrEvidence, CodeEvidence},
		"no evidence though asked": {evidenceFrame2{}, ErrNoEvidence, CodeNoEvidence},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			for _, b := range []*fixture{newFixture(t), newPipelinedFixture(t)} {
				addr, out := serveHandshake(t, serverConfig(b, "node"))
				conn, _ := rawTLS(t, addr, b.offer(alpn))
				if _, err := serverEvidence(conn); err != nil {
					t.Fatal(err)
				}
				err := presentEvidence(t, conn, tt.frame)
				wantRefusal(t, <-out, outcome{err: err}, tt.cause, tt.code)
			}
		})
	}
}

// Evidence that was not requested is refused. Nothing would verify it, so it must not end up in a Peer.
func TestUnaskedEvidence(t *testing.T) {
	t.Parallel()
	for _, b := range []*fixture{newFixture(t), newPipelinedFixture(t)} {
		server := serverConfig(b, "node")
		server.Verify = nil
		addr, out := serveHandshake(t, server)
		conn, _ := rawTLS(t, addr, b.offer(alpn))
		if _, err := serverEvidence(conn); err != nil {
			t.Fatal(err)
		}
		err := presentEvidence(t, conn, evidenceFrame2{Quote: []byte{1}})
		wantRefusal(t, <-out, outcome{err: err}, ErrFrame, CodeFrame)
	}
}

// A peer's refusal reaches logs and terminals, so its message is shortened and made printable, and an invalid code is replaced.
func TestRefusalIsSanitized(t *testing.T) {
	t.Parallel()
	var wire bytes.Buffer
	message := "no\x1b]0;title\a\n" + strings.Repeat("x", 3000)
	if err := writeFrame(&wire, kindRefuse, refusalFrame{Code: "Bad Code!", Message: message}); err != nil {
		t.Fatal(err)
	}
	err := readFrame(&wire, kindAccept, &acceptFrame{})
	r, ok := errors.AsType[*RefusedError](err)
	if !ok || r.Code != CodeInternal || len(r.Message) != maxMessage || strings.ContainsAny(r.Message, "\x1b\a\n") {
		t.Fatalf("got %#v, want a refusal with CodeInternal and a shortened, printable message", err)
	}
	if got := sanitizeText(strings.Repeat("é", 10), 5); got != "éé" {
		t.Errorf("a bounded message is cut inside a character: %q", got)
	}
}

// Known answer for the report data, computed from its written definition byte by byte.
func TestReportDataKnownAnswer(t *testing.T) {
	t.Parallel()
	fill := func(v byte) (out [32]byte) {
		for i := range out {
			out[i] = v
		}
		return out
	}
	b := binding{Protocol: "app/1", Role: RoleClient, ClusterID: fill(1), Epoch: 300, Exporter: fill(2), ClientKey: fill(3), ServerKey: fill(4)}
	rep := func(v string) string { return "5820" + strings.Repeat(v, 32) }
	raw := decodeHex("88" + "71" + hex.EncodeToString([]byte("claviger/ratls/v1")) + "65" + hex.EncodeToString([]byte("app/1")) +
		"66" + hex.EncodeToString([]byte("client")) + rep("01") + "19012c" + rep("02") + rep("03") + rep("04"))
	if got, want := b.reportData(), sha512.Sum512(raw); got != want {
		t.Fatalf("got %x, want %x", got, want)
	}
	if checkBound(b.reportData(), b.reportData()) != nil {
		t.Error("equal report data is refused")
	}
	other := b.reportData()
	other[63] ^= 1
	if !errors.Is(checkBound(other, b.reportData()), ErrUnbound) {
		t.Error("one flipped bit at the end passes")
	}
}

// Both client and server time out if the peer sends nothing.
func TestSilentPeer(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	for role, open := range map[Role]func(context.Context, net.Conn, *Config) (*Conn, error){RoleClient: Client, RoleServer: Server} {
		synctest.Test(t, func(t *testing.T) {
			near, far := net.Pipe()
			go io.Copy(io.Discard, far) // reads, never answers
			cfg := clientConfig(b, "app")
			cfg.HandshakeTimeout = 3 * time.Second
			want := 3 * time.Second
			if role == RoleServer { // servers wait less, because opening connections is cheap for an attacker
				want = DefaultTLSTimeout
			}
			start := time.Now()
			_, err := open(context.Background(), near, cfg)
			if !errors.Is(err, ErrTimeout) {
				t.Errorf("%s: got %v, want ErrTimeout", role, err)
			}
			if d := time.Since(start); d != want {
				t.Errorf("%s: gave up after %v, want %v", role, d, want)
			}
			far.Close()
		})
	}
}

// A peer that completes TLS but withholds its evidence hits the handshake timeout.
func TestSilentAfterTLS(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	synctest.Test(t, func(t *testing.T) {
		near, far := net.Pipe()
		go func() {
			conn := tls.Client(far, must(newLeaf(nil)).tlsConfig(&Config{}))
			conn.Handshake()
			serverEvidence(conn)
			io.Copy(io.Discard, conn)
			far.Close()
		}()
		cfg := serverConfig(b, "node")
		cfg.HandshakeTimeout = 3 * time.Second
		start := time.Now()
		_, err := Server(context.Background(), near, cfg)
		if !errors.Is(err, ErrTimeout) || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("got %v, want ErrTimeout", err)
		}
		if d := time.Since(start); d < 3*time.Second || d > 3*time.Second+refusalGrace {
			t.Errorf("gave up after %v", d)
		}
	})
}

// The caller's context ends the handshake at once.
func TestCancel(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	synctest.Test(t, func(t *testing.T) {
		near, far := net.Pipe()
		go io.Copy(io.Discard, far)
		ctx, cancel := context.WithCancel(context.Background())
		time.AfterFunc(time.Second, cancel)
		start := time.Now()
		_, err := Client(ctx, near, clientConfig(b, "app"))
		if !errors.Is(err, ErrTimeout) || !errors.Is(err, context.Canceled) || time.Since(start) != time.Second {
			t.Errorf("after %v: %v", time.Since(start), err)
		}
		far.Close()
	})
}
