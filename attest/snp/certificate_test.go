package snp_test

import (
	"crypto/elliptic"
	"crypto/rsa"
	"crypto/x509/pkix"
	"encoding/asn1"
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/attest/snp"
)

func TestLeafBoundaries(t *testing.T) {
	t.Parallel()
	a, key := newAMD(t), newKey(t, elliptic.P384())
	// version writes the extension of the SNP firmware's version, in DER.
	version := func(der ...byte) func(*chip) {
		return func(c *chip) {
			c.without, c.more = 3, []pkix.Extension{{Id: asn1.ObjectIdentifier{1, 3, 6, 1, 4, 1, 3704, 1, 3, 3}, Value: der}}
		}
	}
	other := func(id ...int) func(*chip) {
		return func(c *chip) { c.more = []pkix.Extension{{Id: id, Value: []byte("no DER")}} }
	}
	turin := func(c *chip) { c.product, c.version, c.chip = "Turin", 1, c.chip[:8] }
	for name, c := range map[string]struct {
		change func(*chip)
		want   error
	}{
		"version 0":                   {version(2, 1, 0), nil},
		"version 255":                 {version(2, 2, 0, 255), nil},
		"version 256":                 {version(2, 2, 1, 0), snp.ErrChain},
		"version -1":                  {version(2, 1, 255), snp.ErrChain},
		"a byte behind the version":   {version(2, 1, 0, 0), snp.ErrChain},
		"a version that is text":      {version(22, 1, 'x'), snp.ErrChain},
		"an unknown version of AMD's": {other(1, 3, 6, 1, 4, 1, 3704, 1, 3, 4), nil},
		"AMD's arc alone":             {other(1, 3, 6, 1, 4, 1, 3704, 1), nil},
		"an extension of others":      {other(1, 3, 6, 1, 4, 1, 3705, 1, 3, 3), nil},
		"a short extension of others": {other(1, 2, 3), nil},
		"Turin":                       {turin, nil},
		"Turin without FMC":           {func(c *chip) { turin(c); c.without = 9 }, snp.ErrChain},
		"Turin with a long chip id":   {func(c *chip) { c.product, c.version = "Turin", 1 }, snp.ErrChain},
		"neither chip nor provider":   {func(c *chip) { c.chip = nil }, snp.ErrChain},
		"a key on P-256":              {func(c *chip) { c.key = a.ask }, snp.ErrChain},
	} {
		spec := chip{product: "Milan", chip: slices.Repeat([]byte{5}, 64), key: key}
		c.change(&spec)
		product, id, err := snp.ReadEndorsement(snp.Endorsement{Leaf: a.issueLeaf(t, spec)})
		if !errors.Is(err, c.want) {
			t.Errorf("%s: got %v, want %v", name, err, c.want)
		}
		if err == nil && (string(product) != spec.product || id[7] != 5) {
			t.Errorf("%s: product = %s, chip ID = %x; want %s and %x", name, product, id, spec.product, spec.chip)
		}
	}
}

// Input of the largest size reaches the parser. One byte more does not.
func TestSizeLimits(t *testing.T) {
	t.Parallel()
	a := newAMD(t)
	issuer := a.issueIntermediate(t, "SEV-Milan", "ARK-Milan", nil)
	for more := range 2 {
		_, _, certificate := snp.ReadEndorsement(snp.Endorsement{Leaf: make([]byte, snp.MaxCertificate+more)})
		_, list := a.verifier.VerifyIssuer(issuer, make([]byte, snp.MaxCRL+more), issuedAt, 0)
		for want, err := range map[error]error{snp.ErrChain: certificate, snp.ErrCRL: list} {
			if !errors.Is(err, want) || strings.Contains(err.Error(), "the limit is") != (more == 1) {
				t.Errorf("%d bytes above the limit: %v", more, err)
			}
		}
	}
}

func TestTableBoundaries(t *testing.T) {
	t.Parallel()
	after := func(others int) []byte {
		return encodeTable(append(slices.Repeat([]string{"another GUID....", ""}, others), vcekID, "chip")...)
	}
	whole, largest := encodeTable(vcekID, "chip"), strings.Repeat("x", snp.MaxCertificate)
	alone := []byte(vcekID + "\x00\x00\x00\x00\x10\x00\x00\x00") // no end mark; it points at its own GUID
	for name, c := range map[string]struct {
		table []byte
		leaf  string
	}{
		"the sixteenth entry":           {after(15), "chip"},
		"the seventeenth entry":         {after(16), ""},
		"behind the end mark":           {encodeTable(string(make([]byte, 16)), "", vcekID, "chip"), ""},
		"a certificate up to the end":   {whole, "chip"},
		"a certificate beyond the end":  {whole[:len(whole)-1], ""},
		"the largest certificate":       {encodeTable(vcekID, largest), largest},
		"a larger certificate":          {encodeTable(vcekID, largest+"x"), ""},
		"an entry that fills the table": {alone, vcekID},
		"a part of an entry":            {alone[:23], ""},
		"a provider's certificate":      {encodeTable(vlekID, "provider"), ""},
	} {
		if leaf, issuer := snp.ParseTable(c.table, snp.VCEK); string(leaf) != c.leaf || issuer != nil {
			t.Errorf("%s: leaf = %.20q, issuer = %.20q; want %.20q and none", name, leaf, issuer, c.leaf)
		}
	}
	if leaf, _ := snp.ParseTable(whole, snp.VLEK); leaf != nil {
		t.Errorf("a chip's certificate for a provider's key: %q", leaf)
	}
}

func TestAMDRoots(t *testing.T) {
	t.Parallel()
	roots := snp.AMDRoots()
	for _, product := range []snp.Product{snp.Milan, snp.Genoa, snp.Turin} {
		if key, ok := roots[product].(*rsa.PublicKey); !ok || key.N.BitLen() != 4096 {
			t.Errorf("%s has no root key of 4096 bits", product)
		}
	}
}
