package ratls

import (
	"errors"
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Reasons for which this side ends a handshake. Each is wrapped with detail; match with errors.Is.
var (
	// ErrConfig says that the Config is invalid. Nothing was sent.
	ErrConfig = errors.New("ratls: unusable configuration")
	// ErrTLS says that the TLS handshake failed: another version, no common ALPN, or a broken connection.
	ErrTLS = errors.New("ratls: TLS handshake failed")
	// ErrALPN says that the peer of a channel negotiated none of "claviger/1" to "claviger/3", or that the peer of a
	// key-bound connection negotiated one of them.
	ErrALPN = errors.New("ratls: peer does not speak claviger/1")
	// ErrLeaf says that the peer's certificate is not a single leaf with a canonical P-256 or Ed25519 key, or that a
	// key-bound certificate is outside its validity period.
	ErrLeaf = errors.New("ratls: unacceptable peer certificate")
	// ErrSameKey says that both ends use the same key, as happens when a connection is reflected to its initiator.
	ErrSameKey = errors.New("ratls: both sides present the same key")
	// ErrPeerKey says that the peer's key does not match the configured PeerKey.
	ErrPeerKey = errors.New("ratls: peer's key is not the expected one")
	// ErrProtocol says that the client asked for a protocol that this server does not offer.
	ErrProtocol = errors.New("ratls: protocol not offered")
	// ErrClusterID says that the server belongs to another cluster than the pinned one.
	ErrClusterID = errors.New("ratls: server belongs to another cluster")
	// ErrEpoch says that the server's epoch is below the lowest accepted one. That indicates an outdated copy of the cluster,
	// which was restored beside the live one.
	ErrEpoch = errors.New("ratls: server's epoch is below the lowest accepted")
	// ErrNoEvidence says that the peer sent no evidence where it is required.
	ErrNoEvidence = errors.New("ratls: peer sent no evidence")
	// ErrEvidence says that Config.Verify refused the peer's evidence; its error is wrapped too.
	ErrEvidence = errors.New("ratls: peer's evidence refused")
	// ErrUnbound says that evidence, whether genuine or not, belongs to another connection, role, key or cluster, as it does
	// if it was relayed or replayed.
	ErrUnbound = errors.New("ratls: peer's evidence is not bound to this connection")
	// ErrStale says that a peer's reusable quote (see Boot) is too old, or dated in the future.
	ErrStale = errors.New("ratls: peer's evidence is too old or dated in the future")
	// ErrFrame says that a frame is not what the protocol allows at this point.
	ErrFrame = errors.New("ratls: malformed frame")
	// ErrFrameSize says that a frame is larger than its bound.
	ErrFrameSize = errors.New("ratls: frame too large")
	// ErrTimeout says that the peer did not finish the handshake in time, or that the caller's context ended.
	ErrTimeout = errors.New("ratls: handshake timed out")
	// ErrCrowded says that a listener has too many pending handshakes, from the peer's address or in total.
	ErrCrowded = errors.New("ratls: too many pending handshakes")
	// ErrBusy is returned by Config.Attest if too many callers are waiting for evidence. The peer is told to retry.
	ErrBusy = errors.New("ratls: too many connections are waiting for evidence")
	// ErrAttest says that this side could not produce its own evidence.
	ErrAttest = errors.New("ratls: cannot produce evidence")
)

// Code is the machine-readable reason in a refusal.
type Code string

// Codes that this package sends. Config.Verify may send others by returning a *RefusedError.
const (
	CodeProtocol   Code = "protocol"         // the protocol is not offered
	CodeCluster    Code = "cluster"          // another cluster id is pinned
	CodeEpoch      Code = "epoch"            // the epoch is too low
	CodeNoEvidence Code = "no_evidence"      // evidence is required
	CodeEvidence   Code = "evidence_refused" // the verifier rejected the evidence
	CodeUnbound    Code = "evidence_unbound" // evidence belongs to another connection
	CodeStale      Code = "evidence_stale"   // a reusable quote is too old, or dated in the future
	CodeFrame      Code = "malformed"        // a frame did not parse
	CodeFrameSize  Code = "too_large"        // a frame exceeds its bound
	CodeInternal   Code = "unavailable"      // this side failed; nothing is wrong with the peer
)

// RefusedError is a refusal that the peer sent. Both fields are unverified. Message is truncated and stripped of
// control characters, so it is safe to print.
//
// A Config.Verify that returns a *RefusedError chooses the code and message that its peer receives.
type RefusedError struct {
	Code    Code
	Message string
}

// Error returns the code and the message of the refusal.
func (e *RefusedError) Error() string {
	return fmt.Sprintf("ratls: refused by the peer (%s): %s", e.Code, e.Message)
}

const (
	maxCode    = 64
	maxMessage = 2048
)

// refusalCodes maps local errors to the codes that the peer receives. Any other error is a local failure, and is
// reported without detail.
var refusalCodes = []struct {
	err  error
	code Code
}{
	{ErrProtocol, CodeProtocol},
	{ErrClusterID, CodeCluster},
	{ErrEpoch, CodeEpoch},
	{ErrNoEvidence, CodeNoEvidence},
	{ErrUnbound, CodeUnbound},
	{ErrStale, CodeStale},
	{ErrEvidence, CodeEvidence},
	{ErrFrameSize, CodeFrameSize},
	{ErrFrame, CodeFrame},
}

// refusalFor chooses what the peer is told about err.
func refusalFor(err error) RefusedError {
	if r, ok := errors.AsType[*RefusedError](err); ok && errors.Is(err, ErrEvidence) { // Config.Verify has chosen the refusal
		return RefusedError{Code: sanitizeCode(r.Code), Message: sanitizeText(r.Message, maxMessage)}
	}
	for _, e := range refusalCodes {
		if errors.Is(err, e.err) {
			return RefusedError{Code: e.code, Message: sanitizeText(strings.TrimPrefix(err.Error(), "ratls: "), maxMessage)}
		}
	}
	if errors.Is(err, ErrBusy) {
		return RefusedError{Code: CodeInternal, Message: "busy: too many connections are waiting for a quote from this enclave; try again in a moment"}
	}
	return RefusedError{Code: CodeInternal, Message: "the peer could not complete the handshake; try again"}
}

// sanitizeText reduces s to at most n bytes of printable text, because a peer's messages end up in logs and terminals.
func sanitizeText(s string, n int) string {
	s = strings.Map(func(r rune) rune {
		if r == utf8.RuneError || !unicode.IsPrint(r) {
			return ' '
		}
		return r
	}, s)
	if len(s) <= n {
		return s
	}
	for n > 0 && !utf8.RuneStart(s[n]) { // do not cut within a character
		n--
	}
	return s[:n]
}

// sanitizeCode keeps a code that is a short lower-case word and replaces anything else.
func sanitizeCode(c Code) Code {
	if len(c) == 0 || len(c) > maxCode {
		return CodeInternal
	}
	for _, r := range c {
		allowed := ('a' <= r && r <= 'z') || ('0' <= r && r <= '9')
		if !allowed && r != '_' {
			return CodeInternal
		}
	}
	return c
}
