package ratls

import (
	"context"
	"crypto"
	"crypto/ecdsa"
	"crypto/tls"
	"net"
	"net/http"

	"github.com/claviger/claviger/attest"
	core "github.com/claviger/claviger/internal/core/ratls"
)

// These names are defined in internal/core/ratls, so that the key node can use them without the rest of this package.

// Attester returns a function that makes evidence of a quote and the collateral for it, such as a Boot or a client of the key service takes.
// If collateral returns nil without an error, the quote goes alone: the nodes of a key service have collateral of their own.
func Attester(
	quote func(ctx context.Context, reportData [64]byte) ([]byte, error),
	collateral func(ctx context.Context, quote []byte) (*attest.Collateral, error),
) func(ctx context.Context, reportData [64]byte) (Evidence, error) {
	return core.Attester(quote, collateral)
}

// How old the quote of a boot may be. What it says of a platform is judged anew for every channel, by the collateral of the
// day. What it cannot say is what was loaded since, which a TD's RTMRs would show, and whether its enclave still lives: so
// its age adds as much as channels live anyway before they are made anew.
const (
	// MaxBootAge is the age at which no peer takes a boot's quote any more.
	MaxBootAge = core.MaxBootAge
	// BootSkew is how far the clock that dated it may be ahead.
	BootSkew = core.BootSkew
)

// Boot is the evidence of this process for as long as it runs: a quote over a key that was made here and never leaves, which
// signs for each channel what a quote over that channel would say. One quote so serves all channels, and its peers verify it
// once; it is renewed in the background while channels are opened. Set Attest, and do not copy or change a Boot after its
// first use. It is safe for concurrent use.
type Boot = core.Boot

// Limits. Every number a peer can influence has its bound here.
const (
	// MaxEvidence bounds quote, collateral and attachment of one side together, in bytes.
	MaxEvidence = core.MaxEvidence
	// MaxProtocol bounds the name of a protocol, in bytes.
	MaxProtocol = core.MaxProtocol
	// DefaultHandshakeTimeout bounds a whole handshake, TLS and evidence, where Config does not.
	DefaultHandshakeTimeout = core.DefaultHandshakeTimeout
	// DefaultTLSTimeout bounds TLS alone on the server's side, from the first byte of the client on, where Config does not.
	// Nothing in it waits for anything but the network and the peer.
	DefaultTLSTimeout = core.DefaultTLSTimeout
	// DefaultMaxHandshakes bounds the handshakes a Listener runs at once where Config does not.
	DefaultMaxHandshakes = core.DefaultMaxHandshakes
)

// Role names the two ends of a channel; it is part of the report data.
type Role = core.Role

// The two roles.
const (
	RoleClient = core.RoleClient
	RoleServer = core.RoleServer
)

// Evidence is what one side sends about itself. A Quote of zero length means no evidence; then the rest is empty too.
type Evidence = core.Evidence

// Hello is what is known of a peer when its evidence is judged.
type Hello = core.Hello

// Config says how to run a handshake. It must not change while in use. The zero Config is refused.
type Config = core.Config

// Peer is what a finished handshake established about the other side.
type Peer = core.Peer

// Conn is an attested channel. Its reads and writes are those of the TLS connection below. It has no method ConnectionState:
// with one, net/http would not serve HTTP/2 on it; see ConfigureServer.
type Conn = core.Conn

// ConnContext is for http.Server's field of that name: it makes the peer of an attested channel available to handlers
// through FromContext. Connections of another kind add nothing.
func ConnContext(ctx context.Context, c net.Conn) context.Context { return core.ConnContext(ctx, c) }

// NewContext returns a context that carries peer. Only code that terminated the channel may call it: FromContext's
// callers believe it.
func NewContext(ctx context.Context, peer Peer) context.Context { return core.NewContext(ctx, peer) }

// FromContext returns the peer of the attested channel that a request came in on; false where there was none.
func FromContext(ctx context.Context) (Peer, bool) { return core.FromContext(ctx) }

