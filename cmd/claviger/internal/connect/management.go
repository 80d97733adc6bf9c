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
)

// managementStall ends a connection on which no byte has moved. A transfer may take as long as it makes progress.
const managementStall = 5 * time.Minute

// ManagementTransport presents a management key, and does not verify the server. Use it only for data that is encrypted and signed,
// or that is shown as unverified.
func ManagementTransport(key ed25519.PrivateKey) (*http.Transport, error) {
	certificate, err := manageapi.Certificate(key)
	return &http.Transport{
		TLSClientConfig:     &tls.Config{MinVersion: tls.VersionTLS13, Certificates: []tls.Certificate{certificate}, InsecureSkipVerify: true},
		TLSHandshakeTimeout: 30 * time.Second, ExpectContinueTimeout: 30 * time.Second, DisableKeepAlives: true, DisableCompression: true, MaxResponseHeaderBytes: 16 << 10,
		DialContext: func(ctx context.Context, network, address string) (net.Conn, error) {
			conn, err := (&net.Dialer{Timeout: 30 * time.Second}).DialContext(ctx, network, address)
			if err != nil {
				return nil, err
			}
			return movingConn{conn}, nil
		},
	}, err
}

// AdminTransport sends HTTPS requests for the routes of an admin listener to a management API. Plain HTTP requests stay as they are.
func AdminTransport(key ed25519.PrivateKey) (http.RoundTripper, error) {
	transport, err := ManagementTransport(key)
	return adminTransport{transport}, err
}

type adminTransport struct{ *http.Transport }

func (t adminTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	if r = r.Clone(r.Context()); r.URL.Scheme == "https" {
		r.URL.Path = path.Join(manageapi.AdminPath, r.URL.Path)
	}
	return t.Transport.RoundTrip(r)
}

type movingConn struct{ net.Conn }

func (c movingConn) Read(p []byte) (int, error) {
	_ = c.SetDeadline(time.Now().Add(managementStall)) // on a closed connection, the call below fails too
	return c.Conn.Read(p)
}

func (c movingConn) Write(p []byte) (int, error) {
	_ = c.SetDeadline(time.Now().Add(managementStall))
	return c.Conn.Write(p)
}
