// Package wire defines the protocol between a mailbox and its clients, which runs inside the encrypted messages of package
// mail. It is meant for Claviger's own daemons.
//
// A client sends messages (letters) with LetterInfo. It fetches the app's outgoing messages (posts) by sending a [Poll] with
// PollInfo. The enclave answers both with a [Reply]. All structures are deterministic CBOR maps with integer keys. Later
// versions may add fields: clients ignore fields that they do not know, but a mailbox refuses a request that has one.
package wire

import (
	"errors"
	"fmt"
	"io"

	"github.com/claviger/claviger/internal/canonical"
	"github.com/claviger/claviger/internal/framing"
)

// LetterInfo and PollInfo are the values for the info parameter of mail.Sender.Write.
const (
	LetterInfo = "claviger/mailbox/letter/v1"
	PollInfo   = "claviger/mailbox/poll/v1"
	// PollTopic is the topic of messages that are sent with PollInfo. These messages are not ordered.
	PollTopic = "poll"
)

const (
	// MaxPoll is the maximum size of an encoded Poll or Front, in bytes.
	MaxPoll = 1 << 10
	// MaxReply is the maximum size of an encoded Reply, in bytes.
	MaxReply = 32 << 20
	// MaxPosts is the maximum number of posts in a reply.
	MaxPosts = 1 << 10
)

// ErrMessage means that the bytes are not a valid encoding of the expected structure.
var ErrMessage = errors.New("mailbox: malformed message")

// Code is the outcome of delivering a message.
type Code string

// The codes. After OK or Duplicate, sending the same message again has no further effect.
const (
	OK        Code = ""          // the message was accepted, and the app's changes were committed
	Duplicate Code = "duplicate" // the message was accepted earlier
	Void      Code = "void"      // the message was refused or abandoned earlier
	Gap       Code = "gap"       // earlier messages are missing
	Forked    Code = "forked"    // the client and the mailbox have different histories of messages or posts
	NoTopic   Code = "topic"     // the app accepts no messages on this topic
	NoSender  Code = "sender"    // the app accepts no messages from this sender
	Refused   Code = "refused"   // the app refused the message; Detail gives its reason
	Full      Code = "full"      // the mailbox has no capacity at the moment
	TooLarge  Code = "too_large" // the message exceeds a size limit
	Clock     Code = "clock"     // the message's timestamp is too old or too far ahead; the client's clock may be wrong
	Failed    Code = "failed"    // the message had no effect, and may be sent again
	Unknown   Code = "unknown"   // the message may have taken effect, fully or partly; ask for its status
)

// ID identifies a message or a post.
type ID [16]byte

// Letter identifies a message by its position on a topic.
type Letter struct {
	Sequence uint64 `cbor:"1,keyasint"`
	ID       ID     `cbor:"2,keyasint"`
	Previous ID     `cbor:"3,keyasint"`
	At       int64  `cbor:"4,keyasint,omitempty"` // as in Front
}

// Front is the header that precedes the contents of a client's message.
type Front struct {
	// Had and HadID identify the last post that the client has processed. The mailbox deletes it and all earlier posts.
	Had   uint64 `cbor:"1,keyasint,omitempty"`
	HadID ID     `cbor:"2,keyasint"`
	// At is the Unix time by the client's clock.
	At int64 `cbor:"3,keyasint,omitempty"`
}

// Poll is a client's request for its posts.
type Poll struct {
	After   uint64 `cbor:"1,keyasint,omitempty"` // with AfterID, like Front.Had and Front.HadID
	AfterID ID     `cbor:"2,keyasint"`
	Wait    uint64 `cbor:"3,keyasint,omitempty"` // seconds to wait for a post
	Topic   string `cbor:"4,keyasint,omitempty"` // the topic for Reply.Last and for GiveUp
	Seen    uint64 `cbor:"5,keyasint,omitempty"` // the last post that the client has received; only later ones are sent
	// GiveUp is a message on Topic whose outcome the client does not know. If the mailbox has not accepted that message yet, it
	// voids the message, so that it is never accepted.
	GiveUp *Letter `cbor:"6,keyasint,omitempty"`
}

