package typescript

import (
	"bytes"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/hex"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fxamacker/cbor/v2"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/nitro"
	"github.com/claviger/claviger/attest/simpki"
	"github.com/claviger/claviger/attest/vectortest"
	"github.com/claviger/claviger/integration/internal/browsertest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// TestTypeScriptClientAWSVectors checks that the client agrees with Go on the third-party Nitro and NitroTPM documents, and with the
// verdict that is recorded for each.
func TestTypeScriptClientAWSVectors(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	browsertest.NeedPackages(t)
	genuine, err := attest.NewVerifier(attest.Config{Root: attest.IntelRoot()})
	if err != nil {
		t.Fatal(err)
	}
	read := func(file string) []byte {
		raw, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		return raw
	}
	q := new(evidenceCases)
	for _, c := range vectortest.Platforms(t, "nitro", "nitrotpm") {
		document, root, at := read(c.Files["document"]), read(c.Files["root"]), time.Unix(c.Time, 0)
		if bytes.Equal(root, nitro.AWSRoot().Raw) {
			_, _ = q.verifyAndAdd(genuine, c.ID, document, nil, at)
		} else {
			q.addUnderAWSRoot(t, c.ID, root, document, at)
		}
		q.lastCase().Valid, q.lastCase().Demand = c.Expect.Valid, c.Demand
	}
	if len(q.Cases) < 46 {
		t.Fatalf("found %d AWS vectors, want at least 46", len(q.Cases))
	}
	instance := read(filepath.Join(vectortest.Dir(t), "platforms/nitro/8d02c24a9752e925.cbor"))
	if claims, err := q.verifyAndAdd(genuine, "the genuine document of NitroTPM", instance, nil, time.Unix(1774478165, 0)); err != nil || claims.TEE != attest.NitroTPM {
		t.Errorf("verify the genuine NitroTPM document: error %v, want claims of that TEE", err)
	}
	q.compareWithClient(t)
}

func (q *evidenceCases) lastCase() *evidenceCase { return &q.Cases[len(q.Cases)-1] }

// addUnderAWSRoot adds a document that is verified under the given root in place of AWS's. Package nitro gives the expected verdict.
func (q *evidenceCases) addUnderAWSRoot(t *testing.T, name string, root, document []byte, at time.Time) {
	t.Helper()
	certificate, err := x509.ParseCertificate(root)
	if err != nil {
		t.Fatal(err)
	}
	d, err := nitro.Parse(document)
	if err == nil {
		var v *nitro.Verifier
		if v, err = nitro.NewVerifier(certificate, nitro.Caches{}); err == nil {
			_, err = v.Verify(d, at)
		}
	}
	intel := attest.IntelRoot().ID()
	q.Cases = append(q.Cases, evidenceCase{
		Name: name, Quote: q.addContent(document), At: at.UnixMilli(), Root: hex.EncodeToString(intel[:]), AWSRoot: certificate.RawSubjectPublicKeyInfo,
		Accepted: err == nil, Code: refusalCode(err),
	})
}

// nitroFault is one change to a simulated Nitro attestation document. The zero value changes nothing.
type nitroFault struct {
	wantError     string // a part of the client's refusal; empty if the document is good
	beforeSigning func(d *simpki.NitroDocument)
	afterSigning  func(raw []byte) []byte
	verifyAfter   time.Duration // from the document's time to its verification
}

// withField sets a field of the payload before it is signed. Nil removes the field.
func withField(name string, value any, wantError string) nitroFault {
	return nitroFault{wantError: wantError, beforeSigning: func(d *simpki.NitroDocument) {
		name := name
		if name == "pcrs" && d.TPM {
			name = "nitrotpm_pcrs"
		}
		d.EditFields = func(fields []simpki.NitroField) []simpki.NitroField {
			fields = slices.DeleteFunc(fields, func(f simpki.NitroField) bool { return f.Name == name })
			if value == nil {
				return fields
			}
			return append(fields, simpki.NitroField{Name: name, Value: value})
		}
	}}
}

func editFields(wantError string, edit func([]simpki.NitroField) []simpki.NitroField) nitroFault {
	return nitroFault{wantError: wantError, beforeSigning: func(d *simpki.NitroDocument) { d.EditFields = edit }}
}

func rawCBOR(digits string) cbor.RawMessage {
	raw, _ := hex.DecodeString(digits)
	return raw
}

// A simulated document begins 84 44 a1013822 a0 59, and ends with 58 60 and its signature.
const payloadAt, signatureItem = 7, 2 + 96

// nitroEncodingFaults returns changes to the CBOR and COSE encoding of a signed document. In this and the following tables, a case with an
// empty error text must be accepted.
func nitroEncodingFaults() map[string]nitroFault {
	afterSigning := func(wantError string, change func(raw []byte) []byte) nitroFault {
		return nitroFault{wantError: wantError, afterSigning: change}
	}
	splice := func(wantError string, from, to int, digits string) nitroFault {
		return afterSigning(wantError, func(raw []byte) []byte { return slices.Replace(raw, from, to, rawCBOR(digits)...) })
	}
	payload := func(wantError string, change func(payload []byte) []byte) nitroFault {
		return afterSigning(wantError, func(raw []byte) []byte {
			p := change(bytes.Clone(raw[payloadAt+3 : len(raw)-signatureItem]))
			return slices.Concat(raw[:payloadAt+1], []byte{byte(len(p) >> 8), byte(len(p))}, p, raw[len(raw)-signatureItem:])
		})
	}
	digest := func(wantError, digits string) nitroFault {
		return payload(wantError, func(p []byte) []byte { return bytes.Replace(p, []byte("\x66SHA384"), rawCBOR(digits), 1) })
	}
	return map[string]nitroFault{
		"unchanged":                      {},
		"COSE's tag":                     splice("", 0, 0, "d2"),
		"an empty map without a length":  splice("", 6, 7, "bfff"),
		"a long form of a length":        splice("", 1, 2, "5804"),
		"an array without a length":      afterSigning("", func(raw []byte) []byte { raw[0] = 0x9f; return append(raw, 0xff) }),
		"a fifth member":                 afterSigning("not a COSE_Sign1", func(raw []byte) []byte { raw[0] = 0x9f; return append(raw, 0, 0xff) }),
		"a header in chunks":             splice("", 1, 6, "5f42a101423822ff"),
		"a chunk of text":                splice("unknown type", 1, 6, "5f6161ff"),
		"a cut signature":                afterSigning("truncated", func(raw []byte) []byte { return raw[:len(raw)-1] }),
		"the first byte alone":           afterSigning("truncated", func(raw []byte) []byte { return raw[:1] }),
		"a length of 2^64-1":             splice("truncated", payloadAt, payloadAt+3, "5bffffffffffffffff"),
		"a byte after the end":           afterSigning("trailing bytes", func(raw []byte) []byte { return append(raw, 0) }),
		"too many bytes":                 afterSigning("too large", func(raw []byte) []byte { return append(raw, make([]byte, nitro.MaxDocument)...) }),
		"a deep header":                  splice("too deeply", 6, 7, strings.Repeat("81", 5000)+"00"),
		"ES256":                          splice("ES384", 1, 6, "43a10126"),
		"an unprotected header":          splice("unprotected header", 6, 7, "a10400"),
		"a tag inside":                   splice("unknown type", payloadAt, payloadAt, "d818"),
		"a short signature":              afterSigning("96 bytes", func(raw []byte) []byte { raw[len(raw)-signatureItem+1]--; return raw[:len(raw)-1] }),
		"a changed signature":            afterSigning("does not verify", func(raw []byte) []byte { raw[len(raw)-1]++; return raw }),
		"a zero signature":               afterSigning("does not verify", func(raw []byte) []byte { clear(raw[len(raw)-96:]); return raw }),
		"a byte after the payload's end": payload("trailing bytes", func(p []byte) []byte { return append(p, 0) }),
		// The first case fails only at the signature, which shows that both parsers accept a text string in chunks.
		"a text in chunks":          digest("does not verify", "7f6353484163333834ff"),
		"a character in two chunks": digest("UTF-8", "7f61c361a9ff"),
	}
}

// nitroPayloadFaults returns changes to a document's fields. They are made before signing, so the signature is valid.
func nitroPayloadFaults() map[string]nitroFault {
	register := func(n int, value []byte, wantError string) nitroFault {
		return nitroFault{wantError: wantError, beforeSigning: func(d *simpki.NitroDocument) {
			d.PCRs[n] = value
			if value == nil {
				delete(d.PCRs, n)
			}
		}}
	}
	zeros := "5830" + strings.Repeat("00", 48)
	return map[string]nitroFault{
		"a repeated field":    editFields("repeated key", func(f []simpki.NitroField) []simpki.NitroField { return append(f, f[0]) }),
		"a repeated register": withField("pcrs", rawCBOR("a202"+zeros+"1802"+zeros), "repeated key"),
		"both kinds of registers": editFields("either pcrs or nitrotpm_pcrs", func(f []simpki.NitroField) []simpki.NitroField {
			return append(f, simpki.NitroField{Name: map[string]string{"pcrs": "nitrotpm_pcrs", "nitrotpm_pcrs": "pcrs"}[f[3].Name]})
		}),
		"no registers":              withField("pcrs", nil, "either pcrs"),
		"no PCR2":                   register(2, nil, "lacks a PCR2"),
		"a PCR2 of SHA-256":         register(2, make([]byte, 32), "lacks a PCR2"),
		"a PCR31 of SHA-512":        register(31, make([]byte, 64), ""),
		"a PCR32":                   register(32, make([]byte, 48), "0 to 31"),
		"a PCR-1":                   register(-1, make([]byte, 48), "0 to 31"),
		"a register of SHA-1":       register(5, make([]byte, 20), "48 or 64 bytes"),
		"a zero PCR0":               register(0, make([]byte, 48), ""),
		"a later field":             withField("later", []any{-1, 1.5, true, nil, map[string]any{"a": []int{}}}, ""),
		"a deep field":              withField("later", rawCBOR("8181818100"), "too deeply"),
		"a long list":               withField("later", make([]int, 65), "too large"),
		"a large field":             withField("later", make([]byte, 16<<10), "too large"),
		"no module":                 withField("module_id", "", "module_id"),
		"a module of another form":  withField("module_id", "\ufeffé", ""),
		"a module that is no UTF-8": withField("module_id", rawCBOR("61ff"), "UTF-8"),
		"SHA-256":                   withField("digest", "SHA256", "SHA384"),
		"no time":                   withField("timestamp", 0, "timestamp"),
		"a float for a time":        withField("timestamp", float64(forgedAt.UnixMilli()), "timestamp"),
		"a time of 64 bits":         withField("timestamp", uint64(1<<64-1), "timestamp"),
		"a time with a fraction":    withField("timestamp", forgedAt.UnixMilli()+120, ""),
		"the latest time":           withField("timestamp", forgedAt.Add(nitro.MaxSkew).UnixMilli(), ""),
		"a later time":              withField("timestamp", forgedAt.Add(nitro.MaxSkew).UnixMilli()+1, "the document is not valid before"),
		"no user_data":              withField("user_data", nil, ""),
		"empty user_data":           withField("user_data", []byte{}, ""),
		"65 bytes of user_data":     withField("user_data", bytes.Repeat([]byte{1}, 65), ""),
		"too much user_data":        withField("user_data", make([]byte, 1025), "user_data must"),
		"a text for a nonce":        withField("nonce", "x", "nonce must"),
		"undefined for a nonce":     withField("nonce", rawCBOR("f7"), "unknown type"),
		"the longest key":           withField("public_key", make([]byte, 1024), ""),
		"an empty key":              withField("public_key", []byte{}, "public_key must"),
	}
}

// nitroChainFaults returns changes to the certificate chain, which has a root, CAs for the region, zone and instance, and a leaf.
func nitroChainFaults() map[string]nitroFault {
	const region, zone, instance, leaf = 1, 2, 3, 4
	certificate := func(of int, wantError string, change func(*x509.Certificate)) nitroFault {
		return nitroFault{wantError: wantError, beforeSigning: func(d *simpki.NitroDocument) {
			d.EditCertificate = func(depth int, c *x509.Certificate) {
				if depth == of {
					change(c)
				}
			}
		}}
	}
	extension := func(of int, wantError string, critical bool, value string, id ...int) nitroFault {
		return certificate(of, wantError, func(c *x509.Certificate) {
			c.ExtraExtensions = []pkix.Extension{{Id: asn1.ObjectIdentifier(id), Critical: critical, Value: rawCBOR(value)}}
		})
	}
	bundle := func(wantError string, change func([][]byte) [][]byte) nitroFault {
		return editFields(wantError, func(f []simpki.NitroField) []simpki.NitroField { f[5].Value = change(f[5].Value.([][]byte)); return f })
	}
	begins := func(in time.Duration, wantError string) nitroFault {
		return certificate(leaf, wantError, func(c *x509.Certificate) { c.NotBefore = forgedAt.Add(in) })
	}
	return map[string]nitroFault{
		"the leaf's last instant":           {verifyAfter: 3 * time.Hour},
		"a leaf that has expired":           {verifyAfter: 3*time.Hour + time.Millisecond, wantError: "expired at"},
		"a leaf that begins in 3 s":         begins(3*time.Second, ""),
		"a leaf that begins in 5 min":       begins(nitro.MaxSkew, ""),
		"a leaf that begins later":          begins(nitro.MaxSkew+time.Second, "is not valid before"),
		"an issuer that has expired":        certificate(zone, "expired at", func(c *x509.Certificate) { c.NotAfter = forgedAt.Add(-time.Second) }),
		"an issuer that ends first":         certificate(instance, "", func(c *x509.Certificate) { c.NotAfter = forgedAt.Add(time.Minute) }),
		"an issuer that is not yet valid":   certificate(region, "is not valid before", func(c *x509.Certificate) { c.NotBefore = forgedAt.Add(24 * time.Hour) }),
		"an issuer that is not a CA":        certificate(zone, "may not issue", func(c *x509.Certificate) { c.IsCA, c.MaxPathLen = false, -1 }),
		"an issuer that may only sign CRLs": certificate(instance, "may not issue", func(c *x509.Certificate) { c.KeyUsage = x509.KeyUsageCRLSign }),
		"a path that is too long":           certificate(region, "may not issue", func(c *x509.Certificate) { c.MaxPathLen = 1 }),
		"a path of any length":              certificate(region, "", func(c *x509.Certificate) { c.MaxPathLen = -1 }),
		"an authority for a leaf":           certificate(leaf, "may not sign", func(c *x509.Certificate) { c.IsCA = true }),
		"a leaf for key agreement":          certificate(leaf, "may not sign", func(c *x509.Certificate) { c.KeyUsage = x509.KeyUsageKeyAgreement }),
		"a leaf without basic constraints":  certificate(leaf, "", func(c *x509.Certificate) { c.BasicConstraintsValid = false }),
		"a leaf signed with SHA-256":        certificate(leaf, "unexpected algorithm", func(c *x509.Certificate) { c.SignatureAlgorithm = x509.ECDSAWithSHA256 }),
		"critical name constraints": certificate(zone, "critical extension", func(c *x509.Certificate) {
			c.PermittedDNSDomains, c.PermittedDNSDomainsCritical = []string{"example.org"}, true
		}),
		"basic constraints that are not critical": extension(zone, "may not issue", false, "30030101ff", 2, 5, 29, 19),
		"an unknown extension":                    extension(leaf, "", false, "0500", 1, 2, 3),
		"an unknown critical extension":           extension(leaf, "critical extension", true, "0500", 1, 2, 3),
		"no certificate for a root":               bundle("", func(b [][]byte) [][]byte { b[0] = []byte{1}; return b }),
		"no bundle":                               bundle("cabundle", func([][]byte) [][]byte { return [][]byte{} }),
		"the root at the wrong end":               bundle("trusted root", func(b [][]byte) [][]byte { slices.Reverse(b); return b }),
		"the root alone":                          bundle("trusted root", func(b [][]byte) [][]byte { return b[:1] }),
		"a missing issuer":                        bundle("did not issue", func(b [][]byte) [][]byte { return slices.Delete(b, zone, zone+1) }),
		"a forged issuer":                         bundle("did not issue", func(b [][]byte) [][]byte { b[zone] = bytes.Clone(b[zone]); b[zone][len(b[zone])-1]++; return b }),
		"a forged region":                         bundle("trusted root", func(b [][]byte) [][]byte { b[region] = bytes.Clone(b[region]); b[region][len(b[region])-1]++; return b }),
	}
}

// nitroForger signs faulty documents under a simulated AWS root, and collects them as cases for the client.
type nitroForger struct {
	evidenceCases
	verifier *attest.Verifier
	machine  *simpki.Platform
}

func newNitroForger(t *testing.T, seed byte) *nitroForger {
	t.Helper()
	pki, err := simpki.New(simpki.Config{Seed: [32]byte{seed}, Now: forgedAt})
	if err != nil {
		t.Fatal(err)
	}
	f := new(nitroForger)
	if f.verifier, err = attest.NewVerifier(attest.Config{Root: pki.Root()}); err != nil {
		t.Fatal(err)
	}
	if f.machine, err = pki.Platform(simpki.PlatformConfig{Name: "machine"}); err != nil {
		t.Fatal(err)
	}
	return f
}

func (f *nitroForger) makeDocument(t *testing.T, tpm bool, fault nitroFault) []byte {
	t.Helper()
	d := simpki.NitroDocument{TPM: tpm, At: forgedAt, LeafBegin: forgedAt, PCRs: map[int][]byte{}, UserData: bytes.Repeat([]byte{7}, 64), Nonce: []byte{8}}
	for n := range 16 {
		d.PCRs[n] = bytes.Repeat([]byte{byte(n + 1)}, 48)
	}
	if fault.beforeSigning != nil {
		fault.beforeSigning(&d)
	}
	raw, err := f.machine.QuoteNitro(d)
	if err != nil {
		t.Fatal(err)
	}
	if fault.afterSigning != nil {
		return fault.afterSigning(raw)
	}
	return raw
}

// TestTypeScriptClientAWSFaults checks that the client agrees with Go on simulated documents with one fault each, and that its error names
// the fault.
func TestTypeScriptClientAWSFaults(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	browsertest.NeedPackages(t)
	f := newNitroForger(t, 12)
	faults := nitroEncodingFaults()
	maps.Copy(faults, nitroPayloadFaults())
	maps.Copy(faults, nitroChainFaults())
	genuine, err := attest.NewVerifier(attest.Config{Root: attest.IntelRoot()})
	if err != nil {
		t.Fatal(err)
	}
	for _, tpm := range []bool{false, true} {
		addCase := func(v *attest.Verifier, name string, fault nitroFault) {
			name = fmt.Sprintf("%s, TPM %t", name, tpm)
			if _, err := f.verifyAndAdd(v, name, f.makeDocument(t, tpm, fault), nil, forgedAt.Add(fault.verifyAfter)); (err == nil) != (fault.wantError == "") {
				t.Errorf("%s: Go's verifier returned %v, want a refusal: %t", name, err, fault.wantError != "")
			}
			f.lastCase().WantMessage = fault.wantError
		}
		for name, fault := range faults {
			addCase(f.verifier, name, fault)
		}
		addCase(newNitroForger(t, 13).verifier, "another simulator's root", nitroFault{wantError: "not under the trusted root"})
		addCase(genuine, "AWS's root", nitroFault{wantError: "not under the trusted root of AWS"})
	}
	f.compareWithClient(t)
}

// TestTypeScriptClientAWSMutations checks that the client agrees with Go on random changes from a fixed seed. Two thirds change the bytes
// of a signed document, and the others replace a field before signing.
func TestTypeScriptClientAWSMutations(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	browsertest.NeedPackages(t)
	f := newNitroForger(t, 14)
	random := rand.New(rand.NewPCG(5, 6))
	stages := map[attest.Stage]int{}
	good := [][]byte{f.makeDocument(t, false, nitroFault{}), f.makeDocument(t, true, nitroFault{})}
	names := []string{"module_id", "digest", "timestamp", "pcrs", "certificate", "cabundle", "public_key", "user_data", "nonce", "later"}
	for i := range 1500 {
		raw := mutateBytes(random, good[i%2])
		if i%3 == 0 {
			raw = f.makeDocument(t, i%2 == 1, withField(names[random.IntN(len(names))], randomItem(random, 4), ""))
		}
		_, _ = f.verifyAndAdd(f.verifier, fmt.Sprint("mutation ", i), raw, nil, forgedAt)
		stages[f.lastCase().Stage]++
	}
	for _, stage := range []attest.Stage{"", "parse", "chain", "signature"} {
		if stages[stage] < 20 {
			t.Errorf("want at least 20 cases that end at stage %q, got %v", stage, stages)
		}
	}
	f.compareWithClient(t)
}

// mutateBytes returns a copy with one change. Half of the changes hit the first bytes, which have most of the structure.
func mutateBytes(r *rand.Rand, good []byte) []byte {
	raw := bytes.Clone(good)
	at := r.IntN([]int{120, len(good)}[r.IntN(2)])
	switch r.IntN(8) {
	case 0:
		return raw[:at]
	case 1:
		return slices.Insert(raw, at, byte(r.Uint32()))
	case 2:
		return slices.Delete(raw, at, at+1)
	case 3, 4:
		raw[at] = byte(r.Uint32())
	default:
		raw[at] ^= 1 << r.IntN(8)
	}
	return raw
}

// randomItem returns a random CBOR value. levels limits the nesting of its lists and maps.
func randomItem(r *rand.Rand, levels int) any {
	switch n := r.IntN(6); {
	case n == 0 && levels > 0:
		return []any{randomItem(r, levels-1), randomItem(r, levels-1)}
	case n == 1 && levels > 0:
		return map[any]any{r.IntN(40) - 4: randomItem(r, levels-1), "key": randomItem(r, levels-1)}
	case n == 2:
		return bytes.Repeat([]byte{3}, []int{0, 1, 48, 63, 64, 512, 513, 1024, 1025}[r.IntN(9)])
	}
	items := strings.Fields(`00 01 20 1bffffffffffffffff 3bffffffffffffffff f4 f6 f7 f0 f820 f93c00 fb7ff8000000000000 60 66534841333834
		6d692d312d656e632d74706d2d78 80 a0`)
	return rawCBOR(items[r.IntN(len(items))])
}
