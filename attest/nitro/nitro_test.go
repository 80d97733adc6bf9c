package nitro_test

import (
	"bytes"
	"crypto/sha256"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/fxamacker/cbor/v2"

	"github.com/claviger/claviger/attest/nitro"
	"github.com/claviger/claviger/attest/simpki"
	"github.com/claviger/claviger/attest/vectortest"
)

var now = time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

type (
	request = simpki.NitroDocument
	field   = simpki.NitroField
)

// fixture is a simulated AWS machine, a valid document from it, and a verifier that has cached that document.
type fixture struct {
	machine  *simpki.Platform
	root     *x509.Certificate
	verifier *nitro.Verifier
	good     []byte
}

func newFixture(seed byte) *fixture {
	b := &fixture{machine: must(must(simpki.New(simpki.Config{Seed: [32]byte{seed}, Now: now})).Platform(simpki.PlatformConfig{Name: "m"}))}
	b.good = b.signDocument(request{})
	d := must(nitro.Parse(b.good))
	b.root = must(x509.ParseCertificate(d.Bundle[0]))
	b.verifier = must(nitro.NewVerifier(b.root, nitro.Caches{}))
	must(b.verifier.Verify(d, now))
	return b
}

func (b *fixture) signDocument(r request) []byte {
	if r.At.IsZero() {
		r.At = now
	}
	if r.PCRs == nil {
		r.PCRs = map[int][]byte{0: bytes.Repeat([]byte{1}, 48)}
	}
	return must(b.machine.QuoteNitro(r))
}

// withField returns a signed document in which a field has another value.
func (b *fixture) withField(name string, value any) []byte {
	return b.signDocument(request{EditFields: func(fields []field) []field {
		return append(withoutField(fields, name), field{Name: name, Value: value})
	}})
}

func withoutField(fields []field, name string) []field {
	return slices.DeleteFunc(fields, func(f field) bool { return f.Name == name })
}

func (b *fixture) withCertificate(depth int, edit func(*x509.Certificate)) []byte {
	return b.signDocument(request{EditCertificate: func(at int, c *x509.Certificate) {
		if at == depth {
			edit(c)
		}
	}})
}

// withPart returns the valid document with element i of its COSE array replaced.
func (b *fixture) withPart(i int, value any) []byte {
	var parts []any
	if err := cbor.Unmarshal(b.good, &parts); err != nil {
		panic(err)
	}
	parts[i] = value
	return must(cbor.Marshal(parts))
}

func parseAndVerify(v *nitro.Verifier, raw []byte, at time.Time) error {
	d, err := nitro.Parse(raw)
	if err == nil {
		_, err = v.Verify(d, at)
	}
	return err
}

type verdicts map[string]struct {
	raw  []byte
	want error
}

// checkVerdicts verifies each document twice, so that the cached verdict is checked too.
func (b *fixture) checkVerdicts(t *testing.T, cases verdicts) {
	t.Helper()
	for name, c := range cases {
		for range 2 {
			if err := parseAndVerify(b.verifier, c.raw, now); !errors.Is(err, c.want) {
				t.Errorf("%s: %v, want %v", name, err, c.want)
			}
		}
	}
}

