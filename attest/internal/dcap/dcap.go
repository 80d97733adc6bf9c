// Package dcap reads and writes the parts that SGX and TDX quotes have in common: the header, the body descriptor of
// version 5, and the signature data that follows the body. Packages attest/sgx and attest/tdx document the formats and
// decode the bodies.
package dcap

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
)

// Sizes in bytes, and constants of the formats.
const (
	HeaderSize       = 48
	ReportSize       = 384      // of the quoting enclave's report
	MaxQuoteSize     = 64 << 10 // real ones are under 8 KiB
	KeyTypeECDSAP256 = 2
	Version3         = 3 // has no body descriptor, and its QE report is not wrapped in certification data
	Version5         = 5 // has a body descriptor

	// certTypeQEReport is the type of certification data that wraps the QE report, its signature and further
	// certification data.
	certTypeQEReport = 6

	qeFixedSize        = ReportSize + 64                  // the QE report and its signature
	minQESize          = qeFixedSize + 2 + certHeaderSize // with empty QE authentication data and empty certification data
	certHeaderSize     = 2 + 4                            // type and size of certification data
	bodyDescriptorSize = 2 + 4                            // type and size of the body
)

// Errors of this package, wrapped with the numbers involved.
var (
	ErrTooLarge = errors.New("quote is larger than 64 KiB")
	ErrShort    = errors.New("quote is truncated")
	ErrTrailing = errors.New("bytes after the end of the quote")
	ErrVersion  = errors.New("unexpected quote version")
	ErrTEEType  = errors.New("quote is from another kind of TEE")
	ErrKeyType  = errors.New("attestation key type is not ECDSA P-256")
	ErrLength   = errors.New("signature data length does not match its content")
	ErrCertType = errors.New("certification data is not a QE report (type 6)")
)

// Header is the quote header; see sgx.Header and tdx.Header, which have the same fields.
type Header struct {
	Version            uint16
	AttestationKeyType uint16
	TEEType            uint32
	QESVN              uint16
	PCESVN             uint16
	QEVendorID         [16]byte
	UserData           [20]byte
}

// Open checks the size of a quote and decodes its header. The header must name the given TEE type, one of the given
// versions, and an ECDSA P-256 attestation key. Open also returns the bytes that follow the header.
func Open(raw []byte, tee uint32, versions ...uint16) (h Header, rest []byte, err error) {
	if len(raw) > MaxQuoteSize {
		return h, nil, fmt.Errorf("%w: %d bytes", ErrTooLarge, len(raw))
	}
	if len(raw) < HeaderSize {
		return h, nil, fmt.Errorf("%w: %d bytes, the header is %d", ErrShort, len(raw), HeaderSize)
	}
	h = Header{
		Version:            binary.LittleEndian.Uint16(raw[0:]),
		AttestationKeyType: binary.LittleEndian.Uint16(raw[2:]),
		TEEType:            binary.LittleEndian.Uint32(raw[4:]),
		QESVN:              binary.LittleEndian.Uint16(raw[8:]),
		PCESVN:             binary.LittleEndian.Uint16(raw[10:]),
		QEVendorID:         [16]byte(raw[12:]),
		UserData:           [20]byte(raw[28:]),
	}
	switch {
	case !slices.Contains(versions, h.Version):
		return Header{}, nil, fmt.Errorf("%w: %d, want one of %d", ErrVersion, h.Version, slices.Clone(versions))
	case h.AttestationKeyType != KeyTypeECDSAP256:
		return Header{}, nil, fmt.Errorf("%w: type %d", ErrKeyType, h.AttestationKeyType)
	case h.TEEType != tee:
		return Header{}, nil, fmt.Errorf("%w: type %#x, want %#x", ErrTEEType, h.TEEType, tee)
	}
	return h, raw[HeaderSize:], nil
}

// Append appends the HeaderSize bytes of h to b.
func (h *Header) Append(b []byte) []byte {
	b = binary.LittleEndian.AppendUint16(b, h.Version)
	b = binary.LittleEndian.AppendUint16(b, h.AttestationKeyType)
	b = binary.LittleEndian.AppendUint32(b, h.TEEType)
	b = binary.LittleEndian.AppendUint16(b, h.QESVN)
	b = binary.LittleEndian.AppendUint16(b, h.PCESVN)
	b = append(b, h.QEVendorID[:]...)
	return append(b, h.UserData[:]...)
}

// Descriptor decodes the body descriptor of version 5: type and size of the body that follows.
func Descriptor(raw []byte) (kind uint16, size uint32, rest []byte, err error) {
	if len(raw) < bodyDescriptorSize {
		return 0, 0, nil, fmt.Errorf("%w: no body descriptor", ErrShort)
	}
	return binary.LittleEndian.Uint16(raw), binary.LittleEndian.Uint32(raw[2:]), raw[bodyDescriptorSize:], nil
}

// AppendDescriptor is the inverse of Descriptor.
func AppendDescriptor(b []byte, kind uint16, size uint32) []byte {
	b = binary.LittleEndian.AppendUint16(b, kind)
	return binary.LittleEndian.AppendUint32(b, size)
}
