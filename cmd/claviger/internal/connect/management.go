package connect

import (
	"context"
	"crypto/ed25519"
	"crypto/tls"
	"net"
	"net/http"
	"path"
	"time"

	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/internal/tcp"
)

// managementIdleTimeout ends a connection on which no data has been transferred for this long. A transfer that makes
// progress has no time limit.
const managementIdleTimeout = 5 * time.Minute

// ManagementTransport presents a management key, and does not verify the server. Use it only for data that is encrypted and signed,
// or that is shown as unverified.
func ManagementTransport(key ed25519.PrivateKey) (*http.Transport, error) {
	certificate, err := manageapi.Certificate(key)
	return &http.Transport{
		TLSClientConfig:        &tls.Config{MinVersion: tls.VersionTLS13, Certificates: []tls.Certificate{certificate}, InsecureSkipVerify: true},
		TLSHandshakeTimeout:    30 * time.Second,
		ExpectContinueTimeout:  30 * time.Second,
		DisableKeepAlives:      true,
		DisableCompression:     true,
		MaxResponseHeaderBytes: 16 << 10,
		DialContext: func(ctx context.Context, network, address string) (net.Conn, error) {
			conn, err := (&tcp.Dialer{Timeout: 30 * time.Second}).DialContext(ctx, network, address)
			if err != nil {
				return nil, err
			}
			return idleTimeoutConn{conn}, nil
		},
	}, err
}

// AdminTransport returns a transport for the routes of a daemon's admin listener. It assumes that an HTTPS URL points to
// the management API, which serves those routes below manageapi.AdminPath. Plain HTTP requests are left unchanged.
func AdminTransport(key ed25519.PrivateKey) (http.RoundTripper, error) {
	transport, err := ManagementTransport(key)
	return adminTransport{transport}, err
}

type adminTransport struct{ *http.Transport }

func (t adminTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	r = r.Clone(r.Context())
	if r.URL.Scheme == "https" {
		r.URL.Path = path.Join(manageapi.AdminPath, r.URL.Path)
	}
	return t.Transport.RoundTrip(r)
}

// idleTimeoutConn extends its deadline by managementIdleTimeout before each read and write.
type idleTimeoutConn struct{ net.Conn }

func (c idleTimeoutConn) Read(p []byte) (int, error) {
	_ = c.SetDeadline(time.Now().Add(managementIdleTimeout)) // on a closed connection, the call below fails too
	return c.Conn.Read(p)
}

func (c idleTimeoutConn) Write(p []byte) (int, error) {
	_ = c.SetDeadline(time.Now().Add(managementIdleTimeout))
	return c.Conn.Write(p)
}
