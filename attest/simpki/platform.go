package simpki

import (
	"bytes"
	"cmp"
	"crypto/ecdsa"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/hex"
	"fmt"
	"sync"

	"github.com/claviger/claviger/attest"
)

// MaxName is the longest platform name in bytes.
const MaxName = 255

// DefaultFMSPC is the platform family of a PlatformConfig that names none. Intel has no such family. Its hex form contains
// no letters, because verifiers disagree on their case.
var DefaultFMSPC = [6]byte{0x51, 0x80, 0x60, 0x00, 0x00, 0x00}

// PlatformConfig describes one simulated machine.
type PlatformConfig struct {
	// Name determines the platform's identity (PPID). It has 1 to MaxName bytes. Two configurations with the same name
	// describe the same machine, for example before and after an update.
	Name string
	// FMSPC is the platform family that collateral is issued for; zero means DefaultFMSPC.
	FMSPC [6]byte
	// PCEID identifies the provisioning certification enclave in the PCK certificate. Collateral exists only for the zero
	// PCEID, so a platform with any other value has no matching collateral.
	PCEID [2]byte
	// CA issues the PCK certificate; empty means PlatformCA.
	CA CA
	// TCB is the status that the platform evaluates to under the collateral in force when it is created; empty means UpToDate.
	// Any status is allowed except those that advise a TDX relaunch; use ModuleNow for those.
	TCB attest.Status
	// Missing is the number of the latest TCB recoveries that the machine's firmware lacks. Use it for a platform that is up to
	// date today, and becomes out of date when an announced recovery comes into force.
	Missing int
	// QE and Module are the statuses of the quoting enclaves and of the TDX module: UpToDate (also if empty), OutOfDate,
	// Revoked or NotSupported.
	QE, Module attest.Status
	// ModuleNow is the status of a TDX module that has replaced the launching module (Module) while TDs kept running. Only
	// version 5 quotes with a TDX 1.5 body show it. Empty means that the module was not replaced.
	ModuleNow attest.Status
	// ModuleMajor is the major version of the TDX module, TEE_TCB_SVN[1]; 0 means 1. The collateral describes versions 1 and 3,
	// so a module of any other version is not recognised as Intel's.
	ModuleMajor byte
	// Milan gives the machine AMD's Milan processor instead of Genoa. Its revocation list is that of the CA "Milan".
	Milan bool
	// Provider names a cloud provider whose key (VLEK) signs the machine's SEV-SNP reports. The reports then have no chip ID.
	Provider string
}

// Platform is a machine with a PCK certificate, quoting enclaves and an attestation key. It does not change: after a
// TCB recovery, PKI.Platform with the same configuration returns the machine with its update installed. It is safe for
// concurrent use.
type Platform struct {
	pki      *PKI
	name     string
	fmspc    [6]byte
	pceID    [2]byte
	ca       CA
	ppid     [16]byte
	versions tcbVersions
	module   byte // the SVN of the TDX module at the launch of a TD
	qeSVN    byte

	moduleNow   byte // the SVN of the current TDX module
	moduleMajor byte
	amdOld      bool // the firmware is older than AMD's bulletins require
	milan       bool
	provider    string // if empty, the chip's own key signs
	pck         authority
	chain       []byte // PEM

	// qe and tdQE return the attestation keys of the two quoting enclaves. Each is created once, because it is the same in
	// every quote.
	qe, tdQE func() (attestationKey, error)
}

// Platform creates a machine. It fails with ErrConfig.
func (p *PKI) Platform(config PlatformConfig) (*Platform, error) {
	if len(config.Name) == 0 || len(config.Name) > MaxName {
		return nil, fmt.Errorf("%w: platform name has %d bytes, want 1 to %d", ErrConfig, len(config.Name), MaxName)
	}
	m := &Platform{
		pki:      p,
		name:     config.Name,
		fmspc:    config.FMSPC,
		pceID:    config.PCEID,
		ca:       config.CA,
		milan:    config.Milan,
		provider: config.Provider,
	}
	if m.fmspc == [6]byte{} {
		m.fmspc = DefaultFMSPC
	}
	if m.ca == "" {
		m.ca = PlatformCA
	}
	if _, ok := p.ca[m.ca]; !ok {
		return nil, fmt.Errorf("%w: no CA %.32q; use platform or processor", ErrConfig, m.ca)
	}

	ppid, err := p.deriveBytes(len(m.ppid), "ppid", m.name)
	if err != nil {
		return nil, err
	}
	copy(m.ppid[:], ppid)
	if err := m.setSVNs(config); err != nil {
		return nil, err
	}
	if err := m.issuePCK(); err != nil {
		return nil, err
	}
	m.chain = pemOf(m.pck.cert, p.ca[m.ca].cert, p.root.cert)
	m.qe = sync.OnceValues(func() (attestationKey, error) { return m.newAttestationKey(qe) })
	m.tdQE = sync.OnceValues(func() (attestationKey, error) { return m.newAttestationKey(tdQE) })
	m.amdOld = config.TCB != "" && config.TCB != attest.StatusUpToDate
	return m, nil
}

