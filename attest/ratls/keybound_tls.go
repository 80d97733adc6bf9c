package ratls

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"os"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/internal/keyupdate"
	"github.com/claviger/claviger/internal/oereport"
)

// keyBound holds one side's configuration and certificate for key-bound TLS, in which the certificate carries a quote over
// its own key (see KeyBoundConfig). It is prepared once, so the quote in the certificate is never renewed.
type keyBound struct {
	cfg  *KeyBoundConfig
	role Role
	leaf *leaf // nil for a client with neither evidence nor a key, which presents no certificate
}

// newKeyBound prepares this side's key and certificate, with a quote if cfg.Attest is set. If peers would reject the quote
// as malformed or as not bound to the key, it returns ErrAttest.
func newKeyBound(ctx context.Context, cfg *KeyBoundConfig, role Role) (*keyBound, error) {
	if err := cfg.checkForRole(role); err != nil {
		return nil, err
	}
	k := &keyBound{cfg: cfg, role: role}
	if cfg.Attest == nil && cfg.Key == nil && role == RoleClient {
		return k, nil
	}

	key := cfg.Key
	if key == nil {
		var err error
		key, err = NewKey()
		if err != nil {
			return nil, fmt.Errorf("ratls: generating a certificate key: %w", err)
		}
	}
	if cfg.Attest == nil {
		var err error
		k.leaf, err = newLeaf(key)
		return k, err
	}

	reportData, err := KeyBoundReportData(key.Public(), cfg.keyFormat())
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrConfig, err)
	}
	quote, err := obtainEvidence(ctx, cfg.Attest, reportData)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrAttest, err)
	}
	report := oereport.Append(nil, quote)
	if _, _, err := parseReportQuote(report, key.Public()); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrAttest, err)
	}
	k.leaf, err = newLeaf(key, oeExtension(report))
	return k, err
}

// tlsConfig returns a configuration that calls onVerified with each verified peer. The callback is not told the connection,
// so several connections can share the configuration only if onVerified ignores the peer. The configuration allows only TLS
// 1.3. It issues no session tickets, and offers none because it has no session cache.
func (k *keyBound) tlsConfig(ctx context.Context, onVerified func(KeyBoundPeer)) *tls.Config {
	c := &tls.Config{
		MinVersion:             tls.VersionTLS13,
		MaxVersion:             tls.VersionTLS13,
		NextProtos:             append([]string(nil), k.cfg.NextProtos...),
		InsecureSkipVerify:     true, // there is no authority; VerifyConnection takes the place of chain building
		SessionTicketsDisabled: true,
		Time:                   k.cfg.Time,
		ClientAuth:             k.clientAuth(),
		VerifyConnection: func(cs tls.ConnectionState) error {
			ctx, cancel := context.WithTimeout(ctx, k.cfg.handshakeTimeout())
			defer cancel()
			peer, err := k.verifyConnection(ctx, cs)
			if err != nil {
				return err
			}
			onVerified(peer)
			return nil
		},
	}
	if k.leaf != nil {
		c.Certificates = []tls.Certificate{k.leaf.cert}
	}
	return c
}

func (k *keyBound) clientAuth() tls.ClientAuthType {
	switch {
	case k.cfg.Verify == nil && k.cfg.PeerKey == nil:
		return tls.NoClientCert
	case k.cfg.PeerOptional:
		return tls.RequestClientCert
	}
	return tls.RequireAnyClientCert
}

