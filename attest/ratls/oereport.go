package ratls

import (
	"crypto"
	"crypto/sha256"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/pem"
	"fmt"

	"github.com/claviger/claviger/internal/oereport"
)

// ErrOEReport says that bytes are not an Open Enclave report of a remote SGX enclave.
var ErrOEReport = oereport.ErrMalformed

// MaxOEReport is the maximum size of a report in bytes, including its header. It equals OE_MAX_REPORT_SIZE of
// openenclave/bits/report.h. Real reports are smaller than 5 KiB.
const MaxOEReport = 10 << 10

// oidOEReport identifies the certificate extension whose value is a report. It is X509_OID_FOR_NEW_QUOTE_EXT in
// openenclave/internal/report.h, and oidOeNewQuote in EGo's internal/attestation.
var oidOEReport = asn1.ObjectIdentifier{1, 3, 6, 1, 4, 1, 311, 105, 1}

// ParseOEReport returns the quote in a report from EGo's enclave.GetRemoteReport. The result shares memory with raw. It is
// like oereport.Parse, but accepts at most MaxOEReport bytes. Nothing is verified, and the quote is not parsed.
func ParseOEReport(raw []byte) (quote []byte, err error) {
	if len(raw) > MaxOEReport {
		return nil, fmt.Errorf("%w: %d bytes, at most %d", ErrOEReport, len(raw), MaxOEReport)
	}
	return oereport.Parse(raw)
}

// KeyFormat says how report data identifies a public key. Both formats are 32 bytes of SHA-256 followed by 32 zero bytes.
type KeyFormat string

// The two formats in use.
const (
	// FormatEGo is SHA-256 of the key's SubjectPublicKeyInfo in DER. EGo's enclave.CreateAttestationCertificate and
	// CreateAttestationServerTLSConfig use it.
	FormatEGo KeyFormat = "ego"
	// FormatOpenEnclave is SHA-256 of the SubjectPublicKeyInfo in PEM ("PUBLIC KEY", lines of 64 characters, a final line
	// feed) followed by a zero byte. Open Enclave's oe_generate_attestation_certificate uses it, and so do EGo's functions
	// whose names end in InOpenEnclaveFormat.
	FormatOpenEnclave KeyFormat = "open-enclave"
)

// KeyBoundReportData returns the report data that identifies pub. It fails with ErrLeaf if pub is neither a P-256 nor an
// Ed25519 key, and with ErrConfig for an unknown format.
func KeyBoundReportData(pub crypto.PublicKey, format KeyFormat) (reportData [64]byte, err error) {
	hash, err := KeyHash(pub)
	if err != nil {
		return reportData, err
	}
	switch format {
	case FormatEGo: // KeyHash already has this format
	case FormatOpenEnclave:
		spki, err := x509.MarshalPKIXPublicKey(pub)
		if err != nil {
			return reportData, fmt.Errorf("%w: %w", ErrLeaf, err)
		}
		text := pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: spki})
		hash = sha256.Sum256(append(text, 0))
	default:
		return reportData, fmt.Errorf("%w: key format %q, want %q or %q", ErrConfig, format, FormatEGo, FormatOpenEnclave)
	}
	copy(reportData[:], hash[:])
	return reportData, nil
}

// formatOf returns the format in which reportData identifies pub. It compares all 64 bytes. EGo writes zeros in the
// upper half and does not check them. Requiring the zeros prevents a quote made for another purpose from being read as
// one that identifies a key.
func formatOf(reportData [64]byte, pub crypto.PublicKey) (KeyFormat, error) {
	for _, format := range []KeyFormat{FormatEGo, FormatOpenEnclave} {
		want, err := KeyBoundReportData(pub, format)
		if err != nil {
			return "", err
		}
		if reportData == want {
			return format, nil
		}
	}
	return "", fmt.Errorf("%w: its report data is not the hash of the certificate's key", ErrUnbound)
}

// oeExtension returns the certificate extension for a report. EGo and Open Enclave do not mark it critical.
func oeExtension(report []byte) pkix.Extension {
	return pkix.Extension{Id: oidOEReport, Value: report}
}

// extractReport returns the report in a certificate, or nil if there is none.
func extractReport(cert *x509.Certificate) ([]byte, error) {
	var report []byte
	for _, e := range cert.Extensions {
		if !e.Id.Equal(oidOEReport) {
			continue
		}
		if report != nil {
			return nil, fmt.Errorf("%w: two attestation extensions in one certificate", ErrOEReport)
		}
		report = append([]byte{}, e.Value...) // non-nil even if the value is empty
	}
	return report, nil
}
