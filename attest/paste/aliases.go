package paste

import (
	"crypto/x509"

	"github.com/claviger/claviger/attest"
	core "github.com/claviger/claviger/internal/paste"
)

// These names are defined in internal/paste, so that the key node can use them without the rest of this package.

// Bundle returns the collateral in a one-file bundle, whatever its white space, escapes and order of keys: the signed
// documents are Base64 inside it. Each key must be there once, and no other.
func Bundle(raw []byte) (*attest.Collateral, error) { return core.Bundle(raw) }

// Chain returns the certificates in a file as PEM and nothing else, a root behind what it issued. They may stand among other
// text, as openssl writes them, be percent-encoded as in the headers of a collateral service, or be DER.
func Chain(raw []byte) ([]byte, error) { return core.Chain(raw) }

// Authorities returns the certificates in a file, in the forms of Chain, for a TLS client that trusts them: the CA of a
// service or the service's own certificate, alone or among as many others as a system's store has. What Go cannot parse is
// left out as long as something remains.
func Authorities(raw []byte) (*x509.CertPool, error) { return core.Authorities(raw) }

// MaxFile is how many bytes a file may have. The largest quote has room as hexadecimal digits in UTF-16, with separators.
const MaxFile = core.MaxFile

// ErrForm says that a file does not hold what it should, in no form that this package knows.
var ErrForm = core.ErrForm
