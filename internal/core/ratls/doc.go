// Package ratls is package attest/ratls without its dialers and transports, which the key node does not need. That package has
// the documentation of the protocol, and an alias for each name that programs may use.
package ratls
