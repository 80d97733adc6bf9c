package simpki

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/sha512"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/base64"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"math/big"
	"time"

	"filippo.io/keygen"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/attest/tdx"
	"github.com/claviger/claviger/internal/azure"
)

// The simulated AMD signs under the same root key as the simulated Intel. It uses ECDSA keys where the real AMD uses RSA.

// amdCPU is the processor of a simulated AMD machine, unless its configuration asks for Milan.
var amdCPU = snp.CPU{Family: 0x19, Model: 0x11, Stepping: 1}

const (
	amdProduct      = snp.Genoa
	amdIssuerSerial = 0x020002
	amdMitigations  = 0x3FF
)

// amdProcessor returns the product and processor that the machine's SEV-SNP guests run on.
func (m *Platform) amdProcessor() (snp.Product, *snp.CPU) {
	if m.milan {
		return snp.Milan, &snp.CPU{Family: 0x19, Model: 1, Stepping: 1}
	}
	return amdProduct, new(amdCPU)
}

// signingKey returns the kind of key that signs the machine's reports.
func (m *Platform) signingKey() snp.SigningKey {
	if m.provider != "" {
		return snp.VLEK
	}
	return snp.VCEK
}

// amdIssuer returns the intermediate CA: the ASK, which issues VCEKs, or the ASVK, which issues VLEKs. The result is not
// cached, because each call produces the same key and certificate.
func (p *PKI) amdIssuer(product snp.Product, signing snp.SigningKey) (authority, error) {
	name := "SEV-" + string(product)
	if signing == snp.VLEK {
		name = "SEV-VLEK-" + string(product)
	}
	key, err := p.deriveKey("authority", name)
	if err != nil {
		return authority{}, err
	}
	template := p.amdTemplate(name, amdIssuerSerial)
	template.IsCA = true
	template.KeyUsage = x509.KeyUsageCertSign
	cert, err := signCertificate(p.amdRoot(product), template, &key.PublicKey)
	return authority{key: key, cert: cert}, err
}

// amdRoot returns the PKI's root key under the name of AMD's root (ARK). The key ID, which appears in everything that the
// root signs, is the whole public key. AMD's evidence contains no root certificate, so a verifier that knows only the hash
// of a simulated root reads the key from that ID.
func (p *PKI) amdRoot(product snp.Product) *authority {
	id, err := p.root.key.PublicKey.Bytes()
	if err != nil {
		id = p.root.cert.SubjectKeyId // not reached: the key is on P-256
	}
	return &authority{key: p.root.key, cert: &x509.Certificate{
		Subject:      amdName("ARK-" + string(product)),
		PublicKey:    &p.root.key.PublicKey,
		SubjectKeyId: id,
		KeyUsage:     x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
	}}
}

func amdName(common string) pkix.Name {
	return pkix.Name{CommonName: common, Organization: []string{"Claviger Simulation"}, OrganizationalUnit: []string{"Engineering"}}
}

func (p *PKI) amdTemplate(name string, serial int64) *x509.Certificate {
	from := p.created.Add(-backdate)
	return &x509.Certificate{
		SerialNumber:          big.NewInt(serial),
		Subject:               amdName(name),
		NotBefore:             from,
		NotAfter:              from.Add(leafLife),
		BasicConstraintsValid: true,
		SignatureAlgorithm:    x509.ECDSAWithSHA256,
	}
}

// amdTCB returns the machine's firmware versions: the minimum that AMD's security bulletins require, or for an outdated
// machine an SNP firmware that predates all of them.
func (m *Platform) amdTCB() snp.TCB {
	product, cpu := m.amdProcessor()
	c := snp.MinimumOf(product, cpu)
	c.BootLoader = 10
	if m.amdOld {
		c.SNP = 0x16
	}
	return c.TCB(product)
}

// chipID returns the ID of the machine's chip. It is zero if a provider's key signs the reports.
func (m *Platform) chipID() (id snp.ChipID, err error) {
	if m.provider != "" {
		return id, nil
	}
	raw, err := m.pki.deriveBytes(len(id), "chip", m.name)
	copy(id[:], raw)
	return id, err
}