// Reply is the mailbox's response to a message or a poll.
type Reply struct {
	Code   Code   `cbor:"1,keyasint,omitempty"`
	Detail string `cbor:"2,keyasint,omitempty"` // human-readable
	// Last and LastID identify the client's last message on the topic that has used up its sequence number. LastVoid is true
	// if that message was refused or abandoned.
	Last     uint64 `cbor:"3,keyasint,omitempty"`
	LastID   ID     `cbor:"4,keyasint"`
	LastVoid bool   `cbor:"8,keyasint,omitempty"`
	Posts    []Post `cbor:"5,keyasint,omitempty"`
	// Dropped and DroppedID identify the newest post that the mailbox no longer stores.
	Dropped   uint64 `cbor:"6,keyasint,omitempty"`
	DroppedID ID     `cbor:"7,keyasint"`
	// Forgotten is a Unix time. The mailbox may have discarded its records of messages and posts from before that time.
	Forgotten int64 `cbor:"9,keyasint,omitempty"`
	// Idle is the minimum time, in seconds, for which the mailbox remembers an inactive client. Forgotten depends on a clock
	// that the mailbox's host controls. So a client believes Forgotten only if it has been inactive for this long by its own
	// clock. Mailboxes of the first software release omit Idle.
	Idle int64 `cbor:"10,keyasint,omitempty"`
	// OldKey is true if the app has a newer key than the one that the message was encrypted to. The client should fetch it.
	OldKey bool `cbor:"11,keyasint,omitempty"`
}

// Post is an outgoing message from an app to a client.
type Post struct {
	Number  uint64 `cbor:"1,keyasint"` // counts each client's posts from 1
	ID      ID     `cbor:"2,keyasint"`
	Topic   string `cbor:"3,keyasint,omitempty"`
	Answers ID     `cbor:"4,keyasint"`           // the message that this post responds to, or zero
	Posted  int64  `cbor:"5,keyasint,omitempty"` // Unix time by the enclave's clock
	Body    []byte `cbor:"6,keyasint,omitempty"`
}

var codec = canonical.New(MaxPosts)

// Marshal encodes v as deterministic CBOR.
func Marshal(v any) ([]byte, error) { return codec.Marshal(v) }

// Unmarshal decodes raw into v, and refuses fields that v does not have.
func Unmarshal(raw []byte, v any) error {
	if err := codec.UnmarshalAny(raw, v); err != nil {
		return fmt.Errorf("%w: %w", ErrMessage, err)
	}
	return nil
}

// Write writes the encoding of v, preceded by its length in four bytes. More data may follow it: a message's contents follow
// a Front, and an app's streamed response follows a Reply.
func Write(w io.Writer, v any) error {
	raw, err := codec.Marshal(v)
	if err != nil {
		return err
	}
	return framing.Write(w, raw)
}

// ReadFront reads the Front that precedes a message's contents.
func ReadFront(in io.Reader) (*Front, error) {
	raw, err := readFrame(in, MaxPoll)
	if err != nil {
		return nil, err
	}
	f := new(Front)
	return f, Unmarshal(raw, f)
}

// ReadReply reads a Reply, and does not read beyond its end.
func ReadReply(in io.Reader) (*Reply, error) {
	raw, err := readFrame(in, MaxReply)
	if err != nil {
		return nil, err
	}
	r := new(Reply)
	if err := codec.UnmarshalOpen(raw, r); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrMessage, err)
	}
	return r, nil
}

func readFrame(in io.Reader, limit int) ([]byte, error) {
	raw, err := framing.Read(in, limit)
	if framing.IsMalformed(err) {
		return nil, fmt.Errorf("%w: %w", ErrMessage, err)
	}
	return raw, err
}
