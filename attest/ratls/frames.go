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

// FramesTransport sends requests in frames over channels that f opens, as Claviger's own nodes take them: they cost less than HTTP/2. To
// servers that refuse the protocol of f it sends HTTP/2 over channels of h, until Renew. Requests to one address share a connection.
func (f DialFunc) FramesTransport(h DialFunc) *Transport {
	return newTransport(func() connections {
		return &framesPool{frames: exchange.NewPool(f.dial), http: newHTTPPool(h.dial, onlyHTTP2)}
	})
}

// framesPool has connections of both kinds.
type framesPool struct {
	frames *exchange.Pool
	http   httpPool
	older  sync.Map // addresses whose servers know no frames
}

// RoundTrip implements http.RoundTripper.
func (p *framesPool) RoundTrip(req *http.Request) (*http.Response, error) {
	streamed := req.ContentLength < 0 || req.ContentLength == 0 && req.Body != nil && req.Body != http.NoBody
	if req.URL.Scheme != "https" || streamed || req.ContentLength > exchange.MaxBody || p.isOlder(req.URL.Host) {
		return p.http.RoundTrip(req)
	}
	body, err := bodyOf(req)
	if err != nil {
		return nil, err
	}
	if exchange.Carries(req, body) {
		res, err := p.frames.Do(req, body)
		if r, ok := errors.AsType[*RefusedError](err); !ok || r.Code != CodeProtocol {
			return res, err
		}
		p.older.Store(req.URL.Host, true)
	}
	again := *req
	if len(body) > 0 { // otherwise it would look like one of unknown length
		again.Body = io.NopCloser(bytes.NewReader(body))
	}
	return p.http.RoundTrip(&again)
}

func (p *framesPool) isOlder(host string) bool {
	_, older := p.older.Load(host)
	return older
}

// bodyOf reads and closes the body of a request.
func bodyOf(req *http.Request) ([]byte, error) {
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

// CloseIdleConnections is for http.Client's method of that name.
func (p *framesPool) CloseIdleConnections() {
	p.frames.CloseIdleConnections()
	p.http.CloseIdleConnections()
}

func (p *framesPool) retire() {
	p.frames.Retire()
	p.http.retire()
}
