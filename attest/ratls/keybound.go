package ratls

import (
	"context"
	"crypto/ecdsa"
	"fmt"
	"net"
	"time"

	"github.com/claviger/claviger/attest"
)

// KeyBoundHello is what is known about a peer when its key-bound evidence is verified.
type KeyBoundHello struct {
	Role       Role      // the peer's role, which its evidence does not cover
	PeerKey    [32]byte  // SHA-256 of the peer's SubjectPublicKeyInfo; the handshake succeeds only if the peer holds the key
	Format     KeyFormat // how the report data identifies the key
	ReportData [64]byte  // what the peer's quote must carry
}

// KeyBoundConfig configures TLS with evidence that is bound only to a key, in the format of EGo and Open Enclave. Use it
// for peers that do not implement the channel-bound protocol of [Config], and only if your policy accepts evidence from any
// time since the key was generated. The package comment describes the limits of such evidence.
//
// It must not change while in use. The zero KeyBoundConfig is refused.
type KeyBoundConfig struct {
	// Key is the P-256 key of this side's certificate. If it is nil, each call of KeyBoundServerTLS, KeyBoundClientTLS,
	// NewKeyBoundListener or NewKeyBoundDialer generates a key.
	Key *ecdsa.PrivateKey
	// Format is how this side's evidence identifies its key; empty means FormatEGo. A peer may use either format.
	Format KeyFormat
	// PeerKey, if set, is SHA-256 of the SubjectPublicKeyInfo that the peer must present.
	PeerKey *[32]byte

	// Attest produces an SGX quote over exactly reportData, as enclave.TEE's Quote does. It is called once per key. If it
	// is nil, this side has no evidence. A server may omit it only if it verifies its clients.
	Attest func(ctx context.Context, reportData [64]byte) (quote []byte, err error)
	// Verify verifies the peer's quote. It must obtain the collateral itself, because the certificate has none. This
	// package checks the report data, both before the call and in the returned claims. If Verify is nil, no evidence is
	// requested, and a client must set PeerKey.
	Verify func(ctx context.Context, hello KeyBoundHello, quote []byte) (*attest.Verified, error)
	// PeerOptional lets a server accept a client without a certificate, or with one that holds no evidence, in which case
	// KeyBoundPeer.Verified is nil. Evidence that is sent must still verify. Clients ignore this field.
	PeerOptional bool

	// NextProtos are the application protocols for ALPN, as in tls.Config. If it is nil, none is negotiated, as with EGo. To
	// use HTTP/2, list "h2" and "http/1.1". The names of the channel-bound protocol are refused.
	NextProtos []string
	// Time is the clock for checking the validity period of the peer's certificate, as in tls.Config; nil means time.Now.
	// The peer chooses that period, so it can limit the use of a key but proves nothing about the key's age.
	Time func() time.Time
	// HandshakeTimeout bounds TLS and verification together. Zero means DefaultHandshakeTimeout.
	HandshakeTimeout time.Duration
	// TLSTimeout limits a server's TLS handshake up to the point where Verify is called. Zero means DefaultTLSTimeout.
	TLSTimeout time.Duration
	// MaxHandshakes, MaxPerAddress and OnRefused are for a listener, as in Config.
	MaxHandshakes int
	MaxPerAddress int
	OnRefused     func(remote net.Addr, err error)
}

// KeyBoundPeer is what a key-bound handshake established about the other side. It is a separate type, so that it cannot be
// mistaken for a Peer.
type KeyBoundPeer struct {
	Key        [32]byte         // SHA-256 of the peer's SubjectPublicKeyInfo; zero for a client without a certificate
	Format     KeyFormat        // how the report data identifies the key
	Quote      []byte           // as received and verified, without its Open Enclave header
	ReportData [64]byte         // what Quote is bound to; meaningless without Verified
	Verified   *attest.Verified // the result of Verify; nil if no evidence was requested or sent
}

func (c *KeyBoundConfig) handshakeTimeout() time.Duration {
	if c.HandshakeTimeout > 0 {
		return c.HandshakeTimeout
	}
	return DefaultHandshakeTimeout
}

func (c *KeyBoundConfig) now() time.Time {
	if c.Time != nil {
		return c.Time()
	}
	return time.Now()
}

func (c *KeyBoundConfig) keyFormat() KeyFormat {
	if c.Format == "" {
		return FormatEGo
	}
	return c.Format
}

// checkForRole rejects a configuration that is invalid, or that would accept any peer because a field is missing.
func (c *KeyBoundConfig) checkForRole(role Role) error {
	if c == nil {
		return fmt.Errorf("%w: nil KeyBoundConfig", ErrConfig)
	}
	for _, protocol := range c.NextProtos {
		if channelVersions[protocol] != 0 {
			return fmt.Errorf("%w: ALPN %q is reserved for the channel-bound protocol", ErrConfig, protocol)
		}
	}
	if f := c.keyFormat(); f != FormatEGo && f != FormatOpenEnclave {
		return fmt.Errorf("%w: key format %q, want %q or %q", ErrConfig, f, FormatEGo, FormatOpenEnclave)
	}
	if role == RoleClient && c.Verify == nil && c.PeerKey == nil {
		return fmt.Errorf("%w: a client needs Verify or PeerKey, otherwise it would trust any server", ErrConfig)
	}
	if role == RoleServer && c.Verify == nil && c.Attest == nil {
		return fmt.Errorf("%w: a server needs Attest or Verify, otherwise nobody attests", ErrConfig)
	}
	if c.PeerOptional && c.PeerKey != nil && role == RoleServer {
		return fmt.Errorf("%w: PeerOptional with PeerKey: a client without a certificate has no key to compare", ErrConfig)
	}
	return nil
}
