package attest

import (
	"bytes"
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"

	"github.com/claviger/claviger/attest/nitro"
	"github.com/claviger/claviger/attest/snp"
)

// Collateral is what a verifier needs besides the quote, as Intel's provisioning certification service (PCS) serves it.
// It is untrusted until Verify has checked the signatures inside.
type Collateral struct {
	TCBInfo         []byte // the signed JSON envelope, byte for byte as served
	QEIdentity      []byte // also the signed JSON envelope, byte for byte as served
	TCBSigningChain []byte // PEM, leaf first: "Intel SGX TCB Signing", "Intel SGX Root CA"
	PCKCRL          []byte // DER or PEM; of the PCK CA that issued the quote's PCK certificate
	RootCRL         []byte // DER or PEM

	// AMDCRL is the revocation list of AMD's root key for the machine's product, in DER. SEV-SNP evidence needs only this
	// field. Intel evidence needs the five fields above instead.
	AMDCRL []byte

	// Nitro is one AWS attestation document, of an enclave or of an instance; see NitroCollateral. AWS publishes no
	// collateral, so the document only proves a time. Like AMDCRL, it must be the only field that is set.
	Nitro []byte
}

// bundleFormat describes the file format of one vendor's collateral: a JSON object with a version, and then one string
// for each part. The parts are base64 and not nested JSON, because their signatures cover their exact bytes.
type bundleFormat struct {
	version string
	parts   []bundlePart
}

// bundlePart maps a key of the JSON object to a field of Collateral.
type bundlePart struct {
	name  string
	field func(*Collateral) *[]byte
}

var (
	intelFormat = bundleFormat{"1", []bundlePart{
		{"tcb_info", func(c *Collateral) *[]byte { return &c.TCBInfo }},
		{"qe_identity", func(c *Collateral) *[]byte { return &c.QEIdentity }},
		{"tcb_signing_chain", func(c *Collateral) *[]byte { return &c.TCBSigningChain }},
		{"pck_crl", func(c *Collateral) *[]byte { return &c.PCKCRL }},
		{"root_crl", func(c *Collateral) *[]byte { return &c.RootCRL }},
	}}
	amdFormat = bundleFormat{"2", []bundlePart{{"amd_crl", func(c *Collateral) *[]byte { return &c.AMDCRL }}}}
	awsFormat = bundleFormat{"3", []bundlePart{{"nitro", func(c *Collateral) *[]byte { return &c.Nitro }}}}
)

// Every bundle begins with bundlePrefix and its version, and ends with bundleSuffix.
const (
	bundlePrefix = `{"claviger_collateral":`
	bundleSuffix = `}`
)

// parse decodes a bundle. It reports false unless raw is exactly what encode would write.
func (f *bundleFormat) parse(raw []byte) (c *Collateral, ok bool) {
	rest, ok := bytes.CutPrefix(raw, []byte(bundlePrefix+f.version))
	if !ok {
		return nil, false
	}
	c = new(Collateral)
	for _, p := range f.parts {
		rest, ok = bytes.CutPrefix(rest, []byte(`,"`+p.name+`":"`))
		if !ok {
			return nil, false
		}
		var text []byte
		text, rest, ok = bytes.Cut(rest, []byte(`"`))
		if !ok {
			return nil, false
		}
		// The decoder skips line breaks, so the lengths are compared to detect them.
		data, err := base64.StdEncoding.Strict().AppendDecode(nil, text)
		if err != nil || base64.StdEncoding.EncodedLen(len(data)) != len(text) {
			return nil, false
		}
		*p.field(c) = data
	}
	return c, string(rest) == bundleSuffix
}

func (f *bundleFormat) encode(c *Collateral) []byte {
	size := len(bundlePrefix) + len(f.version) + len(bundleSuffix)
	for _, p := range f.parts {
		size += len(`,"":""`) + len(p.name) + base64.StdEncoding.EncodedLen(len(*p.field(c))) // the literal is the punctuation around one part
	}
	b := append(make([]byte, 0, size), bundlePrefix+f.version...)
	for _, p := range f.parts {
		b = append(b, `,"`+p.name+`":"`...)
		b = base64.StdEncoding.AppendEncode(b, *p.field(c))
		b = append(b, '"')
	}
	return append(b, bundleSuffix...)
}

// ParseCollateral decodes a one-file bundle. Apart from surrounding white space, it accepts only what Marshal writes,
// byte for byte. It returns ErrBundle for unknown, missing, repeated, reordered or differently cased keys, for trailing
// data, and for parts over their limits. Nothing is verified.
func ParseCollateral(raw []byte) (*Collateral, error) {
	fail := func(err error) (*Collateral, error) {
		return nil, refuse(StageParse, "export the bundle again", fmt.Errorf("%w: %w", ErrBundle, err))
	}
	if len(raw) > MaxCollateral {
		return fail(fmt.Errorf("%d bytes, the limit is %d", len(raw), MaxCollateral))
	}
	raw = bytes.TrimSpace(raw)
	c, ok := intelFormat.parse(raw)
	if !ok {
		c, ok = amdFormat.parse(raw)
	}
	if !ok {
		c, ok = awsFormat.parse(raw)
	}
	if !ok {
		return fail(explainMalformedBundle(raw))
	}
	if err := c.checkParts(); err != nil {
		return fail(err)
	}
	return c, nil
}

