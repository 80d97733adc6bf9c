// Package ratls is package attest/ratls without the client for requests in frames, which the key node does not need. That package has
// the documentation of the protocol, and an alias for each name that programs may use.
package ratls