// verifyConnection makes all checks of a key-bound connection. The connection must use TLS 1.3 without resumption, and must
// not have negotiated the ALPN protocol of a channel-bound connection. The peer's key must differ from ours and match
// PeerKey. The dates and the evidence in the peer's certificate must be valid.
func (k *keyBound) verifyConnection(ctx context.Context, cs tls.ConnectionState) (KeyBoundPeer, error) {
	if cs.Version != tls.VersionTLS13 || cs.DidResume {
		return KeyBoundPeer{}, fmt.Errorf("%w: version %#x, resumed %t", ErrTLS, cs.Version, cs.DidResume)
	}
	if p := cs.NegotiatedProtocol; channelVersions[p] != 0 {
		return KeyBoundPeer{}, fmt.Errorf("%w: negotiated %q on a key-bound connection", ErrALPN, p)
	}
	if len(cs.PeerCertificates) == 0 && k.role == RoleServer && k.clientAuth() != tls.RequireAnyClientCert {
		return KeyBoundPeer{}, nil // this server does not require a client certificate
	}
	key, err := peerKeyHash(cs.PeerCertificates)
	if err != nil {
		return KeyBoundPeer{}, err
	}
	if k.leaf != nil && key == k.leaf.hash {
		return KeyBoundPeer{}, ErrSameKey
	}
	if want := k.cfg.PeerKey; want != nil && key != *want {
		return KeyBoundPeer{}, fmt.Errorf("%w: want %x, got %x", ErrPeerKey, want[:8], key[:8])
	}
	cert := cs.PeerCertificates[0]
	if now := k.cfg.now(); now.Before(cert.NotBefore) || now.After(cert.NotAfter) {
		return KeyBoundPeer{}, fmt.Errorf("%w: it is valid from %s to %s, but the local time is %s: either a clock is wrong, "+
			"or the peer needs a new certificate", ErrLeaf, formatTime(cert.NotBefore), formatTime(cert.NotAfter), formatTime(now))
	}
	return k.verifyPeerEvidence(ctx, key, cert)
}

func formatTime(t time.Time) string { return t.UTC().Format(time.RFC3339) }

// verifyPeerEvidence verifies the evidence in cert. The result never contains unverified evidence.
func (k *keyBound) verifyPeerEvidence(ctx context.Context, key [32]byte, cert *x509.Certificate) (KeyBoundPeer, error) {
	peer := KeyBoundPeer{Key: key}
	if k.cfg.Verify == nil {
		return peer, nil
	}
	report, err := extractReport(cert)
	if err != nil {
		return KeyBoundPeer{}, err
	}
	if report == nil {
		if k.role == RoleServer && k.cfg.PeerOptional {
			return peer, nil
		}
		return KeyBoundPeer{}, fmt.Errorf("%w: the certificate has no extension %s", ErrNoEvidence, oidOEReport)
	}
	quote, format, err := parseReportQuote(report, cert.PublicKey)
	if err != nil {
		return KeyBoundPeer{}, err
	}

	hello := KeyBoundHello{Role: RoleServer, PeerKey: key, Format: format, ReportData: quote.ReportData()}
	if k.role == RoleServer {
		hello.Role = RoleClient
	}
	verified, err := k.cfg.Verify(ctx, hello, quote.Raw())
	if err != nil {
		return KeyBoundPeer{}, fmt.Errorf("%w: %w", ErrEvidence, err)
	}
	if verified == nil {
		return KeyBoundPeer{}, fmt.Errorf("%w: Verify returned no result", ErrEvidence)
	}
	// Check again with the verified claims, because the report data above came from a quote that was not yet verified.
	if err := checkBound(verified.Claims().ReportData, hello.ReportData); err != nil {
		return KeyBoundPeer{}, err
	}

	peer.Format = hello.Format
	peer.Quote = quote.Raw()
	peer.ReportData = hello.ReportData
	peer.Verified = verified
	return peer, nil
}

// parseReportQuote parses the quote in a report, and rejects it early if it is not bound to pub. It verifies no signature.
func parseReportQuote(report []byte, pub any) (*attest.Quote, KeyFormat, error) {
	raw, err := ParseOEReport(report)
	if err != nil {
		return nil, "", err
	}
	quote, err := attest.Parse(raw)
	if err != nil {
		return nil, "", fmt.Errorf("%w: %w", ErrOEReport, err)
	}
	if quote.TEE() != attest.SGX {
		return nil, "", fmt.Errorf("%w: the SGX report contains a %s quote", ErrOEReport, quote.TEE())
	}
	format, err := formatOf(quote.ReportData(), pub)
	if err != nil {
		return nil, "", err
	}
	return quote, format, nil
}