func TestStructure(t *testing.T) {
	t.Parallel()
	b := newFixture(1)
	tagged := append([]byte{0xd2}, b.good...)
	b.checkVerdicts(t, verdicts{
		"tag 18":                  {tagged, nil},
		"a map without a length":  {b.signDocument(request{TPM: true}), nil},
		"tag 18 twice":            {append([]byte{0xd2}, tagged...), nitro.ErrPayload},
		"tag 17":                  {append([]byte{0xd1}, b.good...), nitro.ErrPayload},
		"a zero after the end":    {slices.Concat(b.good, []byte{0}), nitro.ErrTrailing},
		"too many bytes":          {slices.Concat(b.good, make([]byte, nitro.MaxDocument)), nitro.ErrTooLarge},
		"a large payload":         {b.withPart(2, make([]byte, 16<<10+1)), nitro.ErrTooLarge},
		"a long list":             {b.withField("other", make([]int, 65)), nitro.ErrTooLarge},
		"a huge length":           {[]byte("\x84\x5b\x3f\xff\xff\xff\xff\xff\xff\xff"), nitro.ErrTruncated},
		"deep arrays":             {bytes.Repeat([]byte{0x84}, 10000), nitro.ErrTooDeep},
		"a deep payload":          {b.withField("other", [][][][]int{{{{1}}}}), nitro.ErrTooDeep},
		"three members":           {[]byte("\x83\x40\xa0\x40"), nitro.ErrPayload},
		"ES256":                   {b.withPart(0, []byte{0xa1, 1, 0x26}), nitro.ErrAlgorithm},
		"an unprotected header":   {b.withPart(1, map[int]int{4: 1}), nitro.ErrAlgorithm},
		"null as header":          {b.withPart(1, nil), nitro.ErrAlgorithm},
		"a detached payload":      {b.withPart(2, nil), nitro.ErrPayload},
		"a list as payload":       {b.withPart(2, []byte{0x80}), nitro.ErrPayload},
		"a cut payload":           {b.withPart(2, []byte{0xbf}), nitro.ErrTruncated},
		"bytes after the payload": {b.withPart(2, []byte{0xa0, 0}), nitro.ErrTrailing},
		"a short signature":       {b.withPart(3, make([]byte, 95)), nitro.ErrSignature},
		"a zero signature":        {b.withPart(3, make([]byte, 96)), nitro.ErrSignature},
	})
	for n := range len(b.good) {
		if _, err := nitro.Parse(b.good[:n]); !errors.Is(err, nitro.ErrTruncated) {
			t.Fatalf("the first %d bytes: %v", n, err)
		}
	}
}

func TestFields(t *testing.T) {
	t.Parallel()
	b := newFixture(1)
	pcr := make([]byte, 48)
	encoded := must(cbor.Marshal(pcr))
	cases := verdicts{
		"an unknown field":      {b.withField("later", 1), nil},
		"the largest data":      {b.signDocument(request{UserData: make([]byte, 1024), Nonce: make([]byte, 1024), PublicKey: make([]byte, 1024)}), nil},
		"empty data":            {b.signDocument(request{UserData: []byte{}, Nonce: []byte{}}), nil},
		"all sizes of PCRs":     {b.withField("pcrs", map[int][]byte{0: pcr[:32], 1: pcr, 31: make([]byte, 64)}), nil},
		"both kinds":            {b.withField("nitrotpm_pcrs", map[int][]byte{0: pcr}), nitro.ErrBothKinds},
		"both kinds, one null":  {b.withField("nitrotpm_pcrs", nil), nitro.ErrBothKinds},
		"a repeated field":      {b.signDocument(request{EditFields: func(f []field) []field { return append(f, f[0]) }}), nitro.ErrRepeatedKey},
		"a PCR spelled twice":   {b.withField("pcrs", cbor.RawMessage(slices.Concat([]byte{0xa2, 0}, encoded, []byte{0x18, 0}, encoded))), nitro.ErrRepeatedKey},
		"null as a PCR's index": {b.withField("pcrs", cbor.RawMessage(slices.Concat([]byte{0xa1, 0xf6}, encoded))), nitro.ErrPayload},
	}
	for name, values := range map[string][]any{
		"module_id":   {nil, "", []byte("i-1")},
		"digest":      {nil, "SHA256", "sha384"},
		"timestamp":   {nil, 0, -1, 1.7e12, "1", uint64(1 << 63)},
		"pcrs":        {nil, map[int][]byte{}, map[int][]byte{32: pcr}, map[int][]byte{-1: pcr}, map[string][]byte{"0": pcr}, map[int][]byte{0: nil}, map[int][]byte{0: pcr[:47]}, map[int][]int{0: make([]int, 48)}},
		"certificate": {nil, []byte{}, make([]byte, 1025)},
		"cabundle":    {nil, [][]byte{}, [][]byte{{}}, [][]byte{make([]byte, 1025)}, pcr},
		"public_key":  {[]byte{}, make([]byte, 1025)},
		"user_data":   {make([]byte, 1025), "text", []int{1}, cbor.RawMessage{0xf7}, cbor.Tag{Number: 24, Content: pcr}},
		"nonce":       {make([]byte, 1025), 1},
	} {
		c := cases[name]
		c.raw = b.signDocument(request{EditFields: func(f []field) []field { return withoutField(f, name) }})
		if values[0] == nil { // the field is mandatory
			c.want = nitro.ErrPayload
		}
		cases[name+" is absent"] = c
		for i, value := range values {
			c.raw, c.want = b.withField(name, value), nitro.ErrPayload
			cases[fmt.Sprint(name, ", bad value ", i)] = c
		}
	}
	b.checkVerdicts(t, cases)
}

