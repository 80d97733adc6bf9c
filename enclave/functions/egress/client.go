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

// Resolver finds the addresses of a name, as net.Resolver does. Its answers come from the untrusted host.
type Resolver interface {
	LookupNetIP(ctx context.Context, network, host string) ([]netip.Addr, error)
}

// Config configures a Client. The zero Config allows public servers over HTTPS.
type Config struct {
	Permissions
	// Resolver and Dial provide network access, and default to those of package net. Dial gets an IP address and a port, never
	// a name.
	Resolver Resolver
	Dial     func(ctx context.Context, network, address string) (net.Conn, error)
	// Roots are the CAs that servers' certificates must chain to. The default is the set that Mozilla trusted when this program
	// was built. The machine's own trust store is never used.
	Roots *x509.CertPool
	// Clock gives the time for checking certificates. The default is time.Now.
	Clock func() time.Time
}

// Client makes the outbound requests of one machine. All projects share it. It is safe for concurrent use.
type Client struct {
	cfg          Config
	requestSlots *fairqueue.Shares // one for each request in flight
}

// New creates a Client. It opens no connection.
func New(cfg Config) *Client {
	if cfg.Resolver == nil {
		cfg.Resolver = net.DefaultResolver
	}
	if cfg.Dial == nil {
		cfg.Dial = new(net.Dialer).DialContext
	}
	return &Client{cfg: cfg, requestSlots: fairqueue.NewShares(maxClientRequests)}
}

// bundledRoots returns the default roots. They are parsed when they are first needed.
var bundledRoots = sync.OnceValue(func() *x509.CertPool {
	pool := x509.NewCertPool()
	for r := range bundle.Roots() {
		c, err := x509.ParseCertificate(r.Certificate)
		if err != nil {
			continue // skip a root that cannot be parsed
		}
		if r.Constraint == nil {
			pool.AddCert(c)
		} else {
			pool.AddCertWithConstraint(c, r.Constraint)
		}
	}
	return pool
})

// Project makes the outbound requests of one project. It has the project's list of origins, and connections that no other
// project uses. It keeps no cookies.
type Project struct {
	client    *Client
	list      List
	permits   permits
	transport *http.Transport
}

// Project returns a Project that may reach the origins in list. Close it when done.
func (c *Client) Project(list List) *Project {
	p := &Project{client: c, list: list, permits: make(permits, maxProjectRequests)}
	p.transport = &http.Transport{
		DialContext:            p.dial,
		DialTLSContext:         p.dialTLS,
		DisableCompression:     true, // see decoder
		MaxIdleConns:           idleConnections,
		MaxIdleConnsPerHost:    idleConnections,
		IdleConnTimeout:        idleTimeout,
		ResponseHeaderTimeout:  headerTimeout,
		MaxResponseHeaderBytes: MaxResponseHeader,
		Protocols:              new(http.Protocols),
	}
	p.transport.Protocols.SetHTTP1(true)
	return p
}

// Close closes the idle connections. A connection that is in use is closed when its request ends.
func (p *Project) Close() { p.transport.CloseIdleConnections() }