// KeyBoundServerTLS returns a configuration for crypto/tls and http.Server's ServeTLS. Its certificate holds this
// enclave's evidence, like that of EGo's CreateAttestationServerTLSConfig. ctx applies to Attest. If cfg.Verify is set,
// it checks every connection, but the peer's identity is not available afterwards; use NewKeyBoundListener if you need
// it. You may set further fields of the result, but must not change those that are set.
//
// With a Go before 1.26.2, as in EGo 1.9, a peer can deadlock its connection with a TLS key update (GO-2026-4870). A
// configuration cannot prevent that, but NewKeyBoundListener does.
func KeyBoundServerTLS(ctx context.Context, cfg *KeyBoundConfig) (*tls.Config, error) {
	return keyBoundTLS(ctx, cfg, RoleServer)
}

// KeyBoundClientTLS returns a configuration for crypto/tls and for http.Transport's TLSClientConfig. It verifies the
// evidence in the server's certificate, like EGo's CreateAttestationClientTLSConfig. If cfg.Attest is set, it also presents
// this enclave's evidence. ctx applies to Attest. You may set further fields of the result, but must not change those that
// are set. Unlike a KeyBoundDialer, it has no defence against the key updates that KeyBoundServerTLS describes.
func KeyBoundClientTLS(ctx context.Context, cfg *KeyBoundConfig) (*tls.Config, error) {
	return keyBoundTLS(ctx, cfg, RoleClient)
}

func keyBoundTLS(ctx context.Context, cfg *KeyBoundConfig, role Role) (*tls.Config, error) {
	k, err := newKeyBound(ctx, cfg, role)
	if err != nil {
		return nil, err
	}
	// The configuration outlives ctx, and crypto/tls passes no context to VerifyConnection. So only the handshake timeout
	// limits Verify.
	return k.tlsConfig(context.Background(), func(KeyBoundPeer) {}), nil
}

// keyBoundNet sits below a *tls.Conn and records the verified peer. It cannot wrap the *tls.Conn instead, because
// net/http negotiates HTTP/2 by ALPN only on that exact type.
type keyBoundNet struct {
	net.Conn
	peer     KeyBoundPeer
	verified bool // set before the connection is handed out, never after
}

// Write implements net.Conn. It refuses the reply to a key update if this build's Go would deadlock after it.
func (c *keyBoundNet) Write(b []byte) (int, error) {
	if err := keyupdate.CheckWrite(b); err != nil {
		return 0, err
	}
	return c.Conn.Write(b)
}

// startTLSTimeout starts a server's timeout for the TLS handshake. It wraps cfg.VerifyConnection so that the timer stops
// while the client is being verified, and then restarts in full. So the time spent in Verify does not count. The stop
// function returns false if the timeout has already fired.
func (k *keyBound) startTLSTimeout(cfg *tls.Config, conn net.Conn) (stop func() bool) {
	limit := orDefault(k.cfg.TLSTimeout, DefaultTLSTimeout)
	timer := time.AfterFunc(limit, func() { conn.SetDeadline(aLongTimeAgo) })
	verify := cfg.VerifyConnection
	cfg.VerifyConnection = func(cs tls.ConnectionState) error {
		if !timer.Stop() {
			return os.ErrDeadlineExceeded // the timer has already set an expired deadline on conn
		}
		defer timer.Reset(limit)
		return verify(cs)
	}
	return timer.Stop
}

// runHandshake runs a handshake within the configured timeout. On success conn has no deadline, and on error it is closed.
func (k *keyBound) runHandshake(ctx context.Context, conn net.Conn) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, k.cfg.handshakeTimeout())
	defer cancel()
	below := &keyBoundNet{Conn: conn}
	cfg := k.tlsConfig(ctx, func(p KeyBoundPeer) {
		below.peer = p
		below.verified = true
	})
	var c *tls.Conn
	stopTimeout := func() bool { return true } // only a server has a TLS timeout
	if k.role == RoleServer {
		c = tls.Server(below, cfg)
		stopTimeout = k.startTLSTimeout(cfg, conn)
	} else {
		c = tls.Client(below, cfg)
	}

	err := c.HandshakeContext(ctx)
	timedOut := !stopTimeout()
	switch {
	case err != nil: // keep the error of the TLS handshake
	case timedOut:
		err = os.ErrDeadlineExceeded
	case !below.verified: // do not rely on crypto/tls having called VerifyConnection
		err = fmt.Errorf("%w: the connection was not verified", ErrTLS)
	}
	if err != nil {
		conn.Close()
		return nil, wrapTimeout(ctx, fmt.Errorf("%w: %w", ErrTLS, err))
	}
	return c, nil
}