// Reasons for which this side ends a handshake. Each is wrapped with detail; match with errors.Is.
var (
	// ErrConfig says that the Config cannot be used as it stands; nothing was sent.
	ErrConfig = core.ErrConfig
	// ErrTLS says that the TLS handshake failed: another version, no common ALPN, or a broken connection.
	ErrTLS = core.ErrTLS
	// ErrALPN says that the peer negotiated neither "claviger/1" nor "claviger/2", or did so on a key-bound connection.
	ErrALPN = core.ErrALPN
	// ErrLeaf says that the peer's certificate is not one leaf with a P-256 or Ed25519 key in canonical form, or, where it is
	// key-bound, that it is out of its own dates.
	ErrLeaf = core.ErrLeaf
	// ErrSameKey says that both ends use one key, as in a connection reflected to its maker.
	ErrSameKey = core.ErrSameKey
	// ErrPeerKey says that the peer's key is not the one that was asked for.
	ErrPeerKey = core.ErrPeerKey
	// ErrProtocol says that the client asked for a protocol that this server does not offer.
	ErrProtocol = core.ErrProtocol
	// ErrClusterID says that the server belongs to another cluster than the pinned one.
	ErrClusterID = core.ErrClusterID
	// ErrEpoch says that the server's epoch is below the lowest accepted: an old cluster restored beside the live one.
	ErrEpoch = core.ErrEpoch
	// ErrNoEvidence says that the peer sent no evidence where it is required.
	ErrNoEvidence = core.ErrNoEvidence
	// ErrEvidence says that Config.Verify refused the peer's evidence; its error is wrapped too.
	ErrEvidence = core.ErrEvidence
	// ErrUnbound says that evidence, genuine or not, belongs to another connection, role, key or cluster: relayed or replayed.
	ErrUnbound = core.ErrUnbound
	// ErrStale says that the quote of a peer's boot is too old, or dated in the future.
	ErrStale = core.ErrStale
	// ErrFrame says that a frame is not what the protocol allows at this point.
	ErrFrame = core.ErrFrame
	// ErrFrameSize says that a frame is larger than its bound.
	ErrFrameSize = core.ErrFrameSize
	// ErrTimeout says that the peer did not finish the handshake in time, or that the caller's context ended.
	ErrTimeout = core.ErrTimeout
	// ErrCrowded says that a listener has too many unfinished connections, from the peer's address or at all.
	ErrCrowded = core.ErrCrowded
	// ErrBusy is for Config.Attest to say that too many others wait for evidence. The peer is told so, and to come again.
	ErrBusy = core.ErrBusy
	// ErrAttest says that this side could not produce its own evidence.
	ErrAttest = core.ErrAttest
)

// Code names the reason in a refusal, for programs.
type Code = core.Code

// Codes that this package sends. Config.Verify may send others by returning a *RefusedError.
const (
	CodeProtocol   = core.CodeProtocol   // the protocol is not offered
	CodeCluster    = core.CodeCluster    // another cluster id is pinned
	CodeEpoch      = core.CodeEpoch      // the epoch is too low
	CodeNoEvidence = core.CodeNoEvidence // evidence is required
	CodeEvidence   = core.CodeEvidence   // evidence was judged and refused
	CodeUnbound    = core.CodeUnbound    // evidence belongs to another connection
	CodeStale      = core.CodeStale      // evidence of a boot is too old, or of the future
	CodeFrame      = core.CodeFrame      // a frame did not parse
	CodeFrameSize  = core.CodeFrameSize  // a frame exceeds its bound
	CodeInternal   = core.CodeInternal   // this side failed; nothing is wrong with the peer
)

// RefusedError is a refusal that the peer sent: its reason, in its words. Both fields are the peer's claim; Message is
// bounded and stripped of control characters, so it may be printed.
//
// A Config.Verify that returns a *RefusedError chooses the code and message that its peer receives.
type RefusedError = core.RefusedError

// Client opens an attested channel over conn as the client. On error conn is closed; a refusal by the server is a
// *RefusedError, this side's own findings are the sentinels of this package.
func Client(ctx context.Context, conn net.Conn, cfg *Config) (*Conn, error) {
	return core.Client(ctx, conn, cfg)
}

