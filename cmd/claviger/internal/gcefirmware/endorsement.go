// Package gcefirmware verifies the launch endorsements that Google signs for the firmware of its confidential VMs. An endorsement lists
// the MRTD values (TDX) and the MEASUREMENT values (SEV-SNP) of one firmware build.
//
// The format is the message VMLaunchEndorsement of github.com/google/gce-tcb-verifier, proto/endorsement.proto. The
// signature is RSA-PSS with SHA-256. The signed part includes the signer's certificate and the root that issued it.
//
// An endorsement proves that Google built a firmware. It does not prove that the firmware is current, because Google does
// not revoke endorsements.
package gcefirmware

import (
	"crypto/sha256"
	"crypto/x509"
	"encoding/hex"
	"encoding/pem"
	"errors"
	"fmt"
	"time"
)

// MaxSize is the maximum size of an endorsement, in bytes.
const MaxSize = 64 << 10

// SignerName is the common name of the certificates that sign firmware. The same root also certifies keys for other purposes.
const SignerName = "GCE-uefi-signer"

// RootURL is where Google publishes its root, and googleRoot is the SHA-256 of that certificate.
const (
	RootURL    = "https://pki.goog/cloud_integrity/GCE-cc-tcb-root_1.crt"
	googleRoot = "e876bc6978bf4f3da445f98a0a82363c8c0bae5a1fc033c6df65846a6cb0f18c"
)

// Errors of Verify.
var (
	ErrFormat    = errors.New("not a launch endorsement")
	ErrRoot      = errors.New("the endorsement does not name Google's root")
	ErrSignature = errors.New("the endorsement is not genuine")
)

// Firmware holds the contents of an endorsement.
type Firmware struct {
	Signed time.Time
	Digest [48]byte // SHA-384 of the firmware's file
	TDX    Launches
	SNP    Launches
}

// Launches are the measurements of a firmware on one kind of TEE.
type Launches struct {
	SVN    uint32 // Google's security version of the firmware
	Values []Launch
}

// Launch is the measurement for VMs of one size.
type Launch struct {
	Measurement [48]byte
	Size        uint32 // TDX: GiB of memory, 0 for any. SEV-SNP: vCPUs
}

// IsGoogleRoot reports whether a certificate, in DER, is Google's root.
func IsGoogleRoot(der []byte) bool {
	sum := sha256.Sum256(der)
	return hex.EncodeToString(sum[:]) == googleRoot
}

// Verify returns the contents of an endorsement. The endorsement must be signed by a firmware signing key whose certificate
// chains to root and is valid at now. A nil root means Google's root, which is taken from the endorsement and checked
// against its pinned hash.
func Verify(raw []byte, root *x509.Certificate, now time.Time) (*Firmware, error) {
	e, err := parse(raw)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrFormat, err)
	}
	if root == nil {
		root = findRoot(e.bundle, IsGoogleRoot)
		if root == nil {
			return nil, ErrRoot
		}
	}
	if err := e.verifySignature(root, now); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrSignature, err)
	}
	return &e.Firmware, nil
}

// findRoot returns the first certificate in a PEM bundle for which isPinned returns true, or nil.
func findRoot(bundle []byte, isPinned func(der []byte) bool) *x509.Certificate {
	for block, rest := pem.Decode(bundle); block != nil; block, rest = pem.Decode(rest) {
		if isPinned(block.Bytes) {
			root, _ := x509.ParseCertificate(block.Bytes) // root is nil if parsing fails
			return root
		}
	}
	return nil
}

func (e *endorsement) verifySignature(root *x509.Certificate, now time.Time) error {
	signer, err := x509.ParseCertificate(e.certificate)
	if err != nil {
		return fmt.Errorf("the signer's certificate: %w", err)
	}
	if signer.Subject.CommonName != SignerName || signer.IsCA {
		return fmt.Errorf("its signer %.64q is not a firmware signing key", signer.Subject.CommonName)
	}
	roots := x509.NewCertPool()
	roots.AddCert(root)
	options := x509.VerifyOptions{Roots: roots, CurrentTime: now, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageAny}}
	if _, err := signer.Verify(options); err != nil {
		return fmt.Errorf("the signer's certificate: %w", err)
	}
	return signer.CheckSignature(x509.SHA256WithRSAPSS, e.signed, e.signature)
}
