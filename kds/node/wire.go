package node

import (
	"github.com/claviger/claviger/kds/node/internal/frame"
	"github.com/claviger/claviger/raftstore"
)

// The protocols of the peer listener and of the API listener.
const (
	protocolJoin    = "join/1"
	protocolRaft    = "raft/1"
	protocolVote    = "vote/1"
	protocolRecover = "recover/1"
	protocolApp     = "app/1"
	protocolFrames  = "app-frames/1" // the same requests and answers in frames
)

// ErrJoin wraps every fault of the join protocol, and malformed messages of a recovery.
var ErrJoin = frame.ErrProtocol

// The messages of join/1:
//
//	joiner → member: request
//	member → joiner: ask for the join key (to move a node to another machine, or to add one; from feature level 12 on)
//	joiner → member: signature (likewise)
//	member → joiner: redirect | refusal | grant
//	joiner → member: ack (the store runs, the secrets are held)
//	member → joiner: target (the joiner is a nonvoter; the index to reach)
//	joiner → member: progress … until target
//	member → joiner: promoted | refusal
//
// Before the grant the member may connect to the joiner's peer address: see checkJoinerReachable.
const (
	kindRequest  frame.Kind = 1
	kindRedirect frame.Kind = 2 // 3 is frame.Refused
	kindGrant    frame.Kind = 4
	kindAck      frame.Kind = 5
	kindTarget   frame.Kind = 6
	kindProgress frame.Kind = 7
	kindPromoted frame.Kind = 8

	kindAskKey    frame.Kind = 9
	kindSignature frame.Kind = 10
)

type joinRequest struct {
	_        struct{} `cbor:",toarray"`
	Version  uint64   // 1
	Slot     string
	RaftAddr string
	APIAddr  string
	Level    uint64 // highest feature level of the joiner's build
}

type joinRedirect struct {
	_    struct{} `cbor:",toarray"`
	Addr string
}

type joinSignature struct {
	_         struct{} `cbor:",toarray"`
	Signature []byte   // of the api.MoveClaim; empty without a join key
}

type joinGrant struct {
	_         struct{} `cbor:",toarray"`
	Statement []byte
	Secrets   []byte // kds.Secrets.Reveal
}

// joinIndex is the body of the messages target and progress, where it holds a log index. It is also the body of ack,
// promoted and the request for the join key, where the index is 0.
type joinIndex = frame.Index

// voteRequest is the request of vote/1, which members speak from feature level 19 on. The answer is an ack or a refusal.
type voteRequest struct {
	_      struct{} `cbor:",toarray"`
	Action uint64
	Silent raftstore.ServerID // zero except for actionWitness
}

const (
	actionStop    = 1 // to every member: the sender is stopping
	actionReclaim = 2 // to the leader: the sender has caught up, and wants its vote back
	actionWitness = 3 // confirm that the server Silent does not answer, or without Silent, that you cannot store entries
)

// RefusedError is a member's refusal to admit this node, with the member's text.
type RefusedError struct {
	Retry      bool // a later attempt may succeed
	Superseded bool // this process has permanently lost its node's place in the cluster, and has left the configuration
	Text       string
}

func (e *RefusedError) Error() string { return "node: admission refused: " + e.Text }

// Is matches ErrSuperseded if this boot is permanently superseded.
func (e *RefusedError) Is(target error) bool { return target == ErrSuperseded && e.Superseded }