// Server accepts an attested channel over conn. On error conn is closed and, where the peer got that far, it has been told
// the reason.
func Server(ctx context.Context, conn net.Conn, cfg *Config) (*Conn, error) {
	return core.Server(ctx, conn, cfg)
}

// HTTP limits that ConfigureServer and the transports set. What a peer can make us hold is bounded here, not by its good
// will: attested peers are enclaves, and enclaves have faults.
const (
	// MaxHTTPHeader bounds the header of a request or response, in bytes.
	MaxHTTPHeader = core.MaxHTTPHeader
	// MaxHTTPStreams bounds the HTTP/2 requests that one connection may have open at a time.
	MaxHTTPStreams = core.MaxHTTPStreams
)

// ConfigureServer prepares s to serve connections of a Listener, a KeyBoundListener, or both, in HTTP/1.1 and HTTP/2; serve
// with s.Serve, not ServeTLS. Handlers find the peer with FromContext or KeyBoundFromContext: one never answers for the other.
// Fields that are set already stay as they are, but ConnContext, which is called in addition.
//
// ALPN stays claviger/1 on a channel, whatever runs over it: the HTTP version is not negotiated in TLS. A client that speaks
// HTTP/2 begins with its connection preface (RFC 9113 section 3.4), as with prior knowledge, and net/http tells the two apart
// by it. Handlers see Request.TLS nil. On a key-bound connection ALPN decides, as everywhere else.
func ConfigureServer(s *http.Server) { core.ConfigureServer(s) }

// KeyBoundHello is what is known of a peer when its key-bound evidence is judged.
type KeyBoundHello = core.KeyBoundHello

// KeyBoundConfig says how to run TLS whose evidence is bound to a key and to nothing else, in the form of EGo and Open
// Enclave. It is for peers that cannot speak the channel-bound protocol of [Config], and for callers whose policy accepts
// evidence from any time since the key was made; see the package comment for what such evidence does not stop. It must not
// change while in use. The zero KeyBoundConfig is refused.
type KeyBoundConfig = core.KeyBoundConfig

// KeyBoundPeer is what a key-bound handshake established about the other side. It is a type of its own so that it cannot
// pass for a Peer.
type KeyBoundPeer = core.KeyBoundPeer

// KeyBoundServerTLS returns a configuration for crypto/tls and for http.Server's ServeTLS: a certificate that holds this
// enclave's evidence, as EGo's CreateAttestationServerTLSConfig makes it, and with cfg.Verify the check of clients' ones. ctx
// bounds Attest. Every connection that completes has passed cfg.Verify, but who the peer is cannot be asked afterwards; where
// that matters, use NewKeyBoundListener. Fields may be added to the result, not changed.
func KeyBoundServerTLS(ctx context.Context, cfg *KeyBoundConfig) (*tls.Config, error) {
	return core.KeyBoundServerTLS(ctx, cfg)
}

// KeyBoundClientTLS returns a configuration for crypto/tls and for http.Transport's TLSClientConfig that verifies the
// server's evidence in its certificate, as EGo's CreateAttestationClientTLSConfig does, and with cfg.Attest presents this
// enclave's own. ctx bounds Attest. Fields may be added to the result, not changed.
func KeyBoundClientTLS(ctx context.Context, cfg *KeyBoundConfig) (*tls.Config, error) {
	return core.KeyBoundClientTLS(ctx, cfg)
}

// KeyBoundPeerOf says who is at the other end of a connection that a KeyBoundListener accepted or a KeyBoundDialer dialled;
// false for any other. The byte slices are shared: do not change them.
func KeyBoundPeerOf(c net.Conn) (KeyBoundPeer, bool) { return core.KeyBoundPeerOf(c) }

// KeyBoundConnContext is for http.Server's field ConnContext: it makes the peer of a key-bound connection available to
// handlers through KeyBoundFromContext, never through FromContext.
func KeyBoundConnContext(ctx context.Context, c net.Conn) context.Context {
	return core.KeyBoundConnContext(ctx, c)
}

