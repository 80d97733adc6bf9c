package ratls

import (
	"context"
	"crypto/ecdsa"
	"fmt"
	"net"
	"slices"
	"time"

	"github.com/claviger/claviger/attest"
)

// Limits on everything that a peer can influence.
const (
	// MaxEvidence bounds quote, collateral and attachment of one side together, in bytes.
	MaxEvidence = 256 << 10
	// MaxProtocol bounds the name of a protocol, in bytes.
	MaxProtocol = 64
	// DefaultHandshakeTimeout is the default timeout for a whole handshake, including TLS and evidence.
	DefaultHandshakeTimeout = 10 * time.Second
	// DefaultTLSTimeout is the server's default timeout for the TLS part of the handshake. It can be short, because that
	// part waits only for the network and the peer.
	DefaultTLSTimeout = 2 * time.Second
	// DefaultMaxHandshakes is the default limit on a Listener's concurrent handshakes.
	DefaultMaxHandshakes = 64
)

// Role names the two ends of a channel; it is part of the report data.
type Role string

// The two roles.
const (
	RoleClient Role = "client"
	RoleServer Role = "server"
)

// Evidence is what one side sends about itself. An empty Quote means no evidence, and the other fields must then be empty
// too.
type Evidence struct {
	Quote      []byte // raw quote, its report data bound to the channel
	Collateral []byte // a bundle for attest.ParseCollateral, or empty if the verifier has its own
	Attachment []byte // opaque to this package; authenticated by the channel, not by the quote
}

func (e Evidence) size() int { return len(e.Quote) + len(e.Collateral) + len(e.Attachment) }

func (e Evidence) clone() Evidence {
	return Evidence{slices.Clone(e.Quote), slices.Clone(e.Collateral), slices.Clone(e.Attachment)}
}

// Hello is what is known about a peer when its evidence is verified.
type Hello struct {
	Role       Role     // the peer's role
	Protocol   string   // what will run over the channel
	ClusterID  [32]byte // as pinned by the client, equal to the server's
	Epoch      uint64   // the server's epoch
	PeerKey    [32]byte // SHA-256 of the peer's SubjectPublicKeyInfo; TLS has proved that the peer holds the key
	ReportData [64]byte // what the peer's quote must carry
}

