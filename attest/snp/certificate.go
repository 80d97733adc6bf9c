package snp

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/x509"
	"encoding/asn1"
	"errors"
	"fmt"
	"slices"
	"strings"
)

// MaxCertificate and MaxCRL bound certificates and revocation lists in bytes; real ones are under 2 KiB.
const (
	MaxCertificate = 8 << 10
	MaxCRL         = 64 << 10
)

// ErrChain says that a certificate is malformed, or that AMD did not issue it for the purpose for which it is used.
var ErrChain = errors.New("the certificates do not end at AMD's root key")

// leaf is a VCEK or VLEK, as its certificate describes it.
type leaf struct {
	certificate *x509.Certificate
	key         *ecdsa.PublicKey
	kind        SigningKey
	product     Product
	tcb         TCB
	chip        []byte // VCEK only: the chip id, 8 bytes on Turin and 64 otherwise
	provider    string // VLEK only: the cloud provider
}

// oidAMD is the prefix of the OIDs of AMD's certificate extensions.
var oidAMD = asn1.ObjectIdentifier{1, 3, 6, 1, 4, 1, 3704, 1}

// AMD's extensions of a leaf certificate, by the part of their OID that follows oidAMD.
const (
	extStructureVersion = "1"
	extProductName      = "2"
	extBootLoaderSVN    = "3.1"
	extTEESVN           = "3.2"
	extSNPSVN           = "3.3"
	extMicrocodeSVN     = "3.8"
	extFMCSVN           = "3.9"
	extChipID           = "4"
	extProvider         = "5"
)

// structureVersions maps each known product to the structure version that its leaf certificates must have.
var structureVersions = map[Product]int{Milan: 0, Genoa: 0, Turin: 1}

func parseCertificate(raw []byte) (*x509.Certificate, error) {
	if len(raw) > MaxCertificate {
		return nil, fmt.Errorf("%w: invalid certificate size of %d bytes, the limit is %d", ErrChain, len(raw), MaxCertificate)
	}
	c, err := x509.ParseCertificate(raw)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrChain, err)
	}
	return c, nil
}

// parseLeaf decodes the certificate of a signing key. Nothing is verified.
func parseLeaf(raw []byte) (*leaf, error) {
	c, err := parseCertificate(raw)
	if err != nil {
		return nil, err
	}
	l := &leaf{certificate: c}
	key, ok := c.PublicKey.(*ecdsa.PublicKey)
	if !ok || key.Curve != elliptic.P384() {
		return nil, fmt.Errorf("%w: the leaf's key is not on P-384", ErrChain)
	}
	l.key = key

	ext, err := parseLeafExtensions(c)
	if err != nil {
		return nil, err
	}
	name, _, _ := strings.Cut(ext.name, "-") // such as Milan-B0
	l.product = Product(name)
	wantStructure, known := structureVersions[l.product]
	if !known {
		return nil, fmt.Errorf("%w: its certificate is for %q", ErrProduct, ext.name)
	}
	if ext.structure != wantStructure {
		return nil, fmt.Errorf("%w: structure version %d of a certificate for %s", ErrChain, ext.structure, l.product)
	}
	l.tcb = ext.tcb.TCB(l.product)
	l.chip = ext.chip
	l.provider = ext.provider

	chipIDSize := len(ChipID{})
	if l.product == Turin {
		chipIDSize = 8
	}
	switch {
	case len(l.chip) == chipIDSize && l.provider == "":
		l.kind = VCEK
	case len(l.chip) == 0 && l.provider != "":
		l.kind = VLEK
	default:
		return nil, fmt.Errorf("%w: the leaf names neither a chip nor a cloud provider", ErrChain)
	}
	return l, nil
}

// leafExtensions holds the values of AMD's extensions of a leaf certificate.
type leafExtensions struct {
	structure int
	name      string
	tcb       Components
	chip      []byte
	provider  string
}

// parseLeafExtensions decodes AMD's extensions of c, and checks that the required ones are present.
func parseLeafExtensions(c *x509.Certificate) (*leafExtensions, error) {
	ext := new(leafExtensions)
	found := make(map[string]bool)
	for _, e := range c.Extensions {
		if len(e.Id) <= len(oidAMD) || !slices.Equal(e.Id[:len(oidAMD)], oidAMD) {
			continue
		}
		suffix := e.Id[len(oidAMD):].String()
		found[suffix] = true // crypto/x509 has already refused repeated extensions
		if err := ext.decode(suffix, e.Value); err != nil {
			return nil, fmt.Errorf("%w: extension %s: %w", ErrChain, e.Id, err)
		}
	}

	required := []string{extStructureVersion, extProductName, extBootLoaderSVN, extTEESVN, extSNPSVN, extMicrocodeSVN}
	for _, suffix := range required {
		if !found[suffix] {
			return nil, fmt.Errorf("%w: the leaf has no extension %s.%s", ErrChain, oidAMD, suffix)
		}
	}
	// Only Turin, whose certificates have structure version 1, has the FMC component.
	if ext.structure == 1 && !found[extFMCSVN] {
		return nil, fmt.Errorf("%w: the leaf has no extension %s.3.9", ErrChain, oidAMD)
	}
	return ext, nil
}

