package api

import (
	"fmt"
	"strings"
	"time"
)

// maxPublicKey bounds a key in PKIX form, in bytes. A key for P-256 has 91.
const maxPublicKey = 1 << 10

// TrustDomain returns the SPIFFE trust domain of a cluster.
func TrustDomain(clusterID ID) string { return clusterID.String()[:32] + ".claviger" }

// CertificateRequest asks for an X.509 certificate; POST /v1/certificates. The request contains no names, because the policy
// determines all names in the certificate.
type CertificateRequest struct {
	Constraint string `json:"constraint,omitempty" since:"12"` // POLICY:<id>
	PublicKey  []byte `json:"public_key,omitempty" since:"12"` // P-256, as DER SubjectPublicKeyInfo
}

// Check verifies the request's size and form. Call it before using the request.
func (r *CertificateRequest) Check() error {
	if len(r.PublicKey) > maxPublicKey {
		return fmt.Errorf("%w: a public key of %d bytes; send one for P-256", ErrTooLarge, len(r.PublicKey))
	}
	return checkConstraintField(r.Constraint)
}

// CertificateReply carries a certificate. All certificates are DER.
type CertificateReply struct {
	Chain   [][]byte  `json:"chain,omitempty" since:"12"`  // the leaf, then the certificates that link it to the CAs of earlier generations
	Bundle  [][]byte  `json:"bundle,omitempty" since:"12"` // as in Bundle
	Issued  time.Time `json:"issued,omitzero" since:"12"`  // the leaf's validity starts a little earlier, because clocks differ
	Receipt Receipt   `json:"receipt,omitzero" since:"12"`
}

// Bundle contains the cluster's CA certificates; GET /v1/certificates/bundle.
type Bundle struct {
	ClusterID    ID       `json:"cluster_id,omitzero" since:"12"`
	Epoch        uint64   `json:"epoch,omitempty" since:"12"`
	Certificates [][]byte `json:"certificates,omitempty" since:"12"` // DER, the newest first
}

// Length limits of DNS names, in bytes (RFC 1035).
const (
	maxDNSName  = 253
	maxDNSLabel = 63
)

// CheckDNSName accepts only a host name in lower case. It refuses an IP address.
func CheckDNSName(name string) error {
	labels := strings.Split(name, ".")
	for _, label := range labels {
		if len(name) > maxDNSName || !validDNSLabel(label) {
			return fmt.Errorf("%.80q is not a DNS name; write labels of a-z, 0-9 and '-' with dots between them, and other letters in Punycode", name)
		}
	}
	endsInNumber := strings.Trim(labels[len(labels)-1], "0123456789") == ""
	if endsInNumber {
		return fmt.Errorf("%.80q is an IP address, and certificates support only DNS names", name)
	}
	return nil
}

func validDNSLabel(label string) bool {
	if label == "" || len(label) > maxDNSLabel {
		return false
	}
	if label[0] == '-' || label[len(label)-1] == '-' {
		return false
	}
	return strings.Trim(label, "abcdefghijklmnopqrstuvwxyz0123456789-") == ""
}
