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
	QEIdentity      []byte // likewise
	TCBSigningChain []byte // PEM, leaf first: "Intel SGX TCB Signing", "Intel SGX Root CA"
	PCKCRL          []byte // DER or PEM; of the PCK CA that issued the quote's PCK certificate
	RootCRL         []byte // DER or PEM

	// AMDCRL is the revocation list of AMD's root key for the machine's product, in DER. Evidence of SEV-SNP machines needs
	// it and nothing else; evidence of Intel's needs all but it.
	AMDCRL []byte

	// Nitro is one document of AWS, of either kind: see NitroCollateral. AWS publishes no collateral, so this only proves a time.
	// It stands alone, as AMDCRL does.
	Nitro []byte
}

// form is the file form of collateral: JSON with a version, and then one string for each part. The documents are base64 and not
// nested JSON, because their signatures cover their exact bytes.
type form struct {
	version string
	parts   []part
}

type part struct {
	name string
	of   func(*Collateral) *[]byte
}

var (
	intelForm = form{"1", []part{
		{"tcb_info", func(c *Collateral) *[]byte { return &c.TCBInfo }},
		{"qe_identity", func(c *Collateral) *[]byte { return &c.QEIdentity }},
		{"tcb_signing_chain", func(c *Collateral) *[]byte { return &c.TCBSigningChain }},
		{"pck_crl", func(c *Collateral) *[]byte { return &c.PCKCRL }},
		{"root_crl", func(c *Collateral) *[]byte { return &c.RootCRL }},
	}}
	amdForm = form{"2", []part{{"amd_crl", func(c *Collateral) *[]byte { return &c.AMDCRL }}}}
	awsForm = form{"3", []part{{"nitro", func(c *Collateral) *[]byte { return &c.Nitro }}}}
)

// What stands around and between the parts.
const (
	formBegin = `{"claviger_collateral":`
	formEnd   = `}`
)

// read takes apart what write has made. Anything else is not ok.
func (f *form) read(raw []byte) (c *Collateral, ok bool) {
	rest, ok := bytes.CutPrefix(raw, []byte(formBegin+f.version))
	if !ok {
		return nil, false
	}
	c = new(Collateral)
	for _, p := range f.parts {
		var text []byte
		if rest, ok = bytes.CutPrefix(rest, []byte(`,"`+p.name+`":"`)); !ok {
			return nil, false
		}
		if text, rest, ok = bytes.Cut(rest, []byte(`"`)); !ok {
			return nil, false
		}
		data, err := base64.StdEncoding.Strict().AppendDecode(nil, text)
		if err != nil || base64.StdEncoding.EncodedLen(len(data)) != len(text) { // it skips line breaks
			return nil, false
		}
		*p.of(c) = data
	}
	return c, string(rest) == formEnd
}

func (f *form) write(c *Collateral) []byte {
	size := len(formBegin) + len(f.version) + len(formEnd)
	for _, p := range f.parts {
		size += len(`,"":""`) + len(p.name) + base64.StdEncoding.EncodedLen(len(*p.of(c)))
	}
	b := append(make([]byte, 0, size), formBegin+f.version...)
	for _, p := range f.parts {
		b = append(b, `,"`+p.name+`":"`...)
		b = append(base64.StdEncoding.AppendEncode(b, *p.of(c)), '"')
	}
	return append(b, formEnd...)
}

// ParseCollateral decodes a one-file bundle, surrounding white space aside. It accepts only what Marshal writes, byte for
// byte: unknown, missing, repeated, reordered or differently cased keys, trailing data, and parts over their limits are
// refused with ErrBundle. Nothing is verified.
func ParseCollateral(raw []byte) (*Collateral, error) {
	fail := func(err error) (*Collateral, error) {
		return nil, refuse(StageParse, "export the bundle again", fmt.Errorf("%w: %w", ErrBundle, err))
	}
	if len(raw) > MaxCollateral {
		return fail(fmt.Errorf("%d bytes, the limit is %d", len(raw), MaxCollateral))
	}
	raw = bytes.TrimSpace(raw)
	c, ok := intelForm.read(raw)
	if !ok {
		c, ok = amdForm.read(raw)
	}
	if !ok {
		c, ok = awsForm.read(raw)
	}
	if !ok {
		return fail(malformed(raw))
	}
	if err := c.check(); err != nil {
		return fail(err)
	}
	return c, nil
}

