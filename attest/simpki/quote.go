package simpki

import (
	"crypto/ecdsa"
	"crypto/sha256"
	"crypto/sha512"

	"github.com/claviger/claviger/attest/sgx"
	"github.com/claviger/claviger/attest/tdx"
)

// intelQEVendor is the QE vendor ID of Intel's quoting enclaves; verifiers compare it.
var intelQEVendor = [16]byte{
	0x93, 0x9a, 0x72, 0x33, 0xf7, 0x9c, 0x4c, 0xa9, 0x94, 0x0a, 0x0d, 0xb3, 0x95, 0x7f, 0x06, 0x07,
}

// quotingEnclave describes one of Intel's two quoting enclaves: the QE for SGX, or the TD QE for TDX.
type quotingEnclave struct {
	id        string // of its identity in collateral
	productID uint16
}

var (
	qe   = quotingEnclave{"QE", 1}
	tdQE = quotingEnclave{"TD_QE", 2}
)

// mrSigner returns the MRSIGNER of the quoting enclave. It need not be Intel's, because verifiers take the expected value
// from the QE identity in the collateral.
func (e quotingEnclave) mrSigner() [32]byte {
	return sha256.Sum256([]byte(seedLabel + "/signer/" + e.id))
}

// qeAttributes are the attributes of the quoting enclaves: initialised, 64-bit, and with access to the provisioning key.
// The QE identity's mask ignores the 64-bit flag.
var qeAttributes = [16]byte{0: 0x15, 8: 0xe7} // the flags are at byte 0, and XFRM at byte 8

// attestationKey is the part of a quote that does not depend on the quoted report: the attestation key, the quoting
// enclave's report that binds this key, and the PCK key's signature over that report.
type attestationKey struct {
	key             *ecdsa.PrivateKey
	public          [64]byte
	report          [sgx.ReportSize]byte
	reportSignature [64]byte
	authData        []byte // shared between quotes, and never modified
}

// QuoteSGX returns a version 3 quote over report. It overwrites CPUSVN with the platform's value. Everything else is signed
// as given, including the debug attribute and the reserved bytes.
func (m *Platform) QuoteSGX(report sgx.Report) ([]byte, error) {
	return m.quoteSGX(sgx.Version, report)
}

// QuoteSGX5 is like QuoteSGX, but returns a version 5 quote with body type 1.
func (m *Platform) QuoteSGX5(report sgx.Report) ([]byte, error) {
	return m.quoteSGX(sgx.Version5, report)
}

func (m *Platform) quoteSGX(version uint16, report sgx.Report) ([]byte, error) {
	report.CPUSVN = m.versions.sgxComponents()
	q := sgx.Quote{
		Header: sgx.Header{
			Version:            version,
			AttestationKeyType: sgx.KeyTypeECDSAP256,
			TEEType:            sgx.TEEType,
			QESVN:              uint16(m.qeSVN),
			PCESVN:             pceSVN,
			QEVendorID:         intelQEVendor,
		},
		Report: report,
	}
	id, err := m.pki.deriveBytes(16, "qe id", m.name)
	if err != nil {
		return nil, err
	}
	copy(q.Header.UserData[:], id)

	ak, err := m.qe()
	if err != nil {
		return nil, err
	}
	q.Auth = sgx.Auth{
		AttestationKey:    ak.public,
		QEReport:          ak.report,
		QEReportSignature: ak.reportSignature,
		QEAuthData:        ak.authData,
		CertType:          sgx.CertTypePCKChain,
		CertData:          append(m.Chain(), 0), // Intel's QE ends the PEM in NUL
	}
	q.Auth.Signature, err = sign(ak.key, q.AppendSigned(nil))
	if err != nil {
		return nil, err
	}
	return q.Append(nil), nil
}

// QuoteTDX returns a version 4 quote over body. It overwrites TEE_TCB_SVN, MRSEAM, MRSIGNERSEAM and the SEAM attributes
// with the platform's values. Everything else is signed as given.
func (m *Platform) QuoteTDX(body tdx.Body) ([]byte, error) {
	return m.quoteTDX(tdx.Quote{Header: tdx.Header{Version: tdx.Version4}, Body: body})
}

// QuoteTDX5 is like QuoteTDX, but returns a version 5 quote. If body15 is nil, the quote has a TDX 1.0 body (type 2).
// Otherwise it has a TDX 1.5 body (type 3), in which TEE_TCB_SVN_2 is overwritten. If body15Ex is also set, it has an
// extended TDX 1.5 body (type 4).
func (m *Platform) QuoteTDX5(body tdx.Body, body15 *tdx.Body15, body15Ex *tdx.Body15Ex) ([]byte, error) {
	q := tdx.Quote{Header: tdx.Header{Version: tdx.Version5}, Body: body, BodyType: tdx.BodyTD10}
	if body15 != nil {
		q.BodyType = tdx.BodyTD15
		q.Body15 = new(*body15)
		q.Body15.TEETCBSVN2 = m.versions.tdxComponents(m.moduleNow, m.moduleMajor)
		if body15Ex != nil {
			q.BodyType = tdx.BodyTD15Ex
			q.Body15Ex = body15Ex
		}
	}
	return m.quoteTDX(q)
}

// quoteTDX completes and signs q.
func (m *Platform) quoteTDX(q tdx.Quote) ([]byte, error) {
	q.Header.AttestationKeyType = tdx.KeyTypeECDSAP256
	q.Header.TEEType = tdx.TEEType
	q.Header.QEVendorID = intelQEVendor
	q.Body.TEETCBSVN = m.versions.tdxComponents(m.module, m.moduleMajor)
	q.Body.MRSEAM = sha512.Sum384([]byte{m.moduleMajor, m.module})
	q.Body.MRSignerSEAM = [48]byte{} // zero means a module signed by Intel
	q.Body.SEAMAttributes = [8]byte{}

	ak, err := m.tdQE()
	if err != nil {
		return nil, err
	}
	q.Auth = tdx.Auth{
		AttestationKey:    ak.public,
		QEReport:          ak.report,
		QEReportSignature: ak.reportSignature,
		QEAuthData:        ak.authData,
		CertType:          tdx.CertTypePCKChain,
		CertData:          m.chain,
	}
	q.Auth.Signature, err = sign(ak.key, q.AppendSigned(nil))
	if err != nil {
		return nil, err
	}
	return q.Append(nil), nil
}

// newAttestationKey derives the attestation key of a quoting enclave and certifies it. The key's hash goes into a report of
// the enclave, and the PCK key signs that report.
func (m *Platform) newAttestationKey(enclave quotingEnclave) (ak attestationKey, err error) {
	ak.key, err = m.deriveKey("attestation " + enclave.id)
	if err != nil {
		return ak, err
	}
	ak.public, err = rawPoint(&ak.key.PublicKey)
	if err != nil {
		return ak, err
	}
	ak.authData = make([]byte, 32)
	for i := range ak.authData {
		ak.authData[i] = byte(i)
	}

	report := sgx.Report{
		CPUSVN:     m.versions.sgxComponents(),
		Attributes: qeAttributes,
		MREnclave:  sha256.Sum256([]byte{m.qeSVN, byte(enclave.productID)}),
		MRSigner:   enclave.mrSigner(),
		ISVProdID:  enclave.productID,
		ISVSVN:     uint16(m.qeSVN),
	}
	bound := sha256.Sum256(append(ak.public[:], ak.authData...))
	copy(report.ReportData[:], bound[:])
	copy(ak.report[:], report.Append(nil))
	ak.reportSignature, err = sign(m.pck.key, ak.report[:])
	return ak, err
}
