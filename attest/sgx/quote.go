package sgx

import (
	"errors"
	"fmt"

	"github.com/claviger/claviger/attest/internal/dcap"
)

// Sizes and constants of the version 3 and 5 quote formats. Sizes are in bytes.
const (
	// HeaderSize is the size of the quote header.
	HeaderSize = dcap.HeaderSize
	// Version and Version5 are the quote versions of this package.
	Version  uint16 = dcap.Version3
	Version5 uint16 = dcap.Version5
	// BodyEnclave is the body type of a version 5 quote with an SGX report.
	BodyEnclave uint16 = 1
	// TEEType is the value of the header's TEE type for SGX (in version 3 those four bytes are reserved and zero).
	TEEType uint32 = 0
	// KeyTypeECDSAP256 is the attestation key type "ECDSA-256-with-P-256", the only one in use.
	KeyTypeECDSAP256 uint16 = dcap.KeyTypeECDSAP256
	// CertTypePCKChain is certification data type 5: a PEM chain of PCK leaf, PCK CA and root.
	CertTypePCKChain uint16 = 5
	// MaxQuoteSize bounds a quote. Real ones are under 6 KiB; the certification data makes up most of that.
	MaxQuoteSize = dcap.MaxQuoteSize
)

// Errors of ParseQuote. They are wrapped with the numbers involved; match them with errors.Is. Package tdx returns the
// same error values, except for ErrBodyType.
var (
	ErrTooLarge = dcap.ErrTooLarge
	ErrShort    = dcap.ErrShort
	ErrTrailing = dcap.ErrTrailing
	ErrVersion  = dcap.ErrVersion
	ErrTEEType  = dcap.ErrTEEType
	ErrKeyType  = dcap.ErrKeyType
	ErrBodyType = errors.New("quote body is not an SGX report of 384 bytes (type 1)")
	ErrLength   = dcap.ErrLength
	ErrCertType = dcap.ErrCertType
)

// Header is the 48-byte quote header.
type Header struct {
	Version            uint16
	AttestationKeyType uint16
	TEEType            uint32
	QESVN              uint16
	PCESVN             uint16
	QEVendorID         [16]byte
	UserData           [20]byte
}

// Auth is the quote's signature data: the signature over the report, the attestation key, and the QE report and
// certificates that authenticate that key.
type Auth struct {
	Signature         [64]byte // r ‖ s, big endian, by AttestationKey over Quote.AppendSigned
	AttestationKey    [64]byte // x ‖ y, big endian, P-256
	QEReport          [ReportSize]byte
	QEReportSignature [64]byte // r ‖ s, by the PCK key over QEReport
	QEAuthData        []byte   // at most 65,535 bytes
	CertType          uint16
	CertData          []byte
}

// Quote is a parsed, unverified quote of version 3 or 5.
type Quote struct {
	Header Header
	Report Report
	Auth   Auth
}

// ParseQuote decodes a version 3 quote, or a version 5 quote with an SGX report. It returns an error if a length field
// disagrees with the input, or if a byte is left over. Slices in the result are copies. Nothing is verified.
func ParseQuote(raw []byte) (*Quote, error) {
	h, rest, err := dcap.Open(raw, TEEType, Version, Version5)
	if err != nil {
		return nil, err
	}
	q := &Quote{Header: Header(h)}
	rest, err = q.parseBody(rest)
	if err != nil {
		return nil, err
	}
	if err := (*dcap.Auth)(&q.Auth).Parse(h.Version, rest); err != nil {
		return nil, err
	}
	return q, nil
}

// parseBody decodes the body descriptor (version 5 only) and the report, and returns what follows.
func (q *Quote) parseBody(raw []byte) ([]byte, error) {
	if q.Header.Version == Version5 {
		kind, size, rest, err := dcap.Descriptor(raw)
		if err != nil {
			return nil, err
		}
		if kind != BodyEnclave || size != ReportSize {
			return nil, fmt.Errorf("%w: type %d of %d bytes", ErrBodyType, kind, size)
		}
		raw = rest
	}
	if len(raw) < ReportSize {
		return nil, fmt.Errorf("%w: report of %d bytes, %d are left", ErrShort, ReportSize, len(raw))
	}
	q.Report = parseReport(raw)
	return raw[ReportSize:], nil
}

// Append appends the encoding of q to b: the exact inverse of ParseQuote.
func (q *Quote) Append(b []byte) []byte {
	return (*dcap.Auth)(&q.Auth).Append(q.AppendSigned(b), q.Header.Version)
}

// AppendSigned appends header ‖ report (in version 5 the body descriptor between them), which is what the attestation key
// signs.
func (q *Quote) AppendSigned(b []byte) []byte {
	b = (*dcap.Header)(&q.Header).Append(b)
	if q.Header.Version == Version5 {
		b = dcap.AppendDescriptor(b, BodyEnclave, ReportSize)
	}
	return q.Report.Append(b)
}