// setSVNs chooses the SVNs that evaluate to the configured statuses.
func (m *Platform) setSVNs(config PlatformConfig) (err error) {
	installedRecoveries := max(0, m.pki.recoveryCount()-config.Missing)
	m.versions, err = versionsFor(config.TCB, installedRecoveries)
	if err != nil {
		return err
	}
	m.qeSVN, err = componentSVN("quoting enclave", config.QE, qeTop, qeOld, qeRevoked, qeUnlisted)
	if err != nil {
		return err
	}
	m.module, err = componentSVN("TDX module", config.Module, moduleTop, moduleOld, moduleRevoked, moduleUnlisted)
	if err != nil {
		return err
	}
	m.moduleMajor = cmp.Or(config.ModuleMajor, moduleMajor)
	currentStatus := cmp.Or(config.ModuleNow, config.Module)
	m.moduleNow, err = componentSVN("TDX module", currentStatus, moduleTop, moduleOld, moduleRevoked, moduleUnlisted)
	return err
}

// PPID returns the platform's permanent identifier, as its PCK certificate states it.
func (m *Platform) PPID() [16]byte { return m.ppid }

// FMSPC returns the platform's family, which selects its TCB info.
func (m *Platform) FMSPC() [6]byte { return m.fmspc }

// Name returns the name from the platform's configuration.
func (m *Platform) Name() string { return m.name }

// Chain returns the PCK chain in PEM: leaf, PCK CA, root, as in a quote's certification data of type 5.
func (m *Platform) Chain() []byte { return bytes.Clone(m.chain) }

// deriveKey returns the platform's key for the given use. A PCK key belongs to one TCB level, so the SVNs are part of the
// derivation.
func (m *Platform) deriveKey(use string) (*ecdsa.PrivateKey, error) {
	comps := m.versions.sgxComponents()
	return m.pki.deriveKey("platform", use, m.name, string(m.ca), string(m.fmspc[:]), string(comps[:]))
}

// issuePCK issues the PCK certificate.
func (m *Platform) issuePCK() error {
	key, err := m.deriveKey("pck")
	if err != nil {
		return err
	}
	template, err := m.pki.certificateTemplate(leafName, &key.PublicKey, leafLife)
	if err != nil {
		return err
	}
	extension, err := m.sgxExtension()
	if err != nil {
		return err
	}
	template.CRLDistributionPoints = []string{fmt.Sprintf(pckCRLURL, m.ca)}
	template.ExtraExtensions = []pkix.Extension{{Id: sgxOID(), Value: extension}}
	issuer := m.pki.ca[m.ca]
	cert, err := signCertificate(&issuer, template, &key.PublicKey)
	m.pck = authority{key: key, cert: cert}
	return err
}

// sgxOID returns an identifier under Intel's SGX extension, 1.2.840.113741.1.13.1.
func sgxOID(tail ...int) asn1.ObjectIdentifier {
	return append(asn1.ObjectIdentifier{1, 2, 840, 113741, 1, 13, 1}, tail...)
}

// attribute is one entry of a vendor's certificate extension: an identifier, and a value to be encoded in ASN.1.
type attribute struct {
	ID    asn1.ObjectIdentifier
	Value any
}

// sgxExtension encodes the SGX extension of the PCK certificate (PCK certificate profile, section 1.3.5): PPID, TCB,
// PCEID, FMSPC, SGX type and, for the platform CA, instance and configuration.
func (m *Platform) sgxExtension() ([]byte, error) {
	comps := m.versions.sgxComponents()
	var tcb []attribute
	for i, svn := range comps {
		tcb = append(tcb, attribute{sgxOID(2, i+1), int(svn)})
	}
	tcb = append(tcb, attribute{sgxOID(2, 17), pceSVN}, attribute{sgxOID(2, 18), comps[:]}) // PCESVN and CPUSVN follow the 16 components

	sgxType := asn1.Enumerated(0) // standard
	if m.ca == PlatformCA {
		sgxType = 1 // scalable
	}
	list := []attribute{
		{sgxOID(1), m.ppid[:]},
		{sgxOID(2), tcb},
		{sgxOID(3), m.pceID[:]},
		{sgxOID(4), m.fmspc[:]},
		{sgxOID(5), sgxType},
	}
	if m.ca == PlatformCA {
		instance, err := m.pki.deriveBytes(16, "instance", m.name)
		if err != nil {
			return nil, err
		}
		configuration := []attribute{
			{sgxOID(7, 1), true},                          // dynamic platform
			{sgxOID(7, 2), false},                         // cached keys
			{sgxOID(7, 3), m.versions.configuration == 0}, // SMT enabled
		}
		list = append(list, attribute{sgxOID(6), instance}, attribute{sgxOID(7), configuration})
	}
	return asn1.Marshal(list)
}

// String returns a readable name of the platform.
func (m *Platform) String() string {
	return fmt.Sprintf("simulated platform %q (FMSPC %s)", m.name, hex.EncodeToString(m.fmspc[:]))
}
