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

// ErrChain says that a certificate is malformed, or that AMD did not issue it as what it is used for.
var ErrChain = errors.New("the certificates do not end at AMD's root key")

// leaf is a VCEK or VLEK, as its certificate describes it.
type leaf struct {
	certificate *x509.Certificate
	key         *ecdsa.PublicKey
	kind        SigningKey
	product     Product
	tcb         TCB
	chip        []byte // of a VCEK: 64 bytes, 8 of Turin
	provider    string // of a VLEK
}

// amd is the arc of AMD's certificate extensions.
var amd = asn1.ObjectIdentifier{1, 3, 6, 1, 4, 1, 3704, 1}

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
	fields, err := extensions(c)
	if err != nil {
		return nil, err
	}
	name, _, _ := strings.Cut(fields.name, "-") // such as Milan-B0
	l.product = Product(name)
	structure, known := map[Product]int{Milan: 0, Genoa: 0, Turin: 1}[l.product]
	if !known {
		return nil, fmt.Errorf("%w: its certificate is for %q", ErrProduct, fields.name)
	}
	if fields.structure != structure {
		return nil, fmt.Errorf("%w: structure version %d of a certificate for %s", ErrChain, fields.structure, l.product)
	}
	l.tcb, l.chip, l.provider = fields.tcb.TCB(l.product), fields.chip, fields.provider
	size := len(ChipID{})
	if l.product == Turin {
		size = 8
	}
	switch {
	case len(l.chip) == size && l.provider == "":
		l.kind = VCEK
	case len(l.chip) == 0 && l.provider != "":
		l.kind = VLEK
	default:
		return nil, fmt.Errorf("%w: the leaf names neither a chip nor a cloud provider", ErrChain)
	}
	return l, nil
}

// fields are AMD's extensions of a leaf.
type fields struct {
	structure int
	name      string
	tcb       Components
	chip      []byte
	provider  string
}

func extensions(c *x509.Certificate) (*fields, error) {
	f := new(fields)
	small := map[string]*uint8{
		"3.1": &f.tcb.BootLoader, "3.2": &f.tcb.TEE, "3.3": &f.tcb.SNP, "3.8": &f.tcb.Microcode, "3.9": &f.tcb.FMC,
	}
	found := make(map[string]bool)
	for _, e := range c.Extensions {
		if len(e.Id) <= len(amd) || !slices.Equal(e.Id[:len(amd)], amd) {
			continue
		}
		name := e.Id[len(amd):].String()
		found[name] = true // x509 refuses repeated extensions
		var err error
		switch name {
		case "1":
			err = whole(e.Value, &f.structure)
		case "2":
			err = whole(e.Value, &f.name)
		case "4":
			f.chip = e.Value // bare, not in an OCTET STRING
		case "5":
			err = whole(e.Value, &f.provider)
		default:
			if to := small[name]; to != nil {
				var n int
				if err = whole(e.Value, &n); err == nil && (n < 0 || n > 255) {
					err = fmt.Errorf("%d is not a security version", n)
				}
				*to = uint8(n)
			}
		}
		if err != nil {
			return nil, fmt.Errorf("%w: extension %s: %w", ErrChain, e.Id, err)
		}
	}
	for _, name := range []string{"1", "2", "3.1", "3.2", "3.3", "3.8"} {
		if !found[name] {
			return nil, fmt.Errorf("%w: the leaf has no extension %s.%s", ErrChain, amd, name)
		}
	}
	if f.structure == 1 && !found["3.9"] {
		return nil, fmt.Errorf("%w: the leaf has no extension %s.3.9", ErrChain, amd)
	}
	return f, nil
}

// whole decodes DER that fills raw.
func whole(raw []byte, to any) error {
	rest, err := asn1.Unmarshal(raw, to)
	if err == nil && len(rest) > 0 {
		err = errors.New("trailing bytes")
	}
	return err
}

// issuer is a verified intermediate: the ASK signs VCEKs, the ASVK signs VLEKs.
type issuer struct {
	certificate *x509.Certificate
	product     Product
	kind        SigningKey // of the keys that it vouches for
}

// parseIssuer decodes an intermediate. Its names say what it is for; the root's signature makes them true.
func parseIssuer(raw []byte) (*issuer, error) {
	c, err := parseCertificate(raw)
	if err != nil {
		return nil, err
	}
	root, isRoot := strings.CutPrefix(c.Issuer.CommonName, "ARK-")
	i := &issuer{certificate: c, product: Product(root), kind: VCEK}
	switch c.Subject.CommonName {
	case "SEV-" + root:
	case "SEV-VLEK-" + root:
		i.kind = VLEK
	default:
		isRoot = false
	}
	if !isRoot || !c.IsCA {
		return nil, fmt.Errorf("%w: %q, issued by %q, is not an intermediate certificate", ErrChain, c.Subject.CommonName, c.Issuer.CommonName)
	}
	return i, nil
}

// The certificates that a host gives its guests come in a table: entries of a GUID, an offset and a length (AMD publication 56421,
// "SEV-ES Guest-Hypervisor Communication Block Standardization").
const (
	guidVCEK = "\x63\xda\x75\x8d\xe6\x64\x45\x64\xad\xc5\xf4\xb9\x3b\xe8\xac\xcd"
	guidVLEK = "\xa8\x07\x4b\xc2\xa2\x5a\x48\x3e\xaa\xe6\x39\xc0\x45\xa0\xb8\xa1"
	guidASK  = "\x4a\xb7\xb3\x79\xbb\xac\x4f\xe4\xa0\x2f\x05\xae\xf3\x27\xc7\x82" // also for the ASVK
	entry    = 16 + 4 + 4
)

// ParseTable reads the table that comes with a report: the certificate of the key that signed it, and that of its issuer. What is not there is nil. Nothing
// is verified.
func ParseTable(table []byte, key SigningKey) (leaf, issuer []byte) {
	for at := 0; at+entry <= len(table) && at < 16*entry; at += entry {
		guid := string(table[at : at+16])
		if guid == string(make([]byte, 16)) {
			break
		}
		begin, size := uint64(le32(table, at+16)), uint64(le32(table, at+20))
		if begin+size > uint64(len(table)) || size > MaxCertificate {
			continue
		}
		certificate := table[begin : begin+size]
		switch {
		case guid == guidASK:
			issuer = certificate
		case guid == guidVCEK && key == VCEK, guid == guidVLEK && key == VLEK:
			leaf = certificate
		}
	}
	return leaf, issuer
}