// explainMalformedBundle returns an error that says why raw matches none of the bundle formats.
func explainMalformedBundle(raw []byte) error {
	var b struct {
		Version int `json:"claviger_collateral"`
	}
	if err := json.Unmarshal(raw, &b); err != nil {
		return err
	}
	version := strconv.Itoa(b.Version)
	if version != intelFormat.version && version != amdFormat.version && version != awsFormat.version {
		return fmt.Errorf("version %d, not %s, %s or %s", b.Version, intelFormat.version, amdFormat.version, awsFormat.version)
	}
	return errors.New("not in canonical form: white space, unknown, repeated, missing or reordered keys")
}

// Marshal encodes c as a one-file bundle: JSON, one line, a fixed order of keys. Equal collateral gives equal bytes.
func (c *Collateral) Marshal() ([]byte, error) {
	if err := c.checkParts(); err != nil {
		return nil, refuse(StageParse, "fetch the collateral again", fmt.Errorf("%w: %w", ErrBundle, err))
	}
	f := &intelFormat
	if c.isAMD() {
		f = &amdFormat
	} else if c.isAWS() {
		f = &awsFormat
	}
	raw := f.encode(c)
	if len(raw) > MaxCollateral {
		err := fmt.Errorf("%w: %d bytes, the limit is %d", ErrBundle, len(raw), MaxCollateral)
		return nil, refuse(StageParse, "fetch the collateral again", err)
	}
	return raw, nil
}

// isAMD reports whether this is collateral for SEV-SNP. A valid set holds the collateral of only one vendor.
func (c *Collateral) isAMD() bool { return c != nil && len(c.AMDCRL) > 0 }

// isAWS reports whether this is collateral for AWS evidence.
func (c *Collateral) isAWS() bool { return c != nil && len(c.Nitro) > 0 }

// hasIntelParts reports whether any of Intel's five parts is present.
func (c *Collateral) hasIntelParts() bool {
	hasDocuments := len(c.TCBInfo) > 0 || len(c.QEIdentity) > 0 || len(c.TCBSigningChain) > 0
	hasLists := len(c.PCKCRL) > 0 || len(c.RootCRL) > 0
	return hasDocuments || hasLists
}

// Hash returns the SHA-256 of a label and the parts in the order of the struct, each preceded by its length (64 bits,
// big endian). It identifies a set of collateral, but does not authenticate it.
func (c *Collateral) Hash() [32]byte {
	label := "claviger/collateral/v1"
	parts := [][]byte{c.TCBInfo, c.QEIdentity, c.TCBSigningChain, c.PCKCRL, c.RootCRL}
	if c.isAMD() {
		label = "claviger/collateral/amd/v1"
		parts = [][]byte{c.AMDCRL}
	} else if c.isAWS() {
		label = "claviger/collateral/aws/v1"
		parts = [][]byte{c.Nitro}
	}

	h := sha256.New()
	h.Write([]byte(label))
	for _, part := range parts {
		h.Write(binary.BigEndian.AppendUint64(nil, uint64(len(part))))
		h.Write(part)
	}
	return [32]byte(h.Sum(nil))
}

// checkParts checks that c holds all parts of exactly one vendor, and that each part is within its size limit.
func (c *Collateral) checkParts() error {
	if c == nil {
		return errors.New("no collateral")
	}
	if c.isAWS() {
		if len(c.Nitro) > nitro.MaxDocument {
			return fmt.Errorf("nitro is %d bytes, the limit is %d", len(c.Nitro), nitro.MaxDocument)
		}
		if c.isAMD() || c.hasIntelParts() {
			return errors.New("it mixes collateral of two vendors")
		}
		return nil
	}
	if c.isAMD() {
		if len(c.AMDCRL) > snp.MaxCRL {
			return fmt.Errorf("amd_crl is %d bytes, the limit is %d", len(c.AMDCRL), snp.MaxCRL)
		}
		if c.hasIntelParts() {
			return errors.New("it mixes collateral of two vendors")
		}
		return nil
	}
	for _, part := range []struct {
		name  string
		data  []byte
		limit int
	}{
		{"tcb_info", c.TCBInfo, MaxTCBInfo},
		{"qe_identity", c.QEIdentity, MaxQEIdentity},
		{"tcb_signing_chain", c.TCBSigningChain, MaxSigningChain},
		{"pck_crl", c.PCKCRL, MaxCRL},
		{"root_crl", c.RootCRL, MaxCRL},
	} {
		if len(part.data) == 0 {
			return fmt.Errorf("%s is missing", part.name)
		}
		if len(part.data) > part.limit {
			return fmt.Errorf("%s is %d bytes, the limit is %d", part.name, len(part.data), part.limit)
		}
	}
	return nil
}
