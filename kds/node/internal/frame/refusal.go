package frame

import (
	"net"
)

// Refusal is a peer's refusal, with the peer's text.
type Refusal struct {
	Retry      bool // a later attempt may succeed
	Superseded bool // a newer process of the same node has replaced the requester, or the node was removed; it has left the configuration
	Text       string
}

func (r *Refusal) Error() string { return r.Text }

type refusalMessage struct {
	_          struct{} `cbor:",toarray"`
	Retry      bool
	Superseded bool
	Text       string
}

// Refuse sends a refusal. It ignores errors, because they only mean that the peer has gone.
func Refuse(c net.Conn, r *Refusal) {
	_ = Send(c, Refused, refusalMessage{Retry: r.Retry, Superseded: r.Superseded, Text: r.Text})
}
