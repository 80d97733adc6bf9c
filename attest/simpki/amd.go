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
	"github.com/claviger/claviger/attest/azure"
	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/attest/tdx"
)

// The simulated AMD signs below the same root key as the simulated Intel, with keys on curves where AMD has RSA.

// amdCPU is the processor of simulated machines of AMD's, unless their configuration asks for Milan.
var amdCPU = snp.CPU{Family: 0x19, Model: 0x11, Stepping: 1}

const (
	amdProduct      = snp.Genoa
	amdIssuerSerial = 0x020002
	amdMitigations  = 0x3FF
)

// processor is that of the machine's SEV-SNP guests.
func (m *Platform) processor() (snp.Product, *snp.CPU) {
	if m.milan {
		return snp.Milan, &snp.CPU{Family: 0x19, Model: 1, Stepping: 1}
	}
	return amdProduct, new(amdCPU)
}

// signingKey is the kind of key that signs the machine's reports.
func (m *Platform) signingKey() snp.SigningKey {
	if m.provider != "" {
		return snp.VLEK
	}
	return snp.VCEK
}

// amdIssuer makes the ASK, or for a VLEK the ASVK. It is made anew each time: the same key, the same bytes.
func (p *PKI) amdIssuer(product snp.Product, signing snp.SigningKey) (authority, error) {
	name := "SEV-" + string(product)
	if signing == snp.VLEK {
		name = "SEV-VLEK-" + string(product)
	}
	key, err := p.key("authority", name)
	if err != nil {
		return authority{}, err
	}
	template := p.amdTemplate(name, amdIssuerSerial)
	template.IsCA, template.KeyUsage = true, x509.KeyUsageCertSign
	cert, err := certify(p.amdRoot(product), template, &key.PublicKey)
	return authority{key: key, cert: cert}, err
}

// amdRoot is the root key under the name that AMD gives its own. Its key id, which is in all that it signs, is the whole key: AMD's evidence
// has no root certificate, and a verifier that knows only the hash of a simulated root finds the key there.
func (p *PKI) amdRoot(product snp.Product) *authority {
	id, err := p.root.key.PublicKey.Bytes()
	if err != nil {
		id = p.root.cert.SubjectKeyId // not reached: the key is on P-256
	}
	return &authority{key: p.root.key, cert: &x509.Certificate{
		Subject: amdName("ARK-" + string(product)), PublicKey: &p.root.key.PublicKey,
		SubjectKeyId: id, KeyUsage: x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
	}}
}

func amdName(common string) pkix.Name {
	return pkix.Name{CommonName: common, Organization: []string{"Claviger Simulation"}, OrganizationalUnit: []string{"Engineering"}}
}

func (p *PKI) amdTemplate(name string, serial int64) *x509.Certificate {
	from := p.birth.Add(-past)
	return &x509.Certificate{
		SerialNumber: big.NewInt(serial), Subject: amdName(name), NotBefore: from, NotAfter: from.Add(leafLife),
		BasicConstraintsValid: true, SignatureAlgorithm: x509.ECDSAWithSHA256,
	}
}

// amdTCB is the firmware of the machine: what AMD's bulletins demand, or a version that lacks all of them.
func (m *Platform) amdTCB() snp.TCB {
	product, cpu := m.processor()
	c := snp.MinimumOf(product, cpu)
	c.BootLoader = 10
	if m.amdOld {
		c.SNP = 0x16
	}
	return c.TCB(product)
}

func (m *Platform) chipID() (id snp.ChipID, err error) {
	if m.provider != "" {
		return id, nil
	}
	raw, err := m.pki.derive(len(id), "chip", m.name)
	copy(id[:], raw)
	return id, err
}

