// Package egotest runs EGo's own helpers for attested TLS, of the version in go.mod, in tests without an enclave.
//
// EGo's public helpers are wrappers around one internal package. They fill in two functions of the enclave's runtime: one makes remote
// reports, the other verifies them. A Runtime plays these two. Certificates, hashes and checks are EGo's.
package egotest

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"errors"
	"fmt"
	_ "unsafe" // for go:linkname

	"github.com/edgelesssys/ego/attestation"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/oereport"
)

// Hash computes the report data that binds a certificate's report to its public key.
type Hash func(publicKey any) ([]byte, error)

// HashPublicKey is the Hash of EGo.
//
//go:linkname HashPublicKey github.com/edgelesssys/ego/internal/attestation.HashPublicKey
func HashPublicKey(publicKey any) ([]byte, error)

// HashPublicKeyOE is the Hash of Open Enclave.
//
//go:linkname HashPublicKeyOE github.com/edgelesssys/ego/internal/attestation.HashPublicKeyOE
func HashPublicKeyOE(publicKey any) ([]byte, error)

//go:linkname createCertificate github.com/edgelesssys/ego/internal/attestation.CreateAttestationCertificate
func createCertificate(hash func(any) ([]byte, error), getRemoteReport func([]byte) ([]byte, error), template, parent *x509.Certificate, pub, priv any) ([]byte, error)

//go:linkname createServerConfig github.com/edgelesssys/ego/internal/attestation.CreateAttestationServerTLSConfig
func createServerConfig(hash func(any) ([]byte, error), getRemoteReport func([]byte) ([]byte, error)) (*tls.Config, error)

// The attestation.Report here is the internal one field by field: EGo converts between the two.
//
//go:linkname createClientConfig github.com/edgelesssys/ego/internal/attestation.CreateAttestationClientTLSConfig
func createClientConfig(verifyRemoteReport func([]byte) (attestation.Report, error), options struct{ IgnoreErr error }, verifyReport func(attestation.Report) error) *tls.Config

// Runtime provides the two enclave functions that EGo's helpers need.
type Runtime struct {
	Quote  func(ctx context.Context, reportData [64]byte) ([]byte, error)
	Verify func(ctx context.Context, quote []byte) (*attest.Verified, error)
}

// On returns the runtime of a simulated enclave. It trusts the simulated Intel.
func On(tee *sim.Enclave) Runtime {
	return Runtime{Quote: tee.Quote, Verify: func(ctx context.Context, quote []byte) (*attest.Verified, error) {
		return Verify(ctx, tee.Machine().World(), quote)
	}}
}

// Verify verifies a quote with the root of trust and the collateral of a simulated world.
func Verify(ctx context.Context, world *sim.World, raw []byte) (*attest.Verified, error) {
	quote, err := attest.Parse(raw)
	if err != nil {
		return nil, err
	}
	collateral, err := world.Collateral(ctx, raw)
	if err != nil {
		return nil, err
	}
	verifier, err := attest.NewVerifier(attest.Config{Root: world.Root()})
	if err != nil {
		return nil, err
	}
	return verifier.Verify(quote, collateral, world.Now())
}

var errReport = errors.New("not the report of an SGX enclave on a platform that is up to date")

// RemoteReport returns a report with up to 64 bytes of data.
func (r Runtime) RemoteReport(data []byte) ([]byte, error) {
	var reportData [64]byte
	if copy(reportData[:], data) < len(data) {
		return nil, fmt.Errorf("%d bytes of report data", len(data))
	}
	quote, err := r.Quote(context.Background(), reportData)
	if err != nil {
		return nil, err
	}
	return oereport.Append(nil, quote), nil
}

// VerifyRemoteReport returns what a genuine report says. EGo also returns reports of platforms that lack updates, with an error.
func (r Runtime) VerifyRemoteReport(report []byte) (attestation.Report, error) {
	quote, err := oereport.Parse(report)
	if err != nil {
		return attestation.Report{}, err
	}
	v, err := r.Verify(context.Background(), quote)
	if err != nil {
		return attestation.Report{}, err
	}
	c := v.Claims()
	if c.SGX == nil || c.TCB.Status != attest.StatusUpToDate {
		return attestation.Report{}, errReport
	}
	return attestation.Report{
		Data: c.ReportData[:], UniqueID: c.SGX.MREnclave[:], SignerID: c.SGX.MRSigner[:], SecurityVersion: uint(c.SGX.ISVSVN), Debug: c.Debug,
		ProductID: binary.LittleEndian.AppendUint16(make([]byte, 0, 16), c.SGX.ISVProdID)[:16],
	}, nil
}

// Certificate returns a certificate with this enclave's evidence for a key.
func (r Runtime) Certificate(hash Hash, template *x509.Certificate, publicKey, privateKey any) ([]byte, error) {
	return createCertificate(hash, r.RemoteReport, template, template, publicKey, privateKey)
}

// ServerConfig returns a new key, and a certificate for it with this enclave's evidence.
func (r Runtime) ServerConfig(hash Hash) (*tls.Config, error) {
	return createServerConfig(hash, r.RemoteReport)
}

// ClientConfig returns a TLS configuration that accepts an enclave if check accepts its report.
func (r Runtime) ClientConfig(check func(attestation.Report) error) *tls.Config {
	return createClientConfig(r.VerifyRemoteReport, struct{ IgnoreErr error }{}, check)
}
