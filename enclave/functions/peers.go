package functions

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

	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/gather"
)

// A call comes to any host, and one process decides whether it has been there before: that which gave the session. So hosts ask each
// other. They do so over the network of their machines, with a key that only the runtime has.

const (
	pathPeers  = "/v1/peers"
	peerTime   = 3 * time.Second // for an answer
	peerAsks   = 256             // questions in one request
	peerAhead  = 4               // requests to one host at a time
	askUse     = "use"           // a session's invocation, once
	askBegin   = "begin"         // a call of a caller with limits
	askEnd     = "end"
	askSession = "session" // for new calls

	maxPeer  = persist.MaxMessage + 1<<10 // bytes of a request
	maxReply = 512 << 10                  // bytes of the document with a reply
)

// question is what a host asks another one.
type question struct {
	Do         string            `cbor:"1,keyasint"`
	Session    [wire.IDSize]byte `cbor:"2,keyasint"`
	Invocation [wire.IDSize]byte `cbor:"3,keyasint"`
	Caller     [32]byte          `cbor:"4,keyasint"` // see useOf
	PerMinute  int               `cbor:"5,keyasint,omitempty"`
	AtOnce     int               `cbor:"6,keyasint,omitempty"`
	Final      bool              `cbor:"7,keyasint,omitempty"`  // see use
	By         memberID          `cbor:"8,keyasint"`            // the process that runs the call of a caller with limits
	Number     uint64            `cbor:"20,keyasint,omitempty"` // of that call there: see numbers. Release 0.5.0 sends none
}

// verdict is the answer. An empty Code is yes.
type verdict struct {
	Code    Code              `cbor:"1,keyasint,omitempty"`
	Message string            `cbor:"2,keyasint,omitempty"`
	Session [wire.IDSize]byte `cbor:"3,keyasint"`
}

func (v *verdict) refusal() *CallError {
	if v.Code == "" {
		return nil
	}
	return wire.Refuse(v.Code, "%s", v.Message)
}

func verdictOf(refused *CallError) (v verdict) {
	if refused != nil {
		v.Code, v.Message = refused.Code, refused.Message
	}
	return v
}

type peerRequest struct {
	To      memberID          `cbor:"1,keyasint"`
	Nonce   [wire.IDSize]byte `cbor:"2,keyasint"`
	Asks    []question        `cbor:"3,keyasint"`
	Commits []byte            `cbor:"9,keyasint,omitempty"` // for the scribe
}

type peerReply struct {
	Verdicts []verdict `cbor:"1,keyasint"`
	Commits  []byte    `cbor:"9,keyasint,omitempty"`
}

// labels of requests, and of replies before the request's nonce.
const (
	peerAsksLabel    = "claviger/functions/peers/request/v1"
	peerAnswersLabel = "claviger/functions/peers/reply/v1"
)

// sealPeer seals what hosts tell each other.
func sealPeer(key *invocationKey, v any, label []byte) ([]byte, error) {
	raw, err := wire.Codec.Marshal(v)
	if err != nil {
		return nil, err
	}
	nonce := make([]byte, chacha20poly1305.NonceSizeX, len(raw)+64)
	_, _ = rand.Read(nonce) // never fails
	return key.peers.Seal(nonce, nonce, raw, label), nil
}

func openPeer[T any](key *invocationKey, text string, label []byte) (v T, err error) {
	raw, err := wire.ParseBase64("a message between hosts", text)
	if err != nil {
		return v, err
	}
	if len(raw) > maxPeer || len(raw) < chacha20poly1305.NonceSizeX {
		return v, fmt.Errorf("%w: a message between hosts", ErrFormat)
	}
	plain, err := key.peers.Open(nil, raw[:chacha20poly1305.NonceSizeX], raw[chacha20poly1305.NonceSizeX:], label)
	if err != nil {
		return v, errCannotOpen
	}
	return wire.DecodeOpen[T](plain)
}

// desk asks one other process.
type desk struct {
	gather.Group[question, verdict]
}

func (c *common) newDesk(id memberID, address string) *desk {
	d := &desk{}
	d.Most, d.Width = peerAsks, peerAhead
	d.Do = func(ctx context.Context, asks []question) ([]verdict, error) {
		return c.host.askPeer(ctx, id, address, asks)
	}
	return d
}

// askPeer sends questions to another process.
func (h *Host) askPeer(ctx context.Context, id memberID, address string, asks []question) ([]verdict, error) {
	reply, err := h.exchange(ctx, address, peerRequest{To: id, Asks: asks})
	if err == nil && len(reply.Verdicts) != len(asks) {
		err = fmt.Errorf("%w: %d answers to %d questions", ErrFormat, len(reply.Verdicts), len(asks))
	}
	return reply.Verdicts, err
}

// exchange sends a request to another process, and returns the reply that belongs to it. A host that has noticed a rotation first refuses
// the old key. Then the request goes again, as the network could repeat it.
func (h *Host) exchange(ctx context.Context, address string, m peerRequest) (peerReply, error) {
	ctx, cancel := context.WithTimeout(ctx, peerTime)
	defer cancel()
	_, _ = rand.Read(m.Nonce[:]) // never fails
	key := h.invocation.Newest()
	reply, err := h.exchangeUnder(ctx, key, address, m)
	if p, ok := errors.AsType[*Problem](err); ok && p.Code == CodeCannotOpen {
		_ = h.invocation.Refresh(ctx) // after an error the refusal stands, unless somebody else has got the key
		if newest := h.invocation.Newest(); newest != key {
			return h.exchangeUnder(ctx, newest, address, m)
		}
	}
	return reply, err
}