// endorsementKey returns the key that signs reports at the machine's firmware versions, and its certificate in DER. It is
// the chip's key (VCEK), or the provider's (VLEK).
func (m *Platform) endorsementKey(issuer *authority) (*ecdsa.PrivateKey, []byte, error) {
	tcb := m.amdTCB()
	secret, err := m.pki.deriveBytes(48, "vcek", m.name, string(tcb[:]))
	if err != nil {
		return nil, nil, err
	}
	key, err := keygen.ECDSA(elliptic.P384(), secret)
	if err != nil {
		return nil, nil, err
	}
	template := m.pki.amdTemplate("SEV-"+m.signingKey().String(), 0) // the serial number is always 0
	template.ExtraExtensions, err = m.endorsementExtensions(tcb)
	if err != nil {
		return nil, nil, err
	}
	der, err := x509.CreateCertificate(nil, template, issuer.cert, &key.PublicKey, issuer.key)
	return key, der, err
}

// amdOID returns an identifier under AMD's arc for SEV, 1.3.6.1.4.1.3704.1.
func amdOID(tail ...int) asn1.ObjectIdentifier {
	return append(asn1.ObjectIdentifier{1, 3, 6, 1, 4, 1, 3704, 1}, tail...)
}

// endorsementExtensions returns the extensions in which a VCEK or VLEK certificate states the product, the firmware
// versions, and the chip or the provider.
func (m *Platform) endorsementExtensions(tcb snp.TCB) ([]pkix.Extension, error) {
	chip, err := m.chipID()
	if err != nil {
		return nil, err
	}
	product, _ := m.amdProcessor()
	c := tcb.Components(product)
	attributes := []attribute{
		{amdOID(1), 0}, // version of the structure
		{amdOID(2), asn1.RawValue{Tag: asn1.TagIA5String, Bytes: []byte(product)}},
		{amdOID(3, 1), int(c.BootLoader)},
		{amdOID(3, 2), int(c.TEE)},
		{amdOID(3, 3), int(c.SNP)},
		{amdOID(3, 4), 0}, // 4 to 7 are reserved
		{amdOID(3, 5), 0},
		{amdOID(3, 6), 0},
		{amdOID(3, 7), 0},
		{amdOID(3, 8), int(c.Microcode)},
	}
	if m.provider != "" {
		attributes = append(attributes, attribute{amdOID(5), asn1.RawValue{Tag: asn1.TagIA5String, Bytes: []byte(m.provider)}})
	}

	var extensions []pkix.Extension
	for _, a := range attributes {
		raw, err := asn1.Marshal(a.Value)
		if err != nil {
			return nil, err
		}
		extensions = append(extensions, pkix.Extension{Id: a.ID, Value: raw})
	}
	if m.provider == "" { // the chip ID is stored as raw bytes, without an ASN.1 encoding
		extensions = append(extensions, pkix.Extension{Id: amdOID(4), Value: chip[:]})
	}
	return extensions, nil
}

// signSNP fills in the fields of the report that describe the machine, and signs it.
func (m *Platform) signSNP(r snp.Report) (raw []byte, e snp.Endorsement, err error) {
	product, cpu := m.amdProcessor()
	issuer, err := m.pki.amdIssuer(product, m.signingKey())
	if err != nil {
		return nil, e, err
	}
	key, leaf, err := m.endorsementKey(&issuer)
	if err != nil {
		return nil, e, err
	}
	r.ChipID, err = m.chipID()
	if err != nil {
		return nil, e, err
	}

	r.Version = 5
	r.SigningKey = m.signingKey()
	r.CPU = cpu
	r.PlatformInfo |= snp.PlatformAliasCheck
	if r.Mitigations == nil {
		r.Mitigations = &snp.Mitigations{Launch: amdMitigations, Current: amdMitigations}
	}
	const policyReservedOne = 1 << 17 // must be set in every guest policy
	r.Policy |= policyReservedOne | snp.PolicySMT
	r.ReportedTCB = m.amdTCB()
	r.CurrentTCB = r.ReportedTCB
	r.CommittedTCB = r.ReportedTCB
	if r.LaunchTCB == (snp.TCB{}) { // a caller sets it to simulate a firmware update since the launch
		r.LaunchTCB = r.ReportedTCB
	}
	r.CurrentFirmware = snp.Firmware{Major: 1, Minor: 55, Build: 40}
	r.CommittedFirmware = r.CurrentFirmware

	digest := sha512.Sum384(r.AppendSigned(nil))
	der, err := key.Sign(nil, digest[:], crypto.SHA384)
	if err != nil {
		return nil, e, err
	}
	var rs struct{ R, S *big.Int }
	if _, err := asn1.Unmarshal(der, &rs); err != nil {
		return nil, e, err
	}
	rs.R.FillBytes(r.R[:])
	rs.S.FillBytes(r.S[:])
	return r.Append(nil), snp.Endorsement{Leaf: leaf, Issuer: issuer.cert.Raw}, nil
}

