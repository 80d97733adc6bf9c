//go:build ego

package main

// An SGX enclave cannot read its host's TLS root certificates, so the app has Mozilla's compiled in. go.mod pins their version.
// A bundle from the build machine would make MRENCLAVE depend on that machine.
import _ "golang.org/x/crypto/x509roots/fallback"