// KeyBoundFromContext returns the peer of the key-bound connection that a request came in on; false where there was none.
func KeyBoundFromContext(ctx context.Context) (KeyBoundPeer, bool) {
	return core.KeyBoundFromContext(ctx)
}

// KeyBoundListener accepts key-bound connections as Listener does channels: handshakes bounded in number and time, Accept
// returning finished connections only. They are of type *tls.Conn, for KeyBoundPeerOf.
type KeyBoundListener = core.KeyBoundListener

// NewKeyBoundListener attests this side's key within ctx and starts accepting on inner, which it owns from then on; on error
// inner is as it was.
func NewKeyBoundListener(ctx context.Context, inner net.Listener, cfg *KeyBoundConfig) (*KeyBoundListener, error) {
	return core.NewKeyBoundListener(ctx, inner, cfg)
}

// NewKey makes a leaf key.
func NewKey() (*ecdsa.PrivateKey, error) { return core.NewKey() }

// KeyHash is SHA-256 of the key's SubjectPublicKeyInfo: how a channel, a server id and a membership statement name a key.
// It refuses keys that are neither P-256 nor Ed25519.
func KeyHash(pub crypto.PublicKey) ([32]byte, error) { return core.KeyHash(pub) }

// Listener accepts attested channels. A bounded number of handshakes runs at once, and of those a smaller number with one
// remote address, so that an address full of silent peers delays itself and not the others. Connections beyond the bounds
// wait for their turn, beyond a further bound in the kernel.
//
// Accept returns finished *Conn values only. Close stops everything and waits for it.
type Listener = core.Listener

// NewListener starts accepting on inner, which it owns from now on. A Config that cannot be used shows in the first Accept.
func NewListener(inner net.Listener, cfg *Config) *Listener { return core.NewListener(inner, cfg) }

// ErrOEReport says that bytes are not an Open Enclave report of a remote SGX enclave.
var ErrOEReport = core.ErrOEReport

// MaxOEReport bounds a report, header included, in bytes: OE_MAX_REPORT_SIZE of openenclave/bits/report.h. Real ones have
// under 5 KiB.
const MaxOEReport = core.MaxOEReport

// ParseOEReport returns the quote of a report as EGo's enclave.GetRemoteReport makes it, sharing memory with raw. It is
// oereport.Parse for at most MaxOEReport bytes: nothing is verified, and the quote is not parsed.
func ParseOEReport(raw []byte) (quote []byte, err error) { return core.ParseOEReport(raw) }

// AppendOEReport appends the report that holds quote.
//
// Deprecated: use oereport.Append.
func AppendOEReport(b, quote []byte) []byte { return core.AppendOEReport(b, quote) }

// KeyFormat names how report data stands for a public key. Both forms are 32 bytes of SHA-256 and 32 zero bytes.
type KeyFormat = core.KeyFormat

// The two formats in use.
const (
	// FormatEGo is SHA-256 of the key's SubjectPublicKeyInfo in DER: enclave.CreateAttestationCertificate and
	// CreateAttestationServerTLSConfig of EGo.
	FormatEGo = core.FormatEGo
	// FormatOpenEnclave is SHA-256 of the same in PEM ("PUBLIC KEY", lines of 64 characters, a final line feed) and a zero
	// byte: oe_generate_attestation_certificate of Open Enclave, and EGo's …InOpenEnclaveFormat.
	FormatOpenEnclave = core.FormatOpenEnclave
)

// KeyBoundReportData is the report data that stands for pub, a P-256 or Ed25519 key; another key is ErrLeaf, another
// format ErrConfig.
func KeyBoundReportData(pub crypto.PublicKey, format KeyFormat) (reportData [64]byte, err error) {
	return core.KeyBoundReportData(pub, format)
}

// RequireChannelBound lets only requests through whose connection is channel-bound and whose peer is proved. Key-bound
// connections, plain ones, and channels of clients without evidence get 403.
func RequireChannelBound(h http.Handler) http.Handler { return core.RequireChannelBound(h) }