func TestChain(t *testing.T) {
	t.Parallel()
	b, other := newFixture(1), newFixture(2)
	bundle := must(nitro.Parse(b.good)).Bundle
	reversed := slices.Clone(bundle)
	slices.Reverse(reversed)
	extension := func(critical bool, id asn1.ObjectIdentifier, value string) func(*x509.Certificate) {
		return func(c *x509.Certificate) {
			c.ExtraExtensions = []pkix.Extension{{Id: id, Critical: critical, Value: []byte(value)}}
		}
	}
	constraints := asn1.ObjectIdentifier{2, 5, 29, 19}
	b.checkVerdicts(t, verdicts{
		"no root in the bundle":        {b.withField("cabundle", slices.Concat([][]byte{{0}}, bundle[1:])), nil},
		"an unknown extension":         {b.withCertificate(2, extension(false, asn1.ObjectIdentifier{1, 2, 3}, "")), nil},
		"no limit of the path":         {b.withCertificate(1, func(c *x509.Certificate) { c.MaxPathLen = -1 }), nil},
		"another root":                 {other.good, nitro.ErrChain},
		"our root above another chain": {other.withField("cabundle", slices.Concat(bundle[:1], must(nitro.Parse(other.good)).Bundle[1:])), nitro.ErrChain},
		"our issuers, another leaf":    {other.withField("cabundle", bundle), nitro.ErrChain},
		"our chain, another key": {other.signDocument(request{EditFields: func(f []field) []field {
			f[4].Value, f[5].Value = must(nitro.Parse(b.good)).Certificate, bundle
			return f
		}}), nitro.ErrSignature},
		"the root at the other end":   {b.withField("cabundle", reversed), nitro.ErrChain},
		"a known issuer is skipped":   {b.withField("cabundle", slices.Concat(bundle[:1], bundle[2:])), nitro.ErrChain},
		"a leaf that is no DER":       {b.withField("certificate", []byte{1}), nitro.ErrChain},
		"an issuer that is no CA":     {b.withCertificate(3, func(c *x509.Certificate) { c.IsCA, c.MaxPathLenZero = false, false }), nitro.ErrChain},
		"an issuer without key usage": {b.withCertificate(2, func(c *x509.Certificate) { c.KeyUsage = 0 }), nitro.ErrChain},
		"a path that is too long":     {b.withCertificate(1, func(c *x509.Certificate) { c.MaxPathLen = 1 }), nitro.ErrChain},
		"a path length of zero":       {b.withCertificate(2, func(c *x509.Certificate) { c.MaxPathLen, c.MaxPathLenZero = 0, true }), nitro.ErrChain},
		"constraints, not critical":   {b.withCertificate(2, extension(false, constraints, "\x30\x03\x01\x01\xff")), nitro.ErrChain},
		"a critical extension":        {b.withCertificate(4, extension(true, asn1.ObjectIdentifier{1, 2, 3}, "")), nitro.ErrChain},
		"name constraints":            {b.withCertificate(2, func(c *x509.Certificate) { c.PermittedDNSDomains, c.PermittedDNSDomainsCritical = []string{"a"}, true }), nitro.ErrChain},
		"SHA-256":                     {b.withCertificate(4, func(c *x509.Certificate) { c.SignatureAlgorithm = x509.ECDSAWithSHA256 }), nitro.ErrChain},
		"a leaf that is a CA":         {b.withCertificate(4, func(c *x509.Certificate) { c.IsCA = true }), nitro.ErrChain},
		"a leaf with a path length":   {b.withCertificate(4, extension(true, constraints, "\x30\x03\x02\x01\x00")), nitro.ErrChain},
		"a leaf that may not sign":    {b.withCertificate(4, func(c *x509.Certificate) { c.KeyUsage = x509.KeyUsageContentCommitment }), nitro.ErrChain},
	})
	for name, c := range map[string]struct {
		edit func(*x509.Certificate)
		want error
	}{
		"a root with a short path": {func(c *x509.Certificate) { c.MaxPathLen = 2 }, nitro.ErrChain},
		"a root of another name":   {func(c *x509.Certificate) { c.RawSubject = []byte{0x30, 0} }, nitro.ErrChain},
		"a root that has ended":    {func(c *x509.Certificate) { c.NotAfter = now.Add(-time.Second) }, nitro.ErrExpired},
	} {
		root := *b.root
		c.edit(&root)
		if err := parseAndVerify(must(nitro.NewVerifier(&root, nitro.Caches{})), b.good, now); !errors.Is(err, c.want) {
			t.Errorf("%s: got %v, want %v", name, err, c.want)
		}
	}
}