// vcek is the key of the chip or of the provider at the machine's firmware, with its certificate.
func (m *Platform) vcek(issuer *authority) (*ecdsa.PrivateKey, []byte, error) {
	tcb := m.amdTCB()
	secret, err := m.pki.derive(48, "vcek", m.name, string(tcb[:]))
	if err != nil {
		return nil, nil, err
	}
	key, err := keygen.ECDSA(elliptic.P384(), secret)
	if err != nil {
		return nil, nil, err
	}
	chip, err := m.chipID()
	if err != nil {
		return nil, nil, err
	}
	product, _ := m.processor()
	c := tcb.Components(product)
	template := m.pki.amdTemplate("SEV-"+m.signingKey().String(), 0)
	add := func(value any, arc ...int) {
		var raw []byte
		if raw, err = asn1.Marshal(value); err == nil {
			template.ExtraExtensions = append(template.ExtraExtensions, pkix.Extension{Id: append(asn1.ObjectIdentifier{1, 3, 6, 1, 4, 1, 3704, 1}, arc...), Value: raw})
		}
	}
	add(0, 1)
	add(asn1.RawValue{Tag: asn1.TagIA5String, Bytes: []byte(product)}, 2)
	for arc, n := range []uint8{1: c.BootLoader, 2: c.TEE, 3: c.SNP, 4: 0, 5: 0, 6: 0, 7: 0, 8: c.Microcode} {
		if arc > 0 {
			add(int(n), 3, arc)
		}
	}
	if m.provider != "" {
		add(asn1.RawValue{Tag: asn1.TagIA5String, Bytes: []byte(m.provider)}, 5)
	} else {
		template.ExtraExtensions = append(template.ExtraExtensions, pkix.Extension{Id: asn1.ObjectIdentifier{1, 3, 6, 1, 4, 1, 3704, 1, 4}, Value: chip[:]})
	}
	if err != nil {
		return nil, nil, err
	}
	der, err := x509.CreateCertificate(nil, template, issuer.cert, &key.PublicKey, issuer.key)
	return key, der, err
}

