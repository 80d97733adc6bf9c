package egress

import "time"

// Limits of one request. Its total duration is bounded by its context.
const (
	MaxURL            = 8 << 10  // bytes of a URL
	MaxRequestHeader  = 32 << 10 // bytes of all names and values
	MaxRequestBody    = 16 << 20
	MaxResponseHeader = 64 << 10
	MaxResponseBody   = 64 << 20 // applies both before and after decompression
	MaxRedirects      = 20
	MaxRequests       = 256 // of one call, redirects included

	dialTimeout       = 10 * time.Second // to resolve and connect to a server, including the TLS handshake
	perAddressTimeout = 3 * time.Second  // for each address of a server except the last
	maxAddresses      = 8                // how many addresses of one name are tried
	headerTimeout     = time.Minute      // from the request to the response's header
)

// Limits on concurrency. Each request in flight has its own connection, and a project keeps a few idle connections.
const (
	maxCallRequests    = 8
	maxProjectRequests = 32
	maxClientRequests  = 256
	readAheadBytes     = 16 << 10 // of a body that the script has not read yet
	idleConnections    = 4        // of one project
	idleTimeout        = 30 * time.Second
)
