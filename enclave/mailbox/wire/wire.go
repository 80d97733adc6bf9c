// Package wire, for Claviger's own daemons, is what a mailbox and its clients say to each other inside sealed letters and answers.
//
// A client delivers letters under LetterInfo and asks for posts with letters under PollInfo. The enclave answers each with a
// [Reply]. Messages are deterministic CBOR with integer keys. They may get more members: clients leave out those that they do
// not know, and a mailbox refuses a request with one.
package wire

import (
	"errors"
	"fmt"
	"io"

	"github.com/claviger/claviger/internal/canonical"
	"github.com/claviger/claviger/internal/framing"
)

// What letters are for, as the info of mail.Sender.Write.
const (
	LetterInfo = "claviger/mailbox/letter/v1"
	PollInfo   = "claviger/mailbox/poll/v1"
	// PollTopic is the topic of letters under PollInfo. They have no order.
	PollTopic = "poll"
)

const (
	// MaxPoll is the largest Poll in bytes.
	MaxPoll = 1 << 10
	// MaxReply is the largest Reply in bytes.
	MaxReply = 32 << 20
	// MaxPosts is how many posts a reply has.
	MaxPosts = 1 << 10
)

// ErrMessage: the bytes are no message of this package.
var ErrMessage = errors.New("mailbox: malformed message")

// Code says what became of a letter.
type Code string

// The codes. What is sent again after a Duplicate or OK happens no second time.
const (
	OK        Code = ""          // taken, with all that the app did about it
	Duplicate Code = "duplicate" // taken before
	Void      Code = "void"      // refused or given up before
	Gap       Code = "gap"       // letters before it are missing
	Forked    Code = "forked"    // sender and mailbox remember different letters or posts
	NoTopic   Code = "topic"     // the app takes no letters on this topic
	NoSender  Code = "sender"    // the app takes no letters from this sender
	Refused   Code = "refused"   // the app's word; Detail says why
	Full      Code = "full"      // no room now
	TooLarge  Code = "too_large"
	Clock     Code = "clock"   // the letter's time is not of these days: the client's clock may be wrong
	Failed    Code = "failed"  // nothing happened; it may be sent again
	Unknown   Code = "unknown" // it may have happened, or a part of it: ask what became of the letter
)

// ID is that of a letter or a post.
type ID [16]byte

// Letter is the place of a letter on a topic.
type Letter struct {
	Sequence uint64 `cbor:"1,keyasint"`
	ID       ID     `cbor:"2,keyasint"`
	Previous ID     `cbor:"3,keyasint"`
	At       int64  `cbor:"4,keyasint,omitempty"` // as in Front
}

// Front is what a letter has in front of its contents.
type Front struct {
	// Had and HadID are the last post that the client has acted on. The mailbox deletes it, with all before it.
	Had   uint64 `cbor:"1,keyasint,omitempty"`
	HadID ID     `cbor:"2,keyasint"`
	// At is the Unix time by the client's clock.
	At int64 `cbor:"3,keyasint,omitempty"`
}

// Poll asks for posts.
type Poll struct {
	After   uint64 `cbor:"1,keyasint,omitempty"` // as Front.Had
	AfterID ID     `cbor:"2,keyasint"`
	Wait    uint64 `cbor:"3,keyasint,omitempty"` // seconds to wait for one
	Topic   string `cbor:"4,keyasint,omitempty"` // of which Reply.Last is wanted
	Seen    uint64 `cbor:"5,keyasint,omitempty"` // the last post that has arrived: only later ones are sent
	// GiveUp is a letter on the topic that the client does not know to have been taken. If it was not, it never will be.
	GiveUp *Letter `cbor:"6,keyasint,omitempty"`
}

// Reply answers a letter or a poll.
type Reply struct {
	Code   Code   `cbor:"1,keyasint,omitempty"`
	Detail string `cbor:"2,keyasint,omitempty"` // for people
	// Last and LastID are the client's last letter on the topic whose place is taken; LastVoid says that it was not acted on.
	Last     uint64 `cbor:"3,keyasint,omitempty"`
	LastID   ID     `cbor:"4,keyasint"`
	LastVoid bool   `cbor:"8,keyasint,omitempty"`
	Posts    []Post `cbor:"5,keyasint,omitempty"`
	// Dropped and DroppedID are the newest post that is no longer kept.
	Dropped   uint64 `cbor:"6,keyasint,omitempty"`
	DroppedID ID     `cbor:"7,keyasint"`
	// Forgotten is a Unix time. The mailbox may have forgotten letters and posts of before.
	Forgotten int64 `cbor:"9,keyasint,omitempty"`
	// Idle is for how many seconds the mailbox forgets nobody. Forgotten depends on a clock that the mailbox's host sets: so a client
	// believes it only if it was silent for as long by its own clock. Mailboxes of the first release do not say it.
	Idle int64 `cbor:"10,keyasint,omitempty"`
	// OldKey says that the app has a newer key than the one that the letter was sealed to. The client should ask for it.
	OldKey bool `cbor:"11,keyasint,omitempty"`
}

// Post is what an app has sent to a client.
type Post struct {
	Number  uint64 `cbor:"1,keyasint"` // from 1, for each client
	ID      ID     `cbor:"2,keyasint"`
	Topic   string `cbor:"3,keyasint,omitempty"`
	Answers ID     `cbor:"4,keyasint"`           // a letter; zero for none
	Posted  int64  `cbor:"5,keyasint,omitempty"` // Unix time by the enclave's clock
	Body    []byte `cbor:"6,keyasint,omitempty"`
}

var codec = canonical.New(MaxPosts)

// Marshal encodes a message.
func Marshal(v any) ([]byte, error) { return codec.Marshal(v) }

// Unmarshal decodes a message and refuses members that v does not have.
func Unmarshal(raw []byte, v any) error {
	if err := codec.UnmarshalAny(raw, v); err != nil {
		return fmt.Errorf("%w: %w", ErrMessage, err)
	}
	return nil
}

// Write writes a message with its length in front, in four bytes. Contents may follow it: those of a letter follow a Front, and
// what an app streams back follows a Reply.
func Write(w io.Writer, v any) error {
	raw, err := codec.Marshal(v)
	if err != nil {
		return err
	}
	return framing.Write(w, raw)
}

// ReadFront reads what is in front of a letter's contents.
func ReadFront(in io.Reader) (*Front, error) {
	raw, err := read(in, MaxPoll)
	if err != nil {
		return nil, err
	}
	f := new(Front)
	return f, Unmarshal(raw, f)
}

// ReadReply reads a reply, and nothing behind it.
func ReadReply(in io.Reader) (*Reply, error) {
	raw, err := read(in, MaxReply)
	if err != nil {
		return nil, err
	}
	r := new(Reply)
	if err := codec.UnmarshalOpen(raw, r); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrMessage, err)
	}
	return r, nil
}

func read(in io.Reader, limit int) ([]byte, error) {
	raw, err := framing.Read(in, limit)
	if framing.IsMalformed(err) {
		return nil, fmt.Errorf("%w: %w", ErrMessage, err)
	}
	return raw, err
}