// signSNP completes the report with what the machine says about itself, and signs it.
func (m *Platform) signSNP(r snp.Report) (raw []byte, e snp.Endorsement, err error) {
	product, cpu := m.processor()
	issuer, err := m.pki.amdIssuer(product, m.signingKey())
	if err != nil {
		return nil, e, err
	}
	key, leaf, err := m.vcek(&issuer)
	if err != nil {
		return nil, e, err
	}
	if r.ChipID, err = m.chipID(); err != nil {
		return nil, e, err
	}
	r.Version, r.SigningKey, r.CPU = 5, m.signingKey(), cpu
	r.PlatformInfo |= snp.PlatformAliasCheck
	if r.Mitigations == nil {
		r.Mitigations = &snp.Mitigations{Launch: amdMitigations, Current: amdMitigations}
	}
	r.Policy |= 1<<17 | snp.PolicySMT
	r.ReportedTCB = m.amdTCB()
	r.CurrentTCB, r.CommittedTCB = r.ReportedTCB, r.ReportedTCB
	if r.LaunchTCB == (snp.TCB{}) { // else the firmware was updated since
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

// AMDChain returns what AMD's service gives as cert_chain: the ASK, then the root, in PEM.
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

// QuoteSNP returns evidence of an SEV-SNP guest. Of the report the machine fills in what it knows: version, processor, firmware,
// alias check, chip and signature, and the mitigations if the report has none.
func (m *Platform) QuoteSNP(r snp.Report) ([]byte, error) {
	raw, e, err := m.signSNP(r)
	if err != nil {
		return nil, fmt.Errorf("simpki: SNP report: %w", err)
	}
	return attest.SNPEvidence(raw, e.Leaf, e.Issuer)
}

// amdCollateral is the revocation list of AMD's root key, issued at the start of at's UTC day.
func (p *PKI) amdCollateral(ca CA, at time.Time) (*attest.Collateral, error) {
	product := amdProduct
	if ca == CA(snp.Milan) {
		product = snp.Milan
	}
	issued := at.UTC().Truncate(day)
	if issued.Before(p.birth.Add(-past)) || at.After(p.birth.Add(-past+leafLife)) {
		return nil, fmt.Errorf("%w: collateral of %s", ErrTime, at.UTC().Format(timeFormat))
	}
	list, err := crl(*p.amdRoot(product), amdIssuerName, issued, collateralLife, p.until(at))
	return &attest.Collateral{AMDCRL: list}, err
}

// amdIssuerName names AMD's root in a script.
const amdIssuerName = "amd"

// RevokeAMD puts the certificate that vouches for chips of AMD's on the root's list from the instant at on.
func (p *PKI) RevokeAMD(at time.Time) {
	p.revoke(revocation{amdIssuerName, big.NewInt(amdIssuerSerial), at})
}

// AzureVM is what a simulated confidential VM on Azure has booted.
type AzureVM struct {
	PCRs [azure.PCRs][32]byte // of the virtual TPM, SHA-256
	// Hardware is the report of the paravisor: of an SNP guest, or of a TD. Its report data are filled in.
	SNP *snp.Report
	TD  *tdx.Body

	StatelessTPM bool     // the paravisor says that the TPM has no state from the host; otherwise it says nothing
	UserData     [64]byte // what the guest gave the paravisor: see attest.AzureUserData
}

// Paravisor is what Azure's paravisor and the host's services give a VM.
type Paravisor struct {
	Report       []byte // the HCL report, which vouches for the attestation key
	Leaf, Issuer []byte // on SEV-SNP: the certificates of the chip's key
	TDReport     []byte // on TDX: the TDREPORT inside the HCL report
	TDQuote      []byte // on TDX: its quote
}

// Paravisor plays Azure's paravisor below a VM whose virtual TPM has this attestation key. Exactly one of vm.SNP and vm.TD is set.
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
	kind, hardware := uint32(2), make([]byte, snp.ReportSize)
	if vm.SNP != nil {
		r := *vm.SNP
		r.ReportData = bound
		raw, e, err := m.signSNP(r)
		if err != nil {
			return p, err
		}
		p.Leaf, p.Issuer = e.Leaf, e.Issuer
		copy(hardware, raw)
	} else {
		body := *vm.TD
		body.ReportData = bound
		if p.TDQuote, err = m.QuoteTDX(body); err != nil {
			return p, err
		}
		const quoted, reported, size = 48 + 120, 512, 400 // ATTRIBUTES to RTMR3, in a quote and in a TDREPORT_STRUCT
		copy(hardware[reported:], p.TDQuote[quoted:quoted+size])
		copy(hardware[128:], bound[:]) // REPORTDATA
		p.TDReport = hardware[:azure.TDReportSize]
		kind = 4
	}
	p.Report = hclReport(kind, hardware, runtime)
	return p, nil
}

// AK is the attestation key of all virtual TPMs that this package plays.
func (p *PKI) AK() (*rsa.PrivateKey, error) { return p.ak() }

// QuoteAzure returns evidence of a VM on Azure over reportData. Exactly one of vm.SNP and vm.TD is set.
func (m *Platform) QuoteAzure(vm AzureVM, reportData [64]byte) ([]byte, error) {
	ak, err := m.pki.ak()
	if err != nil {
		return nil, err
	}
	below, err := m.Paravisor(vm, &ak.PublicKey)
	if err != nil {
		return nil, err
	}
	challenge := attest.AzureChallenge(reportData)
	message, signature, err := QuotePCRs(ak, vm.PCRs, challenge[:])
	if err != nil {
		return nil, err
	}
	return attest.AzureEvidence(attest.AzureParts{
		HCLReport: below.Report, Message: message, Signature: signature, PCRs: vm.PCRs, ReportData: reportData,
		Leaf: below.Leaf, Issuer: below.Issuer, TDQuote: below.TDQuote,
	})
}

// QuotePCRs plays TPM2_Quote over all PCRs of the SHA-256 bank: the message and its signature.
func QuotePCRs(ak *rsa.PrivateKey, pcrs [azure.PCRs][32]byte, challenge []byte) (message, signature []byte, err error) {
	message = tpmQuote(pcrs, challenge)
	digest := sha256.Sum256(message)
	signature, err = rsa.SignPKCS1v15(nil, ak, crypto.SHA256, digest[:])
	return message, signature, err
}

// hclReport puts a report of the paravisor together: see package azure for the layout.
func hclReport(kind uint32, hardware []byte, runtime string) []byte {
	le := binary.LittleEndian
	size := uint32(len(runtime))
	b := append([]byte("HCLA"), make([]byte, 28)...)
	le.PutUint32(b[4:], 2)
	le.PutUint32(b[8:], uint32(len(hardware))+32+20+size)
	le.PutUint32(b[12:], 2)
	b = append(b, hardware...)
	for _, n := range []uint32{size + 20, 1, kind, 1, size} {
		b = le.AppendUint32(b, n)
	}
	return append(b, runtime...)
}

// tpmQuote is a TPMS_ATTEST over all PCRs of the SHA-256 bank.
func tpmQuote(pcrs [azure.PCRs][32]byte, extra []byte) []byte {
	be := binary.BigEndian
	b := be.AppendUint32(nil, 0xFF544347)
	b = be.AppendUint16(b, 0x8018)
	b = be.AppendUint16(b, 34)
	b = append(b, make([]byte, 34)...) // the signer's name
	b = be.AppendUint16(b, uint16(len(extra)))
	b = append(b, extra...)
	b = append(b, make([]byte, 8+4+4+1+8)...) // clock, resets, restarts, safe, firmware
	b = be.AppendUint32(b, 1)
	b = be.AppendUint16(b, uint16(azure.SHA256))
	b = append(b, 3, 0xFF, 0xFF, 0xFF)
	h := sha256.New()
	for _, value := range pcrs {
		h.Write(value[:])
	}
	b = be.AppendUint16(b, sha256.Size)
	return h.Sum(b)
}
