//go:build ego

package daemon

// An enclave cannot read its host's TLS root certificates, but a new node needs some to fetch collateral from Intel before it
// has a configuration. These roots are pinned by go.mod, so MRENCLAVE does not depend on the build machine. They play no
// part in verifying evidence, because collateral carries its own signatures.
import _ "golang.org/x/crypto/x509roots/fallback"
