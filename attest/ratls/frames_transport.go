package ratls

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/http"
	"sync"

	"github.com/claviger/claviger/internal/exchange"
)

// FramesTransport sends requests over channels that f opens, in the framed protocol of Claviger's nodes, which is
// cheaper than HTTP/2. If a server refuses f's protocol, the transport uses HTTP/2 over channels that the fallback function
// opens, until the next call of Transport.Renew. Requests to one address share a connection.
func (f DialFunc) FramesTransport(fallback DialFunc) *Transport {
	return newTransport(func() connPool {
		return &framesPool{frames: exchange.NewPool(f.dialNetConn), http: newHTTPPool(fallback.dialNetConn, onlyHTTP2)}
	})
}

// framesPool holds both framed and HTTP/2 connections.
type framesPool struct {
	frames   *exchange.Pool
	http     httpPool
	httpOnly sync.Map // addresses of servers that do not support frames
}

// RoundTrip implements http.RoundTripper.
func (p *framesPool) RoundTrip(req *http.Request) (*http.Response, error) {
	// A streamed body has an unknown length. net/http also uses a length of 0 for that, if there is a body.
	streamed := req.ContentLength < 0 || (req.ContentLength == 0 && req.Body != nil && req.Body != http.NoBody)
	fitsFrame := !streamed && req.ContentLength <= exchange.MaxBody
	if req.URL.Scheme != "https" || !fitsFrame || p.isHTTPOnly(req.URL.Host) {
		return p.http.RoundTrip(req)
	}
	body, err := readRequestBody(req)
	if err != nil {
		return nil, err
	}
	if exchange.Carries(req, body) { // the request is within the limits of the framed protocol
		res, err := p.frames.Do(req, body)
		// Only a server's refusal of the framed protocol leads to the fallback. Any other outcome is final.
		if r, ok := errors.AsType[*RefusedError](err); !ok || r.Code != CodeProtocol {
			return res, err
		}
		p.httpOnly.Store(req.URL.Host, true)
	}

	// Fall back to HTTP/2. The original body has been consumed, so send the copy.
	retry := *req
	if len(body) > 0 { // an empty reader would look like a body of unknown length
		retry.Body = io.NopCloser(bytes.NewReader(body))
	}
	return p.http.RoundTrip(&retry)
}

func (p *framesPool) isHTTPOnly(host string) bool {
	_, found := p.httpOnly.Load(host)
	return found
}

// readRequestBody reads and closes the body of a request.
func readRequestBody(req *http.Request) ([]byte, error) {
	if req.Body == nil {
		return nil, nil
	}
	defer req.Body.Close()
	body := make([]byte, req.ContentLength)
	if _, err := io.ReadFull(req.Body, body); err != nil {
		return nil, fmt.Errorf("ratls: reading the body of a request: %w", err)
	}
	return body, nil
}

// CloseIdleConnections closes the idle connections of both kinds.
func (p *framesPool) CloseIdleConnections() {
	p.frames.CloseIdleConnections()
	p.http.CloseIdleConnections()
}

func (p *framesPool) closeWhenIdle() {
	p.frames.Retire()
	p.http.closeWhenIdle()
}