// AMDChain returns what AMD's service serves as cert_chain: the ASK and then the root, in PEM.
func (p *PKI) AMDChain() ([]byte, error) {
	issuer, err := p.amdIssuer(amdProduct, snp.VCEK)
	if err != nil {
		return nil, err
	}
	return pemOf(issuer.cert, p.root.cert), nil
}

// ReportSNP returns the bare report of an SEV-SNP guest, with the certificate of the chip's key (VCEK) in DER.
func (m *Platform) ReportSNP(r snp.Report) (report, vcek []byte, err error) {
	raw, e, err := m.signSNP(r)
	return raw, e.Leaf, err
}

// QuoteSNP returns evidence of an SEV-SNP guest. The machine fills in the report's version, processor, firmware, alias
// check, chip ID and signature, and also the mitigations if the report has none.
func (m *Platform) QuoteSNP(r snp.Report) ([]byte, error) {
	raw, e, err := m.signSNP(r)
	if err != nil {
		return nil, fmt.Errorf("simpki: SNP report: %w", err)
	}
	return attest.SNPEvidence(raw, e.Leaf, e.Issuer)
}

// amdCollateral returns the revocation list of AMD's root key, issued at the start of the UTC day of the given time.
func (p *PKI) amdCollateral(ca CA, at time.Time) (*attest.Collateral, error) {
	product := amdProduct
	if ca == CA(snp.Milan) {
		product = snp.Milan
	}
	issued := at.UTC().Truncate(day)
	if issued.Before(p.created.Add(-backdate)) || at.After(p.created.Add(-backdate+leafLife)) {
		return nil, fmt.Errorf("%w: collateral of %s", ErrTime, at.UTC().Format(timeFormat))
	}
	list, err := issueCRL(*p.amdRoot(product), amdRootIssuer, issued, collateralLife, p.eventsUntil(at))
	return &attest.Collateral{AMDCRL: list}, err
}

// amdRootIssuer identifies AMD's root as the issuer of a revocation.
const amdRootIssuer = "amd"

// RevokeAMD puts the intermediate certificate (ASK) on the revocation list of AMD's root, from the given time on.
func (p *PKI) RevokeAMD(at time.Time) {
	p.revoke(revocation{amdRootIssuer, big.NewInt(amdIssuerSerial), at})
}

// AzureVM is what a simulated confidential VM on Azure has booted.
type AzureVM struct {
	PCRs [azure.PCRs][32]byte // of the virtual TPM, SHA-256
	// Either SNP or TD is the paravisor's hardware report. The simulator fills in its report data.
	SNP *snp.Report
	TD  *tdx.Body

	StatelessTPM bool     // if true, the paravisor states that the TPM has no state from the host; otherwise it states nothing
	UserData     [64]byte // what the guest gave the paravisor: see attest.AzureUserData
}

// Paravisor holds what a VM obtains from Azure's paravisor and from the host's services.
type Paravisor struct {
	Report       []byte // the HCL report, which binds the attestation key
	Leaf, Issuer []byte // on SEV-SNP: the certificates of the chip's key
	TDReport     []byte // on TDX: the TDREPORT inside the HCL report
	TDQuote      []byte // on TDX: its quote
}

// Paravisor simulates Azure's paravisor for a VM whose virtual TPM has the attestation key ak. Exactly one of vm.SNP and
// vm.TD must be set.
func (m *Platform) Paravisor(vm AzureVM, ak *rsa.PublicKey) (p Paravisor, err error) {
	var state string
	if vm.StatelessTPM {
		state = `,"tpm-persisted":false`
	}
	runtime := fmt.Sprintf(`{"keys":[{"kid":"HCLAkPub","key_ops":["sign"],"kty":"RSA","e":"AQAB","n":%q}],`+
		`"vm-configuration":{"console-enabled":true,"secure-boot":true,"tpm-enabled":true%s},"user-data":"%s"}`,
		base64.RawURLEncoding.EncodeToString(ak.N.Bytes()), state, hex.EncodeToString(vm.UserData[:]))
	digest := sha256.Sum256([]byte(runtime))
	var bound [64]byte
	copy(bound[:], digest[:])

	kind := uint32(hclTypeSNP)
	hardware := make([]byte, snp.ReportSize)
	if vm.SNP != nil {
		r := *vm.SNP
		r.ReportData = bound
		raw, e, err := m.signSNP(r)
		if err != nil {
			return p, err
		}
		p.Leaf = e.Leaf
		p.Issuer = e.Issuer
		copy(hardware, raw)
	} else {
		body := *vm.TD
		body.ReportData = bound
		p.TDQuote, err = m.QuoteTDX(body)
		if err != nil {
			return p, err
		}
		// Build the TDREPORT_STRUCT from the quote. The fields from ATTRIBUTES to RTMR3 have the same layout in both.
		const (
			offsetInQuote  = 48 + 120 // the quote's header, and the fields of its body before ATTRIBUTES
			offsetInReport = 512
			size           = 400
		)
		copy(hardware[offsetInReport:], p.TDQuote[offsetInQuote:offsetInQuote+size])
		copy(hardware[128:], bound[:]) // REPORTDATA
		p.TDReport = hardware[:azure.TDReportSize]
		kind = hclTypeTDX
	}
	p.Report = hclReport(kind, hardware, runtime)
	return p, nil
}

