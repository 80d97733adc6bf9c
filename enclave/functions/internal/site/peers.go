package site

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"golang.org/x/crypto/chacha20poly1305"

	"github.com/claviger/claviger/enclave/functions/internal/keyring"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
)

// Hosts send each other requests over the untrusted network. They encrypt these messages with a key that only the
// runtime has.
const (
	PeersPath = "/v1/peers"
	PeerTime  = 3 * time.Second // the timeout of a request

	maxQuestions          = 256                        // in one request
	maxConcurrentRequests = 4                          // requests with questions that may be in flight to one host
	maxPeerRequest        = persist.MaxMessage + 1<<10 // bytes
	maxPeerReply          = 512 << 10                  // bytes of the response body

	requestLabel = "claviger/functions/peers/request/v1"
	replyLabel   = "claviger/functions/peers/reply/v1" // followed by the request's nonce
)

// The kinds of question that a host can ask another.
const (
	askUse     = "use"     // accept an invocation for one of your sessions
	askSession = "session" // give me a session for new calls
	askBegin   = "begin"   // count the start of a call; see oldHostCounts
	askEnd     = "end"     // count the end of a call
)

// question is one item of a request to another host. Concurrent questions to the same host are sent in one batch.
type question struct {
	Do         string          `cbor:"1,keyasint"`
	Session    wire.Session    `cbor:"2,keyasint"`
	Invocation wire.Invocation `cbor:"3,keyasint"`
	Caller     [32]byte        `cbor:"4,keyasint"` // a hash of project and caller
	PerMinute  int             `cbor:"5,keyasint,omitempty"`
	AtOnce     int             `cbor:"6,keyasint,omitempty"`
	Final      bool            `cbor:"7,keyasint,omitempty"`  // for askUse: a refusal of the session must be permanent; see Site.Take
	By         processID       `cbor:"8,keyasint"`            // the process that asks, or zero
	Number     uint64          `cbor:"20,keyasint,omitempty"` // numbers the calls that By has asked about; release 0.5.0 sends none
}

// verdict is the answer to a question. An empty Code means success.
type verdict struct {
	Code    wire.Code    `cbor:"1,keyasint,omitempty"`
	Message string       `cbor:"2,keyasint,omitempty"`
	Session wire.Session `cbor:"3,keyasint"`
	Speaks  uint64       `cbor:"20,keyasint,omitempty"` // the protocol revision of the host that issued the session
}

func (v *verdict) refusal() *wire.CallError {
	if v.Code == "" {
		return nil
	}
	return wire.Refuse(v.Code, "%s", v.Message)
}

func verdictOf(refused *wire.CallError) (v verdict) {
	if refused != nil {
		v.Code = refused.Code
		v.Message = refused.Message
	}
	return v
}

type peerRequest struct {
	To      processID       `cbor:"1,keyasint"` // detects a load balancer between hosts, which could reach another process
	Nonce   wire.Invocation `cbor:"2,keyasint"`
	Asks    []question      `cbor:"3,keyasint"`
	Commits []byte          `cbor:"9,keyasint,omitempty"` // for the host that commits on behalf of all
}

type peerReply struct {
	Verdicts []verdict `cbor:"1,keyasint"`
	Commits  []byte    `cbor:"9,keyasint,omitempty"`
}

// sealMessage encodes and encrypts a message for another host. The label is the associated data.
func sealMessage(key *keyring.Key, v any, label []byte) ([]byte, error) {
	raw, err := wire.Codec.Marshal(v)
	nonce := make([]byte, chacha20poly1305.NonceSizeX, len(raw)+64)
	_, _ = rand.Read(nonce) // never fails
	return key.Peers.Seal(nonce, nonce, raw, label), err
}

// openMessage decrypts and decodes a Base64-encoded result of sealMessage.
func openMessage[T any](key *keyring.Key, text string, label []byte) (v T, err error) {
	raw, err := wire.ParseBase64("a message between hosts", text)
	if err != nil {
		return v, err
	}
	if len(raw) > maxPeerRequest || len(raw) < chacha20poly1305.NonceSizeX {
		return v, fmt.Errorf("%w: a message between hosts", wire.ErrFormat)
	}
	plain, err := key.Peers.Open(nil, raw[:chacha20poly1305.NonceSizeX], raw[chacha20poly1305.NonceSizeX:], label)
	if err != nil {
		return v, wire.ErrCannotOpen
	}
	return wire.DecodeOpen[T](plain)
}

// peers sends requests to other hosts.
type peers struct {
	keys *keyring.Ring
	http http.Client
}

// idleConnections is how many idle connections to one host are kept open. Each concurrent relayed request needs a
// connection.
const idleConnections = 64

func newPeers(keys *keyring.Ring, transport http.RoundTripper) *peers {
	if transport == nil {
		// Hosts close idle connections after 30 seconds at the earliest. This side closes them sooner, because a
		// request that is sent just as the other side closes the connection would have an unknown outcome.
		transport = &http.Transport{MaxIdleConnsPerHost: idleConnections, IdleConnTimeout: 20 * time.Second, DisableCompression: true}
	}
	// The untrusted network must not be able to choose where a request goes.
	noRedirects := func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	return &peers{keys, http.Client{Transport: transport, CheckRedirect: noRedirects}}
}

func newPost(ctx context.Context, to *member, path string, body io.Reader) (*http.Request, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, strings.TrimSuffix(to.address, "/")+path, body)
	if err != nil {
		return nil, err
	}
	req.Header.Set("Content-Type", "application/json")
	return req, nil
}