// decode stores the value of the extension with the given OID suffix. It ignores unknown extensions.
func (ext *leafExtensions) decode(suffix string, value []byte) error {
	switch suffix {
	case extStructureVersion:
		return unmarshalExactly(value, &ext.structure)
	case extProductName:
		return unmarshalExactly(value, &ext.name)
	case extBootLoaderSVN:
		return unmarshalSVN(value, &ext.tcb.BootLoader)
	case extTEESVN:
		return unmarshalSVN(value, &ext.tcb.TEE)
	case extSNPSVN:
		return unmarshalSVN(value, &ext.tcb.SNP)
	case extMicrocodeSVN:
		return unmarshalSVN(value, &ext.tcb.Microcode)
	case extFMCSVN:
		return unmarshalSVN(value, &ext.tcb.FMC)
	case extChipID:
		ext.chip = value // the raw bytes, not wrapped in an OCTET STRING
	case extProvider:
		return unmarshalExactly(value, &ext.provider)
	}
	return nil
}

// unmarshalSVN decodes a DER INTEGER that holds a security version from 0 to 255.
func unmarshalSVN(raw []byte, dst *uint8) error {
	var n int
	if err := unmarshalExactly(raw, &n); err != nil {
		return err
	}
	if n < 0 || n > 255 {
		return fmt.Errorf("%d is not a security version", n)
	}
	*dst = uint8(n)
	return nil
}

// unmarshalExactly decodes one DER value, and refuses trailing bytes.
func unmarshalExactly(raw []byte, dst any) error {
	rest, err := asn1.Unmarshal(raw, dst)
	if err != nil {
		return err
	}
	if len(rest) > 0 {
		return errors.New("trailing bytes")
	}
	return nil
}

// issuer is an intermediate certificate: an ASK, which signs VCEKs, or an ASVK, which signs VLEKs.
type issuer struct {
	certificate *x509.Certificate
	product     Product
	kind        SigningKey // the kind of key that it signs
}

// parseIssuer decodes an intermediate certificate. It takes the product and the kind from the certificate's names, which
// can be trusted only after the root's signature has been verified.
func parseIssuer(raw []byte) (*issuer, error) {
	c, err := parseCertificate(raw)
	if err != nil {
		return nil, err
	}
	product, issuedByRoot := strings.CutPrefix(c.Issuer.CommonName, "ARK-")
	isASK := c.Subject.CommonName == "SEV-"+product
	isASVK := c.Subject.CommonName == "SEV-VLEK-"+product
	hasIntermediateName := isASK || isASVK
	if !issuedByRoot || !hasIntermediateName || !c.IsCA {
		return nil, fmt.Errorf("%w: %q, issued by %q, is not an intermediate certificate", ErrChain, c.Subject.CommonName, c.Issuer.CommonName)
	}
	i := &issuer{certificate: c, product: Product(product), kind: VCEK}
	if isASVK {
		i.kind = VLEK
	}
	return i, nil
}

// A host passes certificates to its guests in a table. Each entry consists of a GUID, an offset and a length, and a zero
// GUID ends the table (AMD publication 56421, "SEV-ES Guest-Hypervisor Communication Block Standardization").
const (
	guidVCEK = "\x63\xda\x75\x8d\xe6\x64\x45\x64\xad\xc5\xf4\xb9\x3b\xe8\xac\xcd"
	guidVLEK = "\xa8\x07\x4b\xc2\xa2\x5a\x48\x3e\xaa\xe6\x39\xc0\x45\xa0\xb8\xa1"
	guidASK  = "\x4a\xb7\xb3\x79\xbb\xac\x4f\xe4\xa0\x2f\x05\xae\xf3\x27\xc7\x82" // also for the ASVK

	guidSize        = 16
	tableEntrySize  = guidSize + 4 + 4
	maxTableEntries = 16
)

// ParseTable reads the certificate table that comes with a report. It returns the certificate of the given kind of
// signing key, and the certificate of its issuer. A certificate that the table does not contain is nil. Nothing is
// verified.
func ParseTable(table []byte, key SigningKey) (leaf, issuer []byte) {
	entries := min(len(table)/tableEntrySize, maxTableEntries)
	for i := range entries {
		entry := table[i*tableEntrySize:]
		guid := string(entry[:guidSize])
		if guid == string(make([]byte, guidSize)) {
			break
		}
		offset := uint64(uint32At(entry, guidSize))
		size := uint64(uint32At(entry, guidSize+4))
		if offset+size > uint64(len(table)) || size > MaxCertificate {
			continue
		}
		certificate := table[offset : offset+size]
		switch {
		case guid == guidASK:
			issuer = certificate
		case guid == guidVCEK && key == VCEK, guid == guidVLEK && key == VLEK:
			leaf = certificate
		}
	}
	return leaf, issuer
}
