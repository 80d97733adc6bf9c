package dcap

import (
	"bytes"
	"encoding/binary"
	"fmt"
)

// Auth is the signature data; see sgx.Auth and tdx.Auth, which have the same fields.
type Auth struct {
	Signature         [64]byte
	AttestationKey    [64]byte
	QEReport          [ReportSize]byte
	QEReportSignature [64]byte
	QEAuthData        []byte
	CertType          uint16
	CertData          []byte
}

// signatureAndKeySize is the size of the fields Signature and AttestationKey, with which the signature data begins.
const signatureAndKeySize = 64 + 64

// Parse decodes the length-prefixed signature data of a quote of the given version. All bytes of raw must belong to it.
// The receiver's slices are copies and do not share memory with raw. After an error, the receiver must not be used.
func (a *Auth) Parse(version uint16, raw []byte) error {
	if len(raw) < 4 {
		return fmt.Errorf("%w: no signature data", ErrShort)
	}
	size := uint64(binary.LittleEndian.Uint32(raw))
	raw = raw[4:]
	if size > uint64(len(raw)) {
		return fmt.Errorf("%w: signature data of %d bytes, %d are left", ErrShort, size, len(raw))
	}
	if size < uint64(len(raw)) {
		return fmt.Errorf("%w: %d of them", ErrTrailing, uint64(len(raw))-size)
	}
	if minSize := signatureAndKeySize + minQESection(version); len(raw) < minSize {
		return fmt.Errorf("%w: %d bytes, the smallest is %d", ErrLength, len(raw), minSize)
	}

	a.Signature = [64]byte(raw)
	a.AttestationKey = [64]byte(raw[64:])
	raw = raw[signatureAndKeySize:]
	if version != Version3 {
		kind, inner, err := parseCertificationData(raw)
		if err != nil {
			return err
		}
		if kind != certTypeQEReport {
			return fmt.Errorf("%w: type %d", ErrCertType, kind)
		}
		raw = inner
	}
	return a.parseQE(raw)
}

// parseQE decodes the QE report and what follows it. The caller has checked that raw has at least minQESize bytes.
func (a *Auth) parseQE(raw []byte) (err error) {
	a.QEReport = [ReportSize]byte(raw)
	a.QEReportSignature = [64]byte(raw[ReportSize:])
	authDataSize := int(binary.LittleEndian.Uint16(raw[qeFixedSize:]))
	raw = raw[qeFixedSize+2:]
	if len(raw) < authDataSize+certHeaderSize {
		return fmt.Errorf("%w: QE authentication data of %d bytes", ErrLength, authDataSize)
	}
	a.QEAuthData = bytes.Clone(raw[:authDataSize])
	a.CertType, a.CertData, err = parseCertificationData(raw[authDataSize:])
	a.CertData = bytes.Clone(a.CertData)
	return err
}

// parseCertificationData decodes certification data that fills the whole of raw. The caller has checked that raw has at
// least certHeaderSize bytes.
func parseCertificationData(raw []byte) (kind uint16, data []byte, err error) {
	kind = binary.LittleEndian.Uint16(raw)
	data = raw[certHeaderSize:]
	if size := binary.LittleEndian.Uint32(raw[2:]); uint64(size) != uint64(len(data)) {
		return 0, nil, fmt.Errorf("%w: certification data declares %d bytes, but %d are present", ErrLength, size, len(data))
	}
	return kind, data, nil
}

// minQESection returns the minimum size of the signature data that follows the attestation key. From version 4 on, the
// QE report and what follows it are wrapped in certification data, which adds a header.
func minQESection(version uint16) int {
	if version == Version3 {
		return minQESize
	}
	return certHeaderSize + minQESize
}

// Append appends the length-prefixed encoding of the signature data to b. It is the exact inverse of Parse.
func (a *Auth) Append(b []byte, version uint16) []byte {
	// The minimum sizes count every field except the contents of these two.
	variableSize := len(a.QEAuthData) + len(a.CertData)
	b = binary.LittleEndian.AppendUint32(b, uint32(signatureAndKeySize+minQESection(version)+variableSize))
	b = append(b, a.Signature[:]...)
	b = append(b, a.AttestationKey[:]...)
	if version != Version3 {
		b = binary.LittleEndian.AppendUint16(b, certTypeQEReport)
		b = binary.LittleEndian.AppendUint32(b, uint32(minQESize+variableSize))
	}
	b = append(b, a.QEReport[:]...)
	b = append(b, a.QEReportSignature[:]...)
	b = binary.LittleEndian.AppendUint16(b, uint16(len(a.QEAuthData)))
	b = append(b, a.QEAuthData...)
	b = binary.LittleEndian.AppendUint16(b, a.CertType)
	b = binary.LittleEndian.AppendUint32(b, uint32(len(a.CertData)))
	return append(b, a.CertData...)
}
