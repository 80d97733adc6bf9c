//go:build ego

package daemon

// An enclave cannot read its host's TLS roots, and a new node needs some to fetch collateral from Intel before it has a configuration.
// These are pinned by go.mod, so MRENCLAVE does not depend on the build machine. No evidence is trusted because of them: collateral is signed.
import _ "golang.org/x/crypto/x509roots/fallback"