func (p *peers) askQuestions(ctx context.Context, to *member, asks []question) ([]verdict, error) {
	reply, err := p.exchange(ctx, to, peerRequest{Asks: asks})
	if err != nil {
		return reply.Verdicts, err
	}
	if len(reply.Verdicts) != len(asks) {
		return reply.Verdicts, fmt.Errorf("%w: %d responses to %d requests", wire.ErrFormat, len(reply.Verdicts), len(asks))
	}
	return reply.Verdicts, nil
}

// exchange sends a request, and returns the reply that is bound to it. If the other host has noticed a rotation first,
// it refuses the old key, and exchange sends the request again with the new one. That is safe, because the network
// could repeat a request anyway.
func (p *peers) exchange(ctx context.Context, to *member, m peerRequest) (peerReply, error) {
	ctx, cancel := context.WithTimeout(ctx, PeerTime)
	defer cancel()
	m.To = to.id
	m.Nonce = wire.NewInvocation()
	key := p.keys.Newest()
	reply, err := p.exchangeWithKey(ctx, key, to, m)
	if problem, ok := errors.AsType[*wire.Problem](err); ok && problem.Code == wire.CodeCannotOpen {
		// The error does not matter: either there is a newer key now, possibly thanks to another request, or the
		// refusal stands.
		_ = p.keys.Refresh(ctx)
		if newest := p.keys.Newest(); newest != key {
			return p.exchangeWithKey(ctx, newest, to, m)
		}
	}
	return reply, err
}

func (p *peers) exchangeWithKey(ctx context.Context, key *keyring.Key, to *member, m peerRequest) (reply peerReply, err error) {
	sealed, err := sealMessage(key, m, []byte(requestLabel))
	if err != nil {
		return reply, err
	}
	body, err := json.Marshal(wire.DeployDocument{Request: sealed})
	if err != nil {
		return reply, err
	}
	req, err := newPost(ctx, to, PeersPath, bytes.NewReader(body))
	if err != nil {
		return reply, err
	}
	resp, err := p.http.Do(req)
	if err != nil {
		return reply, err
	}
	defer resp.Body.Close()
	raw, err := io.ReadAll(io.LimitReader(resp.Body, maxPeerReply))
	if err != nil {
		return reply, err
	}
	if resp.StatusCode != http.StatusOK {
		return reply, wire.ParseProblem(resp.StatusCode, raw)
	}
	var text string
	const allowUnknown = true
	if err := wire.ParseDocument(raw, map[string]*string{"reply": &text}, allowUnknown); err != nil {
		return reply, err
	}
	return openMessage[peerReply](key, text, append([]byte(replyLabel), m.Nonce[:]...))
}

// openRequest decrypts a request from another host, and also returns the key that it used. It accepts only the newest
// key version, because a revoked build still has the older ones. If that version does not fit, it asks the cluster once
// for a newer one.
func (p *peers) openRequest(ctx context.Context, body []byte) (m peerRequest, key *keyring.Key, err error) {
	var text string
	const allowUnknown = false
	if err := wire.ParseDocument(body, map[string]*string{"request": &text}, allowUnknown); err != nil {
		return m, nil, err
	}
	key = p.keys.Newest()
	m, err = openMessage[peerRequest](key, text, []byte(requestLabel))
	if !errors.Is(err, wire.ErrCannotOpen) {
		return m, key, err
	}

	if err := p.keys.CatchUp(ctx); err != nil {
		return m, nil, err
	}
	key = p.keys.Newest()
	m, err = openMessage[peerRequest](key, text, []byte(requestLabel))
	return m, key, err
}

// ServePeer handles the body of a request to PeersPath, and returns the encrypted reply.
func (s *Shared) ServePeer(ctx context.Context, body []byte) ([]byte, error) {
	m, key, err := s.peers.openRequest(ctx, body)
	switch {
	case err != nil:
		return nil, err
	case m.To != s.sessions.self:
		return nil, fmt.Errorf("%w: the request reached the wrong process: each host needs its own address", wire.ErrFormat)
	case len(m.Asks) > maxQuestions:
		return nil, fmt.Errorf("%w: %d questions", wire.ErrTooLarge, len(m.Asks))
	}
	reply := peerReply{Verdicts: make([]verdict, len(m.Asks))}
	if len(m.Commits) > 0 && s.Heads != nil {
		reply.Commits, err = s.Heads.Serve(ctx, m.Commits)
		if err != nil {
			return nil, fmt.Errorf("%w: %w", wire.ErrFormat, err)
		}
	}
	for i := range m.Asks {
		reply.Verdicts[i] = s.answerQuestion(ctx, &m.Asks[i])
	}
	return sealMessage(key, reply, append([]byte(replyLabel), m.Nonce[:]...))
}

func (s *Shared) answerQuestion(ctx context.Context, q *question) verdict {
	switch q.Do {
	case askUse:
		return verdictOf(s.takeLocally(ctx, q.Session, q.Invocation, q.Final)) // accepts the invocation at most once
	case askSession:
		if q.By != (processID{}) && s.members.get(q.By) == nil { // the sender must just have joined
			s.members.runInBackground(func(ctx context.Context) { _, _ = s.findMember(ctx, q.By) })
		}
		if !s.acceptsRequests() {
			return verdict{Code: wire.CodeUnavailable, Message: "this host is shutting down, or cannot reach its database"}
		}
		return verdict{Session: s.sessions.Current(), Speaks: wire.Speaks}
	case askBegin, askEnd:
		return verdictOf(s.countForOldHost(ctx, q))
	}
	return verdict{Code: wire.CodeOutdated, Message: "this host does not support the request"}
}