// malformed says what is wrong with a bundle that has none of the forms.
func malformed(raw []byte) error {
	var b struct {
		Version int `json:"claviger_collateral"`
	}
	if err := json.Unmarshal(raw, &b); err != nil {
		return err
	}
	if known := strconv.Itoa(b.Version); known != intelForm.version && known != amdForm.version && known != awsForm.version {
		return fmt.Errorf("version %d, not %s, %s or %s", b.Version, intelForm.version, amdForm.version, awsForm.version)
	}
	return errors.New("not in canonical form: white space, unknown, repeated, missing or reordered keys")
}

// Marshal encodes c as a one-file bundle: JSON, one line, a fixed order of keys. Equal collateral gives equal bytes.
func (c *Collateral) Marshal() ([]byte, error) {
	if err := c.check(); err != nil {
		return nil, refuse(StageParse, "fetch the collateral again", fmt.Errorf("%w: %w", ErrBundle, err))
	}
	f := &intelForm
	if c.amd() {
		f = &amdForm
	} else if c.aws() {
		f = &awsForm
	}
	raw := f.write(c)
	if len(raw) > MaxCollateral {
		err := fmt.Errorf("%w: %d bytes, the limit is %d", ErrBundle, len(raw), MaxCollateral)
		return nil, refuse(StageParse, "fetch the collateral again", err)
	}
	return raw, nil
}

// amd reports whether this is collateral for SEV-SNP: a set is for one maker.
func (c *Collateral) amd() bool { return c != nil && len(c.AMDCRL) > 0 }

// aws reports whether this is collateral for AWS's kinds.
func (c *Collateral) aws() bool { return c != nil && len(c.Nitro) > 0 }

// intel reports whether any part is Intel's.
func (c *Collateral) intel() bool {
	return len(c.TCBInfo)+len(c.QEIdentity)+len(c.TCBSigningChain)+len(c.PCKCRL)+len(c.RootCRL) > 0
}

// Hash is the SHA-256 of a label and the parts in the order of the struct, each after its length (64 bits, big
// endian). It names a set of collateral; it is not a signature.
func (c *Collateral) Hash() [32]byte {
	h := sha256.New()
	label, parts := "claviger/collateral/v1", [][]byte{c.TCBInfo, c.QEIdentity, c.TCBSigningChain, c.PCKCRL, c.RootCRL}
	if c.amd() {
		label, parts = "claviger/collateral/amd/v1", [][]byte{c.AMDCRL}
	} else if c.aws() {
		label, parts = "claviger/collateral/aws/v1", [][]byte{c.Nitro}
	}
	h.Write([]byte(label))
	for _, part := range parts {
		h.Write(binary.BigEndian.AppendUint64(nil, uint64(len(part))))
		h.Write(part)
	}
	return [32]byte(h.Sum(nil))
}

// check bounds the parts and refuses absent ones.
func (c *Collateral) check() error {
	if c == nil {
		return errors.New("no collateral")
	}
	if c.aws() {
		if len(c.Nitro) > nitro.MaxDocument {
			return fmt.Errorf("nitro is %d bytes, the limit is %d", len(c.Nitro), nitro.MaxDocument)
		}
		if c.amd() || c.intel() {
			return errors.New("it mixes collateral of two vendors")
		}
		return nil
	}
	if c.amd() {
		if len(c.AMDCRL) > snp.MaxCRL {
			return fmt.Errorf("amd_crl is %d bytes, the limit is %d", len(c.AMDCRL), snp.MaxCRL)
		}
		if c.intel() {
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