// Config says how to run a handshake. It must not change while in use. The zero Config is refused.
type Config struct {
	// Protocols lists the protocols that may run over the channel. A client names exactly one. A server refuses any that it
	// does not list.
	Protocols []string
	// ClusterID identifies the server's cluster. Client and server must configure the same value.
	ClusterID [32]byte
	// Epoch is a server's current epoch, or the lowest epoch that a client accepts.
	Epoch uint64
	// Key is the P-256 key of this side's certificate. If it is nil, a key is generated for each call of Client or Server,
	// and once for each Listener or Dialer.
	Key *ecdsa.PrivateKey
	// PeerKey, if set, is SHA-256 of the SubjectPublicKeyInfo that the peer must present.
	PeerKey *[32]byte

	// Attest produces this side's evidence, a quote over exactly reportData. It is nil if this side has no evidence.
	Attest func(ctx context.Context, reportData [64]byte) (Evidence, error)
	// Boot, if set, supplies one reusable quote for all channels. It replaces Attest for every peer that supports such
	// quotes. Attest may then be nil.
	Boot *Boot
	// Fresh lists those of Protocols that carry data so sensitive that both sides must produce a new quote for the
	// channel. Such channels use the ALPN protocol claviger/1, which has no reusable quotes.
	Fresh []string
	// Clock is used to check the age of a peer's boot evidence; nil means time.Now.
	Clock func() time.Time
	// Verify verifies the peer's evidence, which it must not modify. It need not check the report data, because this
	// package checks it in the returned claims. An error rejects the peer, and its text is sent to the peer. Return a
	// *RefusedError to choose the code and the text. If Verify is nil, no evidence is requested. A client must then set
	// PeerKey, or it would trust any server.
	//
	// If ctx has ended, the peer gets CodeInternal instead of the error, so that it tries again.
	Verify func(ctx context.Context, hello Hello, ev Evidence) (*attest.Verified, error)
	// PeerOptional lets a server accept a client that sends no evidence, in which case Peer.Verified is nil. Evidence that
	// is sent must still verify. Clients ignore this field.
	PeerOptional bool
	// AttestedOnly lists those of Protocols that a server with PeerOptional offers only to clients with evidence. Other
	// clients get CodeProtocol, so that they try another protocol.
	AttestedOnly []string
	// AllowClassicalUnsafe accepts a peer that offers no hybrid post-quantum key exchange. A quantum computer could later decrypt a
	// recording of such a channel.
	AllowClassicalUnsafe bool

	// Pipeline lets a client's handshake return as soon as it has verified the server and sent its own evidence, if the server
	// speaks claviger/3. That saves a round trip. The server reads the first request only after it has accepted the client.
	// Otherwise Read and Write return its *RefusedError, and nothing that was written has had an effect.
	//
	// Read waits for the verdict, and so does Write beyond the first 16 KiB. HandshakeTimeout bounds that wait. A read deadline
	// that expires before the verdict ends the channel.
	Pipeline bool
	// OnVerdict, if set, is called once after a client has sent its evidence: with nil if the server has accepted it, and otherwise
	// with the error. A result other than nil replaces that error. With Pipeline, it can run after the handshake has returned.
	OnVerdict func(err error) error

	// HandshakeTimeout bounds TLS, evidence and verification together. Zero means DefaultHandshakeTimeout.
	HandshakeTimeout time.Duration
	// TLSTimeout limits the TLS part of a server's handshake, so that a silent client is disconnected early. Zero means
	// DefaultTLSTimeout. HandshakeTimeout applies instead if it is shorter.
	TLSTimeout time.Duration
	// MaxHandshakes bounds the handshakes that a Listener runs at once. Zero means DefaultMaxHandshakes. Only one in 32 of
	// them, but at least eight, may receive more than 64 KiB at a time. If all are in use, an address that has few
	// takes one from the address that has the most.
	MaxHandshakes int
	// MaxPerAddress limits the concurrent handshakes of one remote address (a /64 for IPv6). Zero means a quarter of
	// MaxHandshakes, and at least one.
	MaxPerAddress int
	// OnRefused, if set, is called for each inbound connection that a Listener rejects. It must not block.
	OnRefused func(remote net.Addr, err error)
}

// channelAttester returns the function that produces per-channel evidence, or nil if this side has no evidence.
func (c *Config) channelAttester() func(ctx context.Context, reportData [64]byte) (Evidence, error) {
	if c.Attest == nil && c.Boot != nil {
		return c.Boot.attestChannel
	}
	return c.Attest
}

// noteVerdict calls OnVerdict, which cannot turn a failure into a success, or the reverse.
func (c *Config) noteVerdict(err error) error {
	if c.OnVerdict == nil {
		return err
	}
	replaced := c.OnVerdict(err)
	if err == nil || replaced == nil {
		return err
	}
	return replaced
}

func (c *Config) now() time.Time {
	if c.Clock != nil {
		return c.Clock()
	}
	return time.Now()
}

func (c *Config) handshakeTimeout() time.Duration {
	if c.HandshakeTimeout > 0 {
		return c.HandshakeTimeout
	}
	return DefaultHandshakeTimeout
}

func orDefault(d, fallback time.Duration) time.Duration {
	if d > 0 {
		return d
	}
	return fallback
}

// checkForRole rejects a configuration that is invalid, or that would accept any peer because a field is missing.
func (c *Config) checkForRole(role Role) error {
	if c == nil {
		return fmt.Errorf("%w: nil Config", ErrConfig)
	}
	if len(c.Protocols) == 0 {
		return fmt.Errorf("%w: Protocols is empty", ErrConfig)
	}
	for _, p := range c.Protocols {
		if p == "" || len(p) > MaxProtocol {
			return fmt.Errorf("%w: protocol %q must have 1 to %d bytes", ErrConfig, p, MaxProtocol)
		}
	}
	if c.Boot != nil && c.Boot.Attest == nil {
		return fmt.Errorf("%w: Boot without Attest", ErrConfig)
	}
	if role == RoleServer {
		return nil
	}
	if len(c.Protocols) != 1 {
		return fmt.Errorf("%w: a client names exactly one protocol, not %d", ErrConfig, len(c.Protocols))
	}
	if c.Verify == nil && c.PeerKey == nil {
		return fmt.Errorf("%w: a client needs Verify or PeerKey, otherwise it would trust any server", ErrConfig)
	}
	return nil
}
