// Package frame carries the messages of join/1 and recover/1 over attested
// channels: a 4-byte big-endian length, a kind, and canonical CBOR.
package frame

import (
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"github.com/claviger/claviger/internal/framing"
	"github.com/claviger/claviger/kds/api"
)

// Kind is the type of a message. Each protocol has its own kinds, except for Refused.
type Kind uint8

// Refused is a refusal, in every protocol.
const Refused Kind = 3

const (
	// Max is the largest message in bytes. A membership statement and the secrets fit into it.
	Max = api.MaxStatement + 160<<10
	// Step is the timeout of one protocol step. It bounds the wait for one message, including the peer's work before it
	// sends the message.
	Step = 15 * time.Second
)

// ErrProtocol wraps every fault in a peer's message, in join/1 and in recover/1.
var ErrProtocol = errors.New("node: peer protocol")

// Index is a message with one number.
type Index struct {
	_     struct{} `cbor:",toarray"`
	Index uint64
}

// Send sends a message of at most Max bytes.
func Send(c net.Conn, k Kind, v any) error { return SendUpTo(c, k, v, Max) }

// SendUpTo is Send with another limit.
func SendUpTo(c net.Conn, k Kind, v any, limit int) error {
	body, err := api.MarshalCanonical(v)
	if err != nil {
		return err
	}
	defer clear(body) // it may hold secrets
	if len(body) > limit {
		return fmt.Errorf("%w: message of %d bytes", ErrProtocol, len(body))
	}
	c.SetDeadline(time.Now().Add(Step))
	frame := make([]byte, 0, framing.HeadSize+len(body))
	frame = framing.AppendHead(frame, k, len(body))
	frame = append(frame, body...)
	defer clear(frame)
	_, err = c.Write(frame)
	return err
}

// Receive reads one message of at most Max bytes. It checks the length before it allocates memory, even though the peer is
// attested.
func Receive(c net.Conn) (Kind, []byte, error) { return ReceiveUpTo(c, Max, Step) }

// ReceiveUpTo is Receive with another limit and timeout.
func ReceiveUpTo(c net.Conn, limit int, wait time.Duration) (Kind, []byte, error) {
	c.SetDeadline(time.Now().Add(wait))
	k, n, err := framing.ReadHead[Kind](c)
	if err != nil {
		return 0, nil, err
	}
	if n > int64(limit) {
		return 0, nil, fmt.Errorf("%w: message of %d bytes, the limit is %d", ErrProtocol, n, limit)
	}
	body := make([]byte, n) // one allocation, so that no copy of a secret is left behind
	_, err = io.ReadFull(c, body)
	return k, body, err
}

// Expect reads a message of the wanted kind into v. If the peer refuses, the error is a *Refusal.
func Expect(c net.Conn, want Kind, v any) error {
	k, body, err := Receive(c)
	if err != nil {
		return err
	}
	return Decode(k, body, want, v)
}

// Decode decodes a message that must be of the wanted kind. If the message is a refusal, the error is a *Refusal.
func Decode(k Kind, body []byte, want Kind, v any) error { return DecodeUpTo(k, body, want, v, Max) }

// DecodeUpTo is Decode with another limit.
func DecodeUpTo(k Kind, body []byte, want Kind, v any, limit int) error {
	defer clear(body)
	if k == Refused && want != Refused {
		return decodeRefusal(body)
	}
	if k != want {
		return fmt.Errorf("%w: message kind %d, expected %d", ErrProtocol, k, want)
	}
	if err := api.UnmarshalCanonical(body, limit, v); err != nil {
		return fmt.Errorf("%w: %w", ErrProtocol, err)
	}
	return nil
}

func decodeRefusal(body []byte) error {
	var r refusalMessage
	if err := api.UnmarshalCanonical(body, Max, &r); err != nil {
		return fmt.Errorf("%w: %w", ErrProtocol, err)
	}
	return &Refusal{Retry: r.Retry, Superseded: r.Superseded, Text: Printable(r.Text)}
}