// Each document is verified at a time limit and just beyond it. The second check must fail although the document is cached.
func TestTimes(t *testing.T) {
	t.Parallel()
	b := newFixture(1)
	shortIssuer := b.withCertificate(2, func(c *x509.Certificate) { c.NotAfter = now.Add(time.Hour) })
	lateStamp := b.signDocument(request{At: now.Add(time.Hour), LeafBegin: now})
	lateLeaf := b.signDocument(request{LeafBegin: now.Add(time.Hour)})
	for i, c := range []struct {
		raw   []byte
		after time.Duration
		want  error
	}{
		{b.good, 3 * time.Hour, nil}, {b.good, 3*time.Hour + time.Millisecond, nitro.ErrExpired},
		{b.good, -5 * time.Minute, nil}, {b.good, -5*time.Minute - time.Second, nitro.ErrEarly},
		{shortIssuer, time.Hour, nil}, {shortIssuer, time.Hour + time.Second, nitro.ErrExpired},
		{lateStamp, 55 * time.Minute, nil}, {lateStamp, 55*time.Minute - time.Second, nitro.ErrEarly},
		{lateLeaf, 55 * time.Minute, nil}, {lateLeaf, 55*time.Minute - time.Second, nitro.ErrEarly},
	} {
		if err := parseAndVerify(b.verifier, c.raw, now.Add(c.after)); !errors.Is(err, c.want) {
			t.Errorf("row %d: %v, want %v", i, err, c.want)
		}
	}
	d := must(nitro.Parse(shortIssuer))
	if p := must(b.verifier.Verify(d, now)); !p.NotAfter.Equal(now.Add(time.Hour)) || !d.NotAfter().Equal(p.NotAfter) || !p.LeafNotAfter.Equal(now.Add(3*time.Hour)) {
		t.Errorf("proof = %+v, document expires %v; want the chain to expire after one hour and the leaf after three", p, d.NotAfter())
	}
}

func TestAWSRoot(t *testing.T) {
	t.Parallel()
	if got := fmt.Sprintf("%x", sha256.Sum256(nitro.AWSRoot().Raw)); got != "641a0321a3e244efe456463195d606317ed7cdcc3c1756e09893f3c68f79bb5b" {
		t.Errorf("SHA-256 of the root = %s, want AWS's published fingerprint", got)
	}
	if _, err := nitro.NewVerifier(nil, nitro.Caches{}); !errors.Is(err, nitro.ErrChain) {
		t.Errorf("NewVerifier without a root: got %v, want ErrChain", err)
	}
	if _, err := newFixture(1).verifier.Verify(new(nitro.Document), now); !errors.Is(err, nitro.ErrPayload) {
		t.Errorf("Verify of the zero document: got %v, want ErrPayload", err)
	}
}