// AK returns the attestation key that all simulated virtual TPMs share.
func (p *PKI) AK() (*rsa.PrivateKey, error) { return p.ak() }

// QuoteAzure returns evidence of a VM on Azure over reportData. Exactly one of vm.SNP and vm.TD is set.
func (m *Platform) QuoteAzure(vm AzureVM, reportData [64]byte) ([]byte, error) {
	ak, err := m.pki.ak()
	if err != nil {
		return nil, err
	}
	paravisor, err := m.Paravisor(vm, &ak.PublicKey)
	if err != nil {
		return nil, err
	}
	challenge := attest.AzureChallenge(reportData)
	message, signature, err := QuotePCRs(ak, vm.PCRs, challenge[:])
	if err != nil {
		return nil, err
	}
	return attest.AzureEvidence(attest.AzureParts{
		HCLReport:  paravisor.Report,
		Message:    message,
		Signature:  signature,
		PCRs:       vm.PCRs,
		ReportData: reportData,
		Leaf:       paravisor.Leaf,
		Issuer:     paravisor.Issuer,
		TDQuote:    paravisor.TDQuote,
	})
}

// QuotePCRs simulates TPM2_Quote over all PCRs of the SHA-256 bank. It returns the message and its signature.
func QuotePCRs(ak *rsa.PrivateKey, pcrs [azure.PCRs][32]byte, challenge []byte) (message, signature []byte, err error) {
	message = tpmQuote(pcrs, challenge)
	digest := sha256.Sum256(message)
	signature, err = rsa.SignPKCS1v15(nil, ak, crypto.SHA256, digest[:])
	return message, signature, err
}

// Types of the hardware report inside an HCL report.
const (
	hclTypeSNP = 2
	hclTypeTDX = 4
)

// hclReport encodes the paravisor's report. Package azure describes the layout.
func hclReport(kind uint32, hardware []byte, runtime string) []byte {
	const headerSize, runtimeHeaderSize = 32, 20
	le := binary.LittleEndian
	size := uint32(len(runtime))
	b := make([]byte, headerSize)
	copy(b, "HCLA")
	le.PutUint32(b[4:], 2)                                                       // version
	le.PutUint32(b[8:], headerSize+uint32(len(hardware))+runtimeHeaderSize+size) // total size
	le.PutUint32(b[12:], 2)                                                      // request type
	b = append(b, hardware...)
	// The header of the runtime data: total size, version, report type, hash type (SHA-256), and size of the JSON.
	for _, n := range []uint32{size + runtimeHeaderSize, 1, kind, 1, size} {
		b = le.AppendUint32(b, n)
	}
	return append(b, runtime...)
}

// tpmQuote encodes a TPMS_ATTEST structure over all PCRs of the SHA-256 bank.
func tpmQuote(pcrs [azure.PCRs][32]byte, extra []byte) []byte {
	be := binary.BigEndian
	b := be.AppendUint32(nil, 0xFF544347) // TPM_GENERATED_VALUE
	b = be.AppendUint16(b, 0x8018)        // TPM_ST_ATTEST_QUOTE
	b = be.AppendUint16(b, 34)            // the size of the signer's name
	b = append(b, make([]byte, 34)...)    // the signer's name
	b = be.AppendUint16(b, uint16(len(extra)))
	b = append(b, extra...)
	b = append(b, make([]byte, 8+4+4+1+8)...) // clock, resets, restarts, safe, firmware
	b = be.AppendUint32(b, 1)                 // one PCR selection
	b = be.AppendUint16(b, uint16(azure.SHA256))
	b = append(b, 3, 0xFF, 0xFF, 0xFF) // a bitmap of 3 bytes that selects all PCRs
	h := sha256.New()
	for _, value := range pcrs {
		h.Write(value[:])
	}
	b = be.AppendUint16(b, sha256.Size)
	return h.Sum(b)
}
