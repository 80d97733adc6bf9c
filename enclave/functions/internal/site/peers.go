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

// Hosts ask each other over the network of their machines. They seal their messages with a key that only the runtime has.
const (
	PeersPath = "/v1/peers"
	PeerTime  = 3 * time.Second // for an answer

	mostQuestions  = 256                        // in one request
	requestsAtOnce = 4                          // with questions to one host
	maxPeerRequest = persist.MaxMessage + 1<<10 // bytes
	maxPeerReply   = 512 << 10                  // bytes of the document

	requestLabel = "claviger/functions/peers/request/v1"
	replyLabel   = "claviger/functions/peers/reply/v1" // then the request's nonce
)

// What a host asks.
const (
	askUse     = "use"     // take an invocation for a session of yours
	askSession = "session" // give me a session for new calls
	askBegin   = "begin"   // see oldHostCounts
	askEnd     = "end"
)

type question struct {
	Do         string          `cbor:"1,keyasint"`
	Session    wire.Session    `cbor:"2,keyasint"`
	Invocation wire.Invocation `cbor:"3,keyasint"`
	Caller     [32]byte        `cbor:"4,keyasint"` // a hash of project and caller
	PerMinute  int             `cbor:"5,keyasint,omitempty"`
	AtOnce     int             `cbor:"6,keyasint,omitempty"`
	Final      bool            `cbor:"7,keyasint,omitempty"`  // see Site.Take
	By         processID       `cbor:"8,keyasint"`            // the process that asks, or zero
	Number     uint64          `cbor:"20,keyasint,omitempty"` // counts the calls that By has asked about; release 0.5.0 sends none
}

// verdict answers a question. An empty Code is yes.
type verdict struct {
	Code    wire.Code    `cbor:"1,keyasint,omitempty"`
	Message string       `cbor:"2,keyasint,omitempty"`
	Session wire.Session `cbor:"3,keyasint"`
	Speaks  uint64       `cbor:"20,keyasint,omitempty"` // the revision of the host that gives the session
}

func (v *verdict) refusal() *wire.CallError {
	if v.Code == "" {
		return nil
	}
	return wire.Refuse(v.Code, "%s", v.Message)
}

func verdictOf(refused *wire.CallError) (v verdict) {
	if refused != nil {
		v.Code, v.Message = refused.Code, refused.Message
	}
	return v
}

type peerRequest struct {
	To      processID       `cbor:"1,keyasint"` // a load balancer between hosts would reach another process
	Nonce   wire.Invocation `cbor:"2,keyasint"`
	Asks    []question      `cbor:"3,keyasint"`
	Commits []byte          `cbor:"9,keyasint,omitempty"` // for the committer
}

type peerReply struct {
	Verdicts []verdict `cbor:"1,keyasint"`
	Commits  []byte    `cbor:"9,keyasint,omitempty"`
}

func seal(key *keyring.Key, v any, label []byte) ([]byte, error) {
	raw, err := wire.Codec.Marshal(v)
	nonce := make([]byte, chacha20poly1305.NonceSizeX, len(raw)+64)
	_, _ = rand.Read(nonce) // never fails
	return key.Peers.Seal(nonce, nonce, raw, label), err
}

func open[T any](key *keyring.Key, text string, label []byte) (v T, err error) {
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

// idleConnections is how many connections to one host stay open. Each relayed request needs one.
const idleConnections = 64

func newPeers(keys *keyring.Ring, transport http.RoundTripper) *peers {
	if transport == nil {
		// A host closes idle connections after 30 seconds at the earliest. A request that meets that moment would have an unknown outcome.
		transport = &http.Transport{MaxIdleConnsPerHost: idleConnections, IdleConnTimeout: 20 * time.Second, DisableCompression: true}
	}
	noRedirects := func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse } // the network decides no addresses
	return &peers{keys, http.Client{Transport: transport, CheckRedirect: noRedirects}}
}

func newPost(ctx context.Context, to *member, path string, body io.Reader) (*http.Request, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, strings.TrimSuffix(to.address, "/")+path, body)
	if err == nil {
		req.Header.Set("Content-Type", "application/json")
	}
	return req, err
}

