package egress

import (
	"context"
	"crypto/x509"
	"net"
	"net/http"
	"net/netip"
	"sync"
	"time"

	"github.com/claviger/claviger/enclave/internal/fairqueue"
	"golang.org/x/crypto/x509roots/fallback/bundle"
)

// Resolver finds the addresses of a name, as net.Resolver does. Its answers are the
// host's word.
type Resolver interface {
	LookupNetIP(ctx context.Context, network, host string) ([]netip.Addr, error)
}

// Config assembles a Client. The zero Config reaches public servers over HTTPS.
type Config struct {
	Permissions
	// Resolver and Dial are how the network is reached: default the machine's.
	// Dial gets an address and a port, never a name.
	Resolver Resolver
	Dial     func(ctx context.Context, network, address string) (net.Conn, error)
	// Roots vouch for servers: default those that Mozilla trusts, as they were when
	// this program was built. The machine's own are never asked.
	Roots *x509.CertPool
	// Clock judges certificates: default time.Now.
	Clock func() time.Time
}

// Client is one machine's way out, shared by all projects. It is safe for concurrent
// use.
type Client struct {
	cfg    Config
	places *fairqueue.Shares[*Project] // of requests under way
}

// New assembles a Client. It reaches for nothing.
func New(cfg Config) *Client {
	if cfg.Resolver == nil {
		cfg.Resolver = net.DefaultResolver
	}
	if cfg.Dial == nil {
		cfg.Dial = new(net.Dialer).DialContext
	}
	return &Client{cfg: cfg, places: fairqueue.NewShares[*Project](maxClientRequests)}
}

// roots are parsed when the first project calls somebody.
var roots = sync.OnceValue(func() *x509.CertPool {
	pool := x509.NewCertPool()
	for r := range bundle.Roots() {
		c, err := x509.ParseCertificate(r.Certificate)
		if err != nil {
			continue // of no use to anybody
		}
		if r.Constraint == nil {
			pool.AddCert(c)
		} else {
			pool.AddCertWithConstraint(c, r.Constraint)
		}
	}
	return pool
})

// Project is one project's way out: its list, and connections that no other project
// uses. It keeps no cookies.
type Project struct {
	client    *Client
	list      List
	permits   permits
	transport *http.Transport
}

// Project returns the way out of a project with this list. Close it when done.
func (c *Client) Project(list List) *Project {
	p := &Project{client: c, list: list, permits: make(permits, maxProjectRequests)}
	p.transport = &http.Transport{
		DialContext:            p.dial,
		DialTLSContext:         p.dialTLS,
		DisableCompression:     true, // see decoder
		MaxIdleConns:           idleConnections,
		MaxIdleConnsPerHost:    idleConnections,
		IdleConnTimeout:        idleTime,
		ResponseHeaderTimeout:  headerTime,
		MaxResponseHeaderBytes: MaxResponseHeader,
		Protocols:              new(http.Protocols),
	}
	p.transport.Protocols.SetHTTP1(true)
	return p
}

// Close ends the idle connections; those of requests under way end with them.
func (p *Project) Close() { p.transport.CloseIdleConnections() }
