package frames

import (
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptrace"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/internal/exchange"
	"github.com/claviger/claviger/internal/gateway"
)

const (
	upgradeTimeout = 10 * time.Second
	frameTimeout   = time.Minute // from the first byte of a frame to its last
)

var (
	// ErrNotTaken means that the host has not started the call, so the caller can safely send it over HTTP.
	ErrNotTaken = errors.New("functions: the call was not accepted on the framed connection")

	errUpgradeRefused = errors.New("functions: no upgrade")
)

// clientConn is the client's end of a connection. No goroutine reads it while it is idle.
type clientConn struct {
	net.Conn
	socket    net.Conn // the connection below any TLS layer
	in        *exchange.Input
	isQuiet   func() bool // reports whether the socket is open and has nothing to read
	lastID    uint32      // the id of the last call that was sent
	idleSince time.Time   // when it last became idle
	expired   bool        // guarded by routes.mu
}

// dialUpgraded opens a connection with the settings of the given transport, and upgrades it to frames. It then sends a ping
// to check that all proxies on the way forward frames.
func dialUpgraded(settings *http.Transport, address string) (*clientConn, error) {
	transport := settings.Clone()
	defer transport.CloseIdleConnections()
	transport.Protocols = new(http.Protocols)
	transport.TLSNextProto = nil
	transport.Protocols.SetHTTP1(true) // HTTP/2 has no upgrade
	if transport.TLSClientConfig != nil {
		transport.TLSClientConfig.NextProtos = nil
	}

	c := &clientConn{}
	ctx, cancel := context.WithTimeout(context.Background(), upgradeTimeout)
	defer cancel()
	trace := &httptrace.ClientTrace{GotConn: func(got httptrace.GotConnInfo) { c.Conn = got.Conn }}
	r, err := gateway.NewRequest(httptrace.WithClientTrace(ctx, trace), http.MethodGet, address, nil)
	if err != nil {
		return nil, err
	}
	r.Header = http.Header{"Connection": {"Upgrade"}, "Upgrade": {Protocol}}
	noRedirects := func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	client := &http.Client{Transport: transport, CheckRedirect: noRedirects}
	resp, err := client.Do(r)
	if err != nil {
		return nil, err
	}

	upgraded := resp.StatusCode == http.StatusSwitchingProtocols && resp.Header.Get("Upgrade") == Protocol
	if !upgraded || c.Conn == nil || !c.initAndPing(ctx) {
		return nil, errors.Join(errUpgradeRefused, resp.Body.Close())
	}
	return c, nil
}

// initAndPing initializes a new connection, and reports whether the host answers a ping on it.
func (c *clientConn) initAndPing(ctx context.Context) bool {
	c.socket = belowTLS(c.Conn)
	c.in = exchange.NewInput(c.Conn, frameTimeout)
	c.isQuiet = newQuietCheck(c.socket)
	if c.isQuiet == nil {
		return false // this socket cannot be checked while it is idle
	}

	stop := context.AfterFunc(ctx, c.hangUp)
	defer stop()
	const pingID, noPayload = 0, 0
	if _, err := c.Write(exchange.AppendFrame(nil, exchange.KindPing, pingID)); err != nil {
		return false
	}
	kind, _, _, err := c.readFrame(noPayload)
	if err != nil || kind != exchange.KindPong {
		return false
	}
	return stop() // false if ctx has ended, which closes the connection
}

func belowTLS(c net.Conn) net.Conn {
	if secure, ok := c.(*tls.Conn); ok {
		return belowTLS(secure.NetConn())
	}
	return c
}

// hangUp closes the socket directly, because closing a TLS connection can block.
func (c *clientConn) hangUp() { _ = c.socket.Close() }

// readFrame reads the next frame, which may have up to maxSize bytes after its id.
func (c *clientConn) readFrame(maxSize int) (kind uint8, id uint32, rest []byte, err error) {
	kind, n, err := c.in.Head()
	if err != nil {
		return 0, 0, nil, err
	}
	if n-exchange.IDSize > int64(maxSize) {
		return 0, 0, nil, fmt.Errorf("%w: the response is too long", wire.ErrFormat)
	}
	id, rest, err = c.in.Contents(int(n))
	return kind, id, rest, err
}

// roundTrip sends a call and returns the encrypted reply. The connection can be reused only if the error is nil or a
// *wire.Problem.
func (c *clientConn) roundTrip(code wire.CodeHash, function string, sealed []byte) ([]byte, error) {
	c.lastID++
	buffer := frameBuffers.Get().(*frameBuffer)
	frame := appendCall(buffer[:0], c.lastID, code, function, sealed)
	n, err := c.Write(frame)
	frameBuffers.Put(buffer)
	if err != nil && n < len(frame) { // a host never runs a call that it has not received completely
		return nil, ErrNotTaken
	}
	return c.readAnswer()
}

// readAnswer reads the answer to the last call. That is either one reply frame, or an HTTP body in several frames.
func (c *clientConn) readAnswer() ([]byte, error) {
	var document []byte
	const statusSize = 2 // an end frame begins with the HTTP status
	for {
		kind, id, rest, err := c.readFrame(wire.MaxDocument - len(document))
		switch {
		case err != nil:
			return nil, err
		case kind == exchange.KindClosing && id == c.lastID-1 && document == nil:
			return nil, ErrNotTaken // the last call that the host accepted is the one before ours
		case id == c.lastID && kind == kindReply && document == nil:
			return rest, nil
		case id == c.lastID && kind == kindPart && len(rest) > 0:
			document = append(document, rest...)
		case id == c.lastID && kind == kindEnd && len(rest) >= statusSize:
			status := int(binary.BigEndian.Uint16(rest))
			return parseDocument(status, append(document, rest[statusSize:]...))
		default:
			return nil, fmt.Errorf("%w: a frame of kind %d matches no call", wire.ErrFormat, kind)
		}
	}
}

// parseDocument parses an HTTP body, which is either an unencrypted refusal or a response that the host has relayed.
func parseDocument(status int, raw []byte) ([]byte, error) {
	if status != http.StatusOK {
		return nil, wire.ParseProblem(status, raw)
	}
	var reply string
	const allowUnknown = true
	if err := wire.ParseDocument(raw, map[string]*string{"reply": &reply}, allowUnknown); err != nil {
		return nil, err
	}
	return wire.ParseBase64("reply", reply)
}
