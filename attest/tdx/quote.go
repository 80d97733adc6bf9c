package tdx

import (
	"errors"
	"fmt"

	"github.com/claviger/claviger/attest/internal/dcap"
)

// Sizes and constants of the version 4 and 5 quote formats. Sizes are in bytes.
const (
	// HeaderSize is the size of the quote header.
	HeaderSize = dcap.HeaderSize
	// Version4 and Version5 are the quote versions of this package.
	Version4 uint16 = 4
	Version5 uint16 = dcap.Version5
	// TEEType is the value of the header's TEE type for TDX.
	TEEType uint32 = 0x81
	// KeyTypeECDSAP256 is the attestation key type "ECDSA-256-with-P-256", the only one in use.
	KeyTypeECDSAP256 uint16 = dcap.KeyTypeECDSAP256
	// CertTypePCKChain is certification data type 5: a PEM chain of PCK leaf, PCK CA and root.
	CertTypePCKChain uint16 = 5
	// BodyTD10, BodyTD15 and BodyTD15Ex are the body types of version 5 quotes that this package reads.
	BodyTD10   uint16 = 2
	BodyTD15   uint16 = 3
	BodyTD15Ex uint16 = 4
	// MaxQuoteSize bounds a quote. Real ones are under 8 KiB; the certification data makes up most of that.
	MaxQuoteSize = dcap.MaxQuoteSize
)

// Errors of ParseQuote. They are wrapped with the numbers involved; match them with errors.Is. Package sgx returns the
// same error values, except for ErrBodyType.
var (
	ErrTooLarge = dcap.ErrTooLarge
	ErrShort    = dcap.ErrShort
	ErrTrailing = dcap.ErrTrailing
	ErrVersion  = dcap.ErrVersion
	ErrTEEType  = dcap.ErrTEEType
	ErrKeyType  = dcap.ErrKeyType
	ErrBodyType = errors.New("unsupported TD body type or size")
	ErrLength   = dcap.ErrLength
	ErrCertType = dcap.ErrCertType
)

// Auth is the quote's signature data: the signature over the body, the attestation key, and the QE report and
// certificates that authenticate that key.
type Auth struct {
	Signature         [64]byte // r ‖ s, big endian, by AttestationKey over Quote.AppendSigned
	AttestationKey    [64]byte // x ‖ y, big endian, P-256
	QEReport          [dcap.ReportSize]byte
	QEReportSignature [64]byte // r ‖ s, by the PCK key over QEReport
	QEAuthData        []byte   // at most 65,535 bytes
	CertType          uint16   // of CertData, inside the QE report certification data (type 6)
	CertData          []byte
}

// Quote is a parsed, unverified quote of version 4 or 5.
type Quote struct {
	Header   Header
	BodyType uint16 // 0 in version 4, which has no body descriptor; BodyTD10, BodyTD15 or BodyTD15Ex in version 5
	Body     Body
	Body15   *Body15   // set exactly when BodyType is BodyTD15 or BodyTD15Ex
	Body15Ex *Body15Ex // set exactly when BodyType is BodyTD15Ex
	Auth     Auth
}

// ParseQuote decodes a TDX quote of version 4 or 5. It returns an error if a length field disagrees with the input, or if
// a byte is left over. Slices in the result are copies. Nothing is verified.
func ParseQuote(raw []byte) (*Quote, error) {
	h, rest, err := dcap.Open(raw, TEEType, Version4, Version5)
	if err != nil {
		return nil, err
	}
	q := &Quote{Header: Header(h)}
	rest, err = q.parseBodies(rest)
	if err != nil {
		return nil, err
	}
	if err := (*dcap.Auth)(&q.Auth).Parse(h.Version, rest); err != nil {
		return nil, err
	}
	return q, nil
}

// parseBodies decodes the body descriptor (version 5 only) and the body, and returns what follows.
func (q *Quote) parseBodies(raw []byte) ([]byte, error) {
	size := BodySize10
	if q.Header.Version == Version5 {
		kind, declaredSize, rest, err := dcap.Descriptor(raw)
		if err != nil {
			return nil, err
		}
		q.BodyType = kind
		raw = rest
		switch q.BodyType {
		case BodyTD10:
			size = BodySize10
		case BodyTD15:
			size = BodySize15
		case BodyTD15Ex:
			size = BodySize15Ex
		default:
			return nil, fmt.Errorf("%w: type %d", ErrBodyType, q.BodyType)
		}
		if declaredSize != uint32(size) {
			return nil, fmt.Errorf("%w: type %d of %d bytes", ErrBodyType, q.BodyType, declaredSize)
		}
	}
	if len(raw) < size {
		return nil, fmt.Errorf("%w: body of %d bytes, %d are left", ErrShort, size, len(raw))
	}

	q.Body = parseBody(raw)
	if size >= BodySize15 {
		q.Body15 = new(Body15)
		copy(q.Body15.TEETCBSVN2[:], raw[BodySize10:])
		copy(q.Body15.MRServiceTD[:], raw[BodySize10+16:]) // after the 16 bytes of TEETCBSVN2
	}
	if size == BodySize15Ex {
		q.Body15Ex = &Body15Ex{VMID: raw[BodySize15]}
		rest := raw[BodySize15+1:] // after the one byte of VMID
		for _, field := range q.Body15Ex.byteFields() {
			n := copy(field, rest)
			rest = rest[n:]
		}
	}
	return raw[size:], nil
}

// Append appends the encoding of q to b: the exact inverse of ParseQuote.
func (q *Quote) Append(b []byte) []byte {
	return (*dcap.Auth)(&q.Auth).Append(q.AppendSigned(b), q.Header.Version)
}

// AppendSigned appends header ‖ body (in version 5 the body descriptor between them), which is what the attestation key
// signs.
func (q *Quote) AppendSigned(b []byte) []byte {
	b = (*dcap.Header)(&q.Header).Append(b)
	if q.Header.Version == Version5 {
		size := uint32(BodySize10)
		if q.Body15Ex != nil {
			size = BodySize15Ex
		} else if q.Body15 != nil {
			size = BodySize15
		}
		b = dcap.AppendDescriptor(b, q.BodyType, size)
	}
	b = q.Body.Append(b)
	if q.Body15 != nil {
		b = append(b, q.Body15.TEETCBSVN2[:]...)
		b = append(b, q.Body15.MRServiceTD[:]...)
	}
	if q.Body15Ex != nil {
		b = append(b, q.Body15Ex.VMID)
		for _, field := range q.Body15Ex.byteFields() {
			b = append(b, field...)
		}
	}
	return b
}
