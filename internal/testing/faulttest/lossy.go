package faulttest

import (
	"context"
	"io"
	"net"
	"sync/atomic"
	"time"
)

// LossyNetwork is a [Network] that can lose the answers to requests that the server has received.
type LossyNetwork struct {
	Network
	losesAnswers atomic.Pointer[func(sent int64) bool]
}

// LoseAnswersIf makes each later connection break when an answer arrives while the condition holds. The condition gets the
// number of bytes that the connection has sent. With nil, later connections lose nothing.
func (n *LossyNetwork) LoseAnswersIf(condition func(sent int64) bool) {
	n.losesAnswers.Store(&condition)
}

type lossyConn struct {
	net.Conn
	sent         *atomic.Int64
	losesAnswers func(sent int64) bool
}

// DialContext connects to a listener of the network.
func (n *LossyNetwork) DialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	conn, err := n.Network.DialContext(ctx, network, addr)
	if loses := n.losesAnswers.Load(); err == nil && loses != nil && *loses != nil {
		conn = lossyConn{conn, new(atomic.Int64), *loses}
	}
	return conn, err
}

func (c lossyConn) Write(b []byte) (int, error) {
	c.sent.Add(int64(len(b)))
	return c.Conn.Write(b)
}

func (c lossyConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if c.losesAnswers(c.sent.Load()) {
		time.Sleep(time.Second) // of fake time: the node finishes the request
		return 0, io.ErrUnexpectedEOF
	}
	return n, err
}
