// Package paste is the part of package attest/paste that reads bundles and certificates. That package has the documentation and the
// tests. The key node imports only this part, because people give it no quotes or tokens.
package paste