// KeyBoundPeerOf returns the peer of a connection that a KeyBoundListener accepted or a KeyBoundDialer dialled. For any
// other connection it returns false. The byte slices are shared: do not change them.
func KeyBoundPeerOf(c net.Conn) (KeyBoundPeer, bool) {
	t, ok := c.(*tls.Conn)
	if !ok {
		return KeyBoundPeer{}, false
	}
	below, ok := t.NetConn().(*keyBoundNet)
	if !ok || !below.verified {
		return KeyBoundPeer{}, false
	}
	return below.peer, true
}

type keyBoundContextKey struct{}

// KeyBoundConnContext is meant for http.Server.ConnContext. It makes the peer of a key-bound connection available to
// handlers through KeyBoundFromContext, never through FromContext.
func KeyBoundConnContext(ctx context.Context, c net.Conn) context.Context {
	if peer, ok := KeyBoundPeerOf(c); ok {
		return context.WithValue(ctx, keyBoundContextKey{}, peer)
	}
	return ctx
}

// KeyBoundFromContext returns the peer of the key-bound connection on which a request arrived, or false if there was no
// such connection.
func KeyBoundFromContext(ctx context.Context) (KeyBoundPeer, bool) {
	p, ok := ctx.Value(keyBoundContextKey{}).(KeyBoundPeer)
	return p, ok
}

// KeyBoundListener accepts key-bound connections. Like Listener, it limits the number and duration of handshakes, and
// Accept returns only established connections. They have type *tls.Conn; see KeyBoundPeerOf.
type KeyBoundListener struct{ acceptor }

// NewKeyBoundListener attests this side's key, takes ownership of the inner listener, and starts accepting on it. ctx
// applies to Attest. On error, the inner listener is left untouched.
func NewKeyBoundListener(ctx context.Context, inner net.Listener, cfg *KeyBoundConfig) (*KeyBoundListener, error) {
	k, err := newKeyBound(ctx, cfg, RoleServer)
	if err != nil {
		return nil, err
	}
	l := &KeyBoundListener{}
	l.init(inner)
	limits := newHandshakeLimits(cfg.MaxHandshakes, cfg.MaxPerAddress, cfg.handshakeTimeout())
	l.startAccepting(limits, cfg.OnRefused, func(ctx context.Context, conn net.Conn, _ *applicant) (net.Conn, error) {
		return k.runHandshake(ctx, conn)
	})
	return l, nil
}

// KeyBoundDialer opens key-bound connections. As with any TLS 1.3 client, only the first Read reports that the server
// refused the client's certificate.
type KeyBoundDialer struct {
	// Net opens the underlying connection; nil means a plain net.Dialer. It must not change while in use.
	Net func(ctx context.Context, network, addr string) (net.Conn, error)

	side *keyBound
}

// NewKeyBoundDialer returns a dialer, and attests its key if cfg.Attest is set. ctx applies to Attest. The dialer uses that
// key and that quote for all its connections.
func NewKeyBoundDialer(ctx context.Context, cfg *KeyBoundConfig) (*KeyBoundDialer, error) {
	k, err := newKeyBound(ctx, cfg, RoleClient)
	if err != nil {
		return nil, err
	}
	return &KeyBoundDialer{side: k}, nil
}

// DialContext connects to addr and verifies the server. The returned connection is a *tls.Conn, for KeyBoundPeerOf.
func (d *KeyBoundDialer) DialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	if d.side == nil {
		return nil, fmt.Errorf("%w: zero KeyBoundDialer; use NewKeyBoundDialer", ErrConfig)
	}
	conn, err := dialNet(ctx, d.Net, network, addr)
	if err != nil {
		return nil, err
	}
	return d.side.runHandshake(ctx, conn)
}