func (h *Host) exchangeUnder(ctx context.Context, key *invocationKey, address string, m peerRequest) (reply peerReply, err error) {
	sealed, err := sealPeer(key, m, []byte(peerAsksLabel))
	if err != nil {
		return reply, err
	}
	body, err := json.Marshal(wire.DeployDocument{Request: sealed})
	if err != nil {
		return reply, err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, strings.TrimSuffix(address, "/")+pathPeers, bytes.NewReader(body))
	if err != nil {
		return reply, err
	}
	req.Header.Set("Content-Type", "application/json")
	resp, err := h.toPeers.Do(req)
	if err != nil {
		return reply, err
	}
	defer resp.Body.Close()
	raw, err := io.ReadAll(io.LimitReader(resp.Body, maxReply))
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
	return openPeer[peerReply](key, text, append([]byte(peerAnswersLabel), m.Nonce[:]...))
}

// openPeerRequest takes the newest key only: a build that a rotation has shut out still has the older ones.
func (h *Host) openPeerRequest(ctx context.Context, text string) (m peerRequest, key *invocationKey, err error) {
	key = h.invocation.Newest()
	if m, err = openPeer[peerRequest](key, text, []byte(peerAsksLabel)); !errors.Is(err, errCannotOpen) {
		return m, key, err
	}
	if err := h.invocation.refresh(ctx); err != nil {
		return m, nil, err
	}
	key = h.invocation.Newest()
	m, err = openPeer[peerRequest](key, text, []byte(peerAsksLabel))
	return m, key, err
}

// errOther: the address of a host leads to another one, such as a load balancer.
var errOther = errors.New("functions: this is not the process that is asked: hosts need addresses of their own")

// servePeer answers another host. It takes no permit: hosts that are full would wait for each other.
func (h *Host) servePeer(w http.ResponseWriter, r *http.Request) {
	body, free, err := h.readBody(w, r)
	defer free()
	var text string
	if err == nil {
		err = wire.ParseDocument(body, map[string]*string{"request": &text}, false)
	}
	var m peerRequest
	var key *invocationKey
	if err == nil {
		m, key, err = h.openPeerRequest(r.Context(), text)
	}
	switch {
	case err != nil:
	case m.To != h.window.ids.me:
		err = fmt.Errorf("%w: %w", ErrFormat, errOther)
	case len(m.Asks) > peerAsks:
		err = fmt.Errorf("%w: %d questions", ErrTooLarge, len(m.Asks))
	}
	var reply peerReply
	if err == nil {
		reply.Commits, err = h.common.commitFor(r.Context(), m.Commits)
	}
	if err != nil {
		h.writeError(w, err)
		return
	}
	reply.Verdicts = make([]verdict, len(m.Asks))
	for i := range m.Asks {
		reply.Verdicts[i] = h.answerPeer(r.Context(), &m.Asks[i])
	}
	sealed, err := sealPeer(key, reply, append([]byte(peerAnswersLabel), m.Nonce[:]...))
	if err != nil {
		h.writeError(w, err)
		return
	}
	writeBody(w, wire.ReplyDocument{Reply: sealed})
}

func (h *Host) answerPeer(ctx context.Context, q *question) verdict {
	switch q.Do {
	case askUse:
		return verdictOf(h.useHere(ctx, q.Session, q.Invocation, q.Final))
	case askBegin:
		return verdictOf(h.uses.begin(q))
	case askEnd:
		h.uses.end(q)
		return verdict{}
	case askSession:
		return verdict{Session: h.window.now()}
	}
	return verdict{Code: CodeOutdated, Message: "this host does not know the question"}
}

// use takes an invocation, once, whichever host has given its session. Ours says that some host of this runtime has. With final, who is
// refused for the session makes the same request again, for another one: then this one is over, also at a host that does not answer.
func (h *Host) use(ctx context.Context, session, invocation [wire.IDSize]byte, final bool) (refused *CallError, ours bool) {
	by, number, ours := h.window.ids.of(session)
	if !ours && !h.window.has(session) { // another host may have noticed a rotation first
		if h.invocation.refresh(ctx) != nil && final && h.common != nil {
			return wire.Refuse(CodeStorage, "the session may be another function host's, and the cluster does not answer; nobody knows whether the request has happened"), false
		}
		by, number, ours = h.window.ids.of(session)
	}
	if h.common == nil || !ours || by == h.window.ids.me {
		return h.useHere(ctx, session, invocation, final), ours
	}
	m, err := h.common.find(ctx, by)
	if err == nil && m == nil { // it is gone, and what it knew with it
		return wire.StaleSession(), true
	}
	if err == nil {
		var got []verdict
		if got, err = m.desk.Call(ctx, question{Do: askUse, Session: session, Invocation: invocation, Final: final}); err == nil {
			return got[0].refusal(), true
		}
		h.cfg.Logger.Warn("another function host does not answer: calls that it began to serve are refused", "address", m.Address, "error", err)
	}
	if final && h.common.void(ctx, by, number) != nil { // the other host may have taken it, or may take it later
		return wire.Refuse(CodeStorage, "another function host does not answer, nor does the database; nobody knows whether the request has happened"), true
	}
	return wire.StaleSession(), true
}

// useHere is use for a session of this process.
func (h *Host) useHere(ctx context.Context, session, invocation [wire.IDSize]byte, final bool) *CallError {
	refused := h.window.use(session, invocation)
	if refused == nil && final && h.common != nil {
		_, number, newest := h.invocation.Newest().readSession(session)
		if !newest { // a host that has seen a retirement cannot tell whose the session is, and refuses it without ending it
			return wire.StaleSession()
		}
		return h.common.stands(ctx, number)
	}
	return refused
}