func TestVectors(t *testing.T) {
	t.Parallel()
	// The vectors' other refusal reasons are for the caller to check, so those documents must verify here.
	reasons := map[string]error{
		"truncated": nitro.ErrTruncated, "trailing_bytes": nitro.ErrTrailing, "algorithm": nitro.ErrAlgorithm, "payload": nitro.ErrPayload,
		"chain": nitro.ErrChain, "expired": nitro.ErrExpired, "not_yet_valid": nitro.ErrEarly, "signature": nitro.ErrSignature,
	}
	cases := vectortest.Platforms(t, "nitro", "nitrotpm")
	for _, c := range cases {
		raw, at := must(os.ReadFile(c.Files["document"])), time.Unix(c.Time, 0)
		v, err := nitro.NewVerifier(must(x509.ParseCertificate(must(os.ReadFile(c.Files["root"])))), nitro.Caches{})
		if err == nil {
			err = parseAndVerify(v, raw, at)
		}
		if !errors.Is(err, reasons[c.Expect.Reason]) {
			t.Errorf("%s: %v, want %q", c.ID, err, c.Expect.Reason)
		}
		if err != nil {
			continue
		}
		d := must(nitro.Parse(raw))
		if d.TPM != (c.Kind == "nitrotpm") {
			t.Errorf("%s: wrong kind", c.ID)
		}
		got := describeClaims(d, must(v.Verify(d, at)))
		for name, want := range c.Expect.Claims {
			if !bytes.Equal(must(json.Marshal(got[name])), must(json.Marshal(want))) {
				t.Errorf("%s: %s is %v, want %v", c.ID, name, got[name], want)
			}
		}
	}
	t.Log(len(cases), "cases")
}

func describeClaims(d *nitro.Document, p *nitro.Proof) map[string]any {
	pcrs := map[string]string{}
	for n, value := range d.PCRs {
		pcrs[fmt.Sprint(n)] = hex.EncodeToString(value)
	}
	claims := map[string]any{
		"debug": d.Debug(), "digest": "SHA384", "module_id": d.ModuleID, "timestamp_ms": d.Timestamp.UnixMilli(), "pcrs": pcrs,
		"leaf_not_before": p.LeafNotBefore.Unix(), "leaf_not_after": p.LeafNotAfter.Unix(),
	}
	for name, value := range map[string][]byte{"user_data": d.UserData, "nonce": d.Nonce, "public_key": d.PublicKey} {
		if value != nil {
			claims[name] = hex.EncodeToString(value)
		}
	}
	return claims
}

// A mutated document is either refused with a known error, or has the same content as a signed one.
func FuzzDocument(f *testing.F) {
	b := newFixture(1)
	signed := map[string]bool{}
	for _, raw := range [][]byte{b.good, b.signDocument(request{TPM: true, UserData: make([]byte, 64), Nonce: []byte{1}, PublicKey: []byte{2}})} {
		f.Add(raw)
		f.Add(append([]byte{0xd2}, raw...))
		signed[string(must(json.Marshal(must(nitro.Parse(raw)))))] = true
	}
	named := []error{nitro.ErrTruncated, nitro.ErrTrailing, nitro.ErrAlgorithm, nitro.ErrPayload, nitro.ErrChain, nitro.ErrSignature}
	f.Fuzz(func(t *testing.T, raw []byte) {
		d, err := nitro.Parse(raw)
		if err == nil {
			_, _, _ = d.InstanceID(), d.Debug(), d.NotAfter()
			_, err = b.verifier.Verify(d, now)
		}
		switch {
		case err == nil && !signed[string(must(json.Marshal(d)))]:
			t.Fatalf("accepted a document that was never signed: %+v", d)
		case err != nil && !slices.ContainsFunc(named, func(reason error) bool { return errors.Is(err, reason) }):
			t.Fatalf("a refusal without a reason: %v", err)
		}
	})
}
