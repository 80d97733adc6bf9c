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

// Parse decodes raw, all of it, as the signature data of a quote version with its length before it. Slices in a are copies
// then. After an error a is not usable.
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
	if least := 128 + qeSize(version); len(raw) < least {
		return fmt.Errorf("%w: %d bytes, the smallest is %d", ErrLength, len(raw), least)
	}
	a.Signature, a.AttestationKey = [64]byte(raw), [64]byte(raw[64:])
	raw = raw[128:]
	if version != Version3 {
		kind, inner, err := certification(raw)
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

// parseQE decodes the QE report and what follows it. The caller has checked that minQE bytes are there.
func (a *Auth) parseQE(raw []byte) (err error) {
	a.QEReport, a.QEReportSignature = [ReportSize]byte(raw), [64]byte(raw[ReportSize:])
	n := int(binary.LittleEndian.Uint16(raw[qeFixed:]))
	raw = raw[qeFixed+2:]
	if len(raw) < n+wrapper {
		return fmt.Errorf("%w: QE authentication data of %d bytes", ErrLength, n)
	}
	a.QEAuthData = bytes.Clone(raw[:n])
	a.CertType, a.CertData, err = certification(raw[n:])
	a.CertData = bytes.Clone(a.CertData)
	return err
}

// certification decodes certification data that fills the whole of raw.
func certification(raw []byte) (kind uint16, data []byte, err error) {
	kind, data = binary.LittleEndian.Uint16(raw), raw[wrapper:]
	if size := binary.LittleEndian.Uint32(raw[2:]); uint64(size) != uint64(len(data)) {
		return 0, nil, fmt.Errorf("%w: certification data declares %d bytes, but %d are present", ErrLength, size, len(data))
	}
	return kind, data, nil
}

// qeSize is the least size of the QE report with what is around it.
func qeSize(version uint16) int {
	if version == Version3 {
		return minQE
	}
	return wrapper + minQE
}

// Append appends the encoding of a with its length before it: the exact inverse of Parse.
func (a *Auth) Append(b []byte, version uint16) []byte {
	variable := len(a.QEAuthData) + len(a.CertData)
	b = binary.LittleEndian.AppendUint32(b, uint32(128+qeSize(version)+variable))
	b = append(b, a.Signature[:]...)
	b = append(b, a.AttestationKey[:]...)
	if version != Version3 {
		b = binary.LittleEndian.AppendUint16(b, certTypeQEReport)
		b = binary.LittleEndian.AppendUint32(b, uint32(minQE+variable))
	}
	b = append(b, a.QEReport[:]...)
	b = append(b, a.QEReportSignature[:]...)
	b = binary.LittleEndian.AppendUint16(b, uint16(len(a.QEAuthData)))
	b = append(b, a.QEAuthData...)
	b = binary.LittleEndian.AppendUint16(b, a.CertType)
	b = binary.LittleEndian.AppendUint32(b, uint32(len(a.CertData)))
	return append(b, a.CertData...)
}
