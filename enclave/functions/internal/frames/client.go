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
	upgradeTime = 10 * time.Second
	answerTime  = time.Minute // from the first byte of a frame to its last
)

var (
	// ErrNotTaken says that the host has not begun with a call. The caller sends it over HTTP.
	ErrNotTaken = errors.New("functions: the call was not accepted on the framed connection")

	errRefused = errors.New("functions: no upgrade")
)

// clientConn is the client's end of a connection. No goroutine reads it while it is idle.
type clientConn struct {
	net.Conn
	socket  net.Conn // below TLS
	in      *exchange.Input
	silent  func() bool // reports that the socket is open, and has nothing to read
	last    uint32
	used    time.Time // when it became idle
	expired bool      // guarded by routes.mu
}

// upgrade opens a connection with the settings of a transport. A ping shows that the proxies on the way pass frames.
func upgrade(settings *http.Transport, address string) (*clientConn, error) {
	transport := settings.Clone()
	defer transport.CloseIdleConnections()
	transport.Protocols, transport.TLSNextProto = new(http.Protocols), nil
	transport.Protocols.SetHTTP1(true) // HTTP/2 has no upgrade
	if transport.TLSClientConfig != nil {
		transport.TLSClientConfig.NextProtos = nil
	}
	c := &clientConn{}
	ctx, cancel := context.WithTimeout(context.Background(), upgradeTime)
	defer cancel()
	trace := &httptrace.ClientTrace{GotConn: func(got httptrace.GotConnInfo) { c.Conn = got.Conn }}
	r, err := gateway.NewRequest(httptrace.WithClientTrace(ctx, trace), http.MethodGet, address, nil)
	if err != nil {
		return nil, err
	}
	r.Header = http.Header{"Connection": {"Upgrade"}, "Upgrade": {Protocol}}
	stay := func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	resp, err := (&http.Client{Transport: transport, CheckRedirect: stay}).Do(r)
	if err != nil {
		return nil, err
	}
	if resp.StatusCode != http.StatusSwitchingProtocols || resp.Header.Get("Upgrade") != Protocol || c.Conn == nil || !c.ping(ctx) {
		return nil, errors.Join(errRefused, resp.Body.Close())
	}
	return c, nil
}

// ping prepares a new connection, and reports whether it carries frames.
func (c *clientConn) ping(ctx context.Context) bool {
	c.socket, c.in = belowTLS(c.Conn), exchange.NewInput(c.Conn, answerTime)
	if c.silent = silenceOf(c.socket); c.silent == nil {
		return false
	}
	stop := context.AfterFunc(ctx, c.hangUp)
	defer stop()
	if _, err := c.Write(exchange.AppendFrame(nil, exchange.KindPing, 0)); err != nil {
		return false
	}
	kind, _, _, err := c.next(0)
	return err == nil && kind == exchange.KindPong && stop()
}

func belowTLS(c net.Conn) net.Conn {
	if secure, ok := c.(*tls.Conn); ok {
		return belowTLS(secure.NetConn())
	}
	return c
}

// hangUp does not wait, as the Close of TLS may.
func (c *clientConn) hangUp() { _ = c.socket.Close() }

// next reads a frame that has up to so many bytes after its id.
func (c *clientConn) next(most int) (kind uint8, id uint32, rest []byte, err error) {
	kind, n, err := c.in.Head()
	if err != nil {
		return 0, 0, nil, err
	}
	if n-exchange.IDSize > int64(most) {
		return 0, 0, nil, fmt.Errorf("%w: the response is too long", wire.ErrFormat)
	}
	id, rest, err = c.in.Contents(int(n))
	return kind, id, rest, err
}

// call sends a call, and returns the sealed reply. The connection stays in step only without an error, or with a *wire.Problem.
func (c *clientConn) call(code wire.CodeHash, function string, sealed []byte) ([]byte, error) {
	c.last++
	buffer := frameBuffers.Get().(*frameBuffer)
	frame := appendCall(buffer[:0], c.last, code, function, sealed)
	n, err := c.Write(frame)
	if frameBuffers.Put(buffer); err != nil && n < len(frame) { // a host runs no part of a call
		return nil, ErrNotTaken
	}
	return c.readAnswer()
}

func (c *clientConn) readAnswer() ([]byte, error) {
	var document []byte
	for {
		kind, id, rest, err := c.next(wire.MaxDocument - len(document))
		switch {
		case err != nil:
			return nil, err
		case kind == exchange.KindClosing && id == c.last-1 && document == nil:
			return nil, ErrNotTaken
		case id == c.last && kind == kindReply && document == nil:
			return rest, nil
		case id == c.last && kind == kindPart && len(rest) > 0:
			document = append(document, rest...)
		case id == c.last && kind == kindEnd && len(rest) >= 2:
			return parseDocument(int(binary.BigEndian.Uint16(rest)), append(document, rest[2:]...))
		default:
			return nil, fmt.Errorf("%w: a frame of kind %d matches no call", wire.ErrFormat, kind)
		}
	}
}

// parseDocument reads a refusal in the clear, or the response that a host has relayed.
func parseDocument(status int, raw []byte) ([]byte, error) {
	if status != http.StatusOK {
		return nil, wire.ParseProblem(status, raw)
	}
	var reply string
	if err := wire.ParseDocument(raw, map[string]*string{"reply": &reply}, true); err != nil {
		return nil, err
	}
	return wire.ParseBase64("reply", reply)
}