func (p *peers) ask(ctx context.Context, to *member, asks []question) ([]verdict, error) {
	reply, err := p.exchange(ctx, to, peerRequest{Asks: asks})
	if err == nil && len(reply.Verdicts) != len(asks) {
		err = fmt.Errorf("%w: %d responses to %d requests", wire.ErrFormat, len(reply.Verdicts), len(asks))
	}
	return reply.Verdicts, err
}

// exchange returns the reply that belongs to a request. A host that has noticed a rotation first refuses the old key. Then the request goes
// again, as the network could repeat it.
func (p *peers) exchange(ctx context.Context, to *member, m peerRequest) (peerReply, error) {
	ctx, cancel := context.WithTimeout(ctx, PeerTime)
	defer cancel()
	m.To, m.Nonce = to.id, wire.NewInvocation()
	key := p.keys.Newest()
	reply, err := p.exchangeUnder(ctx, key, to, m)
	if problem, ok := errors.AsType[*wire.Problem](err); ok && problem.Code == wire.CodeCannotOpen {
		_ = p.keys.Refresh(ctx) // after an error the refusal stands, unless another request has got the key
		if newest := p.keys.Newest(); newest != key {
			return p.exchangeUnder(ctx, newest, to, m)
		}
	}
	return reply, err
}

func (p *peers) exchangeUnder(ctx context.Context, key *keyring.Key, to *member, m peerRequest) (reply peerReply, err error) {
	sealed, err := seal(key, m, []byte(requestLabel))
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
	if err := wire.ParseDocument(raw, map[string]*string{"reply": &text}, true); err != nil {
		return reply, err
	}
	return open[peerReply](key, text, append([]byte(replyLabel), m.Nonce[:]...))
}

// openRequest takes the newest key only, because a build that a rotation has shut out still has the older ones.
func (p *peers) openRequest(ctx context.Context, body []byte) (m peerRequest, key *keyring.Key, err error) {
	var text string
	if err := wire.ParseDocument(body, map[string]*string{"request": &text}, false); err != nil {
		return m, nil, err
	}
	for asked := false; ; asked = true {
		key = p.keys.Newest()
		if m, err = open[peerRequest](key, text, []byte(requestLabel)); asked || !errors.Is(err, wire.ErrCannotOpen) {
			return m, key, err
		}
		if err := p.keys.CatchUp(ctx); err != nil {
			return m, nil, err
		}
	}
}

// ServePeer answers the body of a request to PeersPath with a sealed reply.
func (s *Shared) ServePeer(ctx context.Context, body []byte) ([]byte, error) {
	m, key, err := s.peers.openRequest(ctx, body)
	switch {
	case err != nil:
		return nil, err
	case m.To != s.sessions.self:
		return nil, fmt.Errorf("%w: the request reached the wrong process: each host needs its own address", wire.ErrFormat)
	case len(m.Asks) > mostQuestions:
		return nil, fmt.Errorf("%w: %d questions", wire.ErrTooLarge, len(m.Asks))
	}
	reply := peerReply{Verdicts: make([]verdict, len(m.Asks))}
	if len(m.Commits) > 0 && s.Heads != nil {
		if reply.Commits, err = s.Heads.Serve(ctx, m.Commits); err != nil {
			return nil, fmt.Errorf("%w: %w", wire.ErrFormat, err)
		}
	}
	for i := range m.Asks {
		reply.Verdicts[i] = s.answer(ctx, &m.Asks[i])
	}
	return seal(key, reply, append([]byte(replyLabel), m.Nonce[:]...))
}

func (s *Shared) answer(ctx context.Context, q *question) verdict {
	switch q.Do {
	case askUse:
		return verdictOf(s.takeHere(ctx, q.Session, q.Invocation, q.Final))
	case askSession:
		if q.By != (processID{}) && s.members.get(q.By) == nil { // it has just joined
			s.members.background(func(ctx context.Context) { _, _ = s.find(ctx, q.By) })
		}
		if !s.willing() {
			return verdict{Code: wire.CodeUnavailable, Message: "this host is shutting down, or cannot reach its database"}
		}
		return verdict{Session: s.sessions.Current(), Speaks: wire.Speaks}
	case askBegin, askEnd:
		return verdictOf(s.countForOldHost(ctx, q))
	}
	return verdict{Code: wire.CodeOutdated, Message: "this host does not support the request"}
}
