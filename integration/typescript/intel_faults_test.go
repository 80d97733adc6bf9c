package typescript

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/pem"
	"fmt"
	"math/big"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/sgx"
	"github.com/claviger/claviger/attest/tdx"
	"github.com/claviger/claviger/integration/internal/browsertest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// TestTypeScriptClientForgeries checks that the client agrees with package attest on SGX and TDX evidence that has one change each, in a
// certificate, a CRL, a collateral document or the quote. A forger signs the evidence under a test root.
//
// Cases whose names begin with "good: " must be accepted, and all others refused. Every stage of verification must refuse at least one.
func TestTypeScriptClientForgeries(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	browsertest.NeedPackages(t)
	f, q := newForger(t), new(evidenceCases)
	stages := map[attest.Stage]int{}
	addCase := func(name string, change forgery, at time.Time) {
		quote, c := f.makeEvidence(t, change)
		claims, _ := q.verifyAndAdd(f.verifier, name, quote, c, at)
		if stage := q.Cases[len(q.Cases)-1].Stage; (stage == "") != strings.HasPrefix(name, "good: ") {
			t.Errorf("%s: Go ends at stage %q (accepted: %v), want it to accept exactly the good cases", name, stage, claims != nil)
		} else {
			stages[stage]++
		}
	}
	for _, faults := range []map[string]forgery{certificateFaults(t, f), crlFaults(), documentFaults(t), quoteFaults()} {
		for name, change := range faults {
			addCase(name, change, forgedAt)
		}
	}
	for name, at := range map[string]time.Time{
		"good: the first second":  forgedAt.Truncate(24 * time.Hour),
		"the second before":       forgedAt.Truncate(24 * time.Hour).Add(-time.Second),
		"good: the last second":   forgedAt.Truncate(24*time.Hour).AddDate(0, 0, 30),
		"the second after":        forgedAt.Truncate(24*time.Hour).AddDate(0, 0, 30).Add(time.Second),
		"after all lists":         forgedAt.AddDate(0, 2, 0),
		"after all certificates":  forgedAt.AddDate(2, 0, 0),
		"before all certificates": forgedAt.AddDate(-2, 0, 0),
	} {
		addCase(name, forgery{}, at)
	}
	for _, stage := range []attest.Stage{"", "parse", "chain", "revocation", "collateral", "qe", "signature", "tcb"} {
		if stages[stage] == 0 {
			t.Errorf("want a case that ends at stage %q, got %v", stage, stages)
		}
	}
	q.compareWithClient(t)
}

// certificateFaults returns changes to the PCK certificate chain, and to the chain that signs the collateral.
func certificateFaults(t *testing.T, f *forger) map[string]forgery {
	p384, err := ecdsa.GenerateKey(elliptic.P384(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	faults := map[string]forgery{
		"good: unchanged":          {},
		"good: unchanged, of a TD": {tee: attest.TDX},
		"good: root first":         {chain: func(s string) string { p := strings.SplitAfter(s, "END CERTIFICATE-----\n"); return p[2] + p[0] + p[1] }},
		"good: no line breaks":     {chain: func(s string) string { return strings.ReplaceAll(s, "-----\n-----", "----------") }},
		"good: CRLF and NUL":       {chain: func(s string) string { return strings.ReplaceAll(s, "\n", "\r\n") + "\x00" }},
		"text before":              {chain: func(s string) string { return "x" + s }},
		"text behind":              {chain: func(s string) string { return s + "x" }},
		"text between":             {chain: func(s string) string { return strings.Replace(s, "-----\n-----", "-----\nx\n-----", 1) }},
		"two certificates":         {chain: func(s string) string { return s[:strings.LastIndex(s, "-----BEGIN")] }},
		"four certificates":        {chain: func(s string) string { return s + s[strings.LastIndex(s, "-----BEGIN"):] }},
		"one twice": {chain: func(s string) string {
			i := strings.LastIndex(s, "-----BEGIN")
			return s[:i] + s[:strings.Index(s, "END CERTIFICATE-----")+20]
		}},
		"no chain":                {chain: func(string) string { return "" }},
		"bits that are not used":  {chain: setUnusedBase64Bit},
		"a tab inside the Base64": {chain: func(s string) string { return strings.Replace(s, "\nMII", "\nM\tII", 1) }},
	}
	for _, role := range []string{"root", "ca", "leaf", "signing"} {
		set := func(name string, edit func(c *x509.Certificate)) {
			faults[name+" of "+role] = forgery{cert: func(w string, c *x509.Certificate) {
				if w == role {
					edit(c)
				}
			}}
		}
		extension := func(critical bool, numbers ...int) func(c *x509.Certificate) {
			return func(c *x509.Certificate) {
				c.ExtraExtensions = append(c.ExtraExtensions, pkix.Extension{Id: numbers, Critical: critical, Value: []byte{5, 0}})
			}
		}
		set("good: an unknown extension", extension(false, 1, 2, 3, 4))
		set("an unknown critical extension", extension(true, 1, 2, 3, 4))
		set("another name", func(c *x509.Certificate) { c.Subject.CommonName = "Intel SGX" })
		set("expired", func(c *x509.Certificate) { c.NotAfter = forgedAt.Add(-time.Second) })
		set("good: ends now", func(c *x509.Certificate) { c.NotAfter = forgedAt })
		set("early", func(c *x509.Certificate) { c.NotBefore = forgedAt.Add(time.Second) })
		set("no key usage", func(c *x509.Certificate) { c.KeyUsage = 0 })
		set("all key usages", func(c *x509.Certificate) { c.KeyUsage = 0x1ff })
		set("no constraints", func(c *x509.Certificate) { c.BasicConstraintsValid, c.IsCA = false, false })
		set("the other constraint", func(c *x509.Certificate) { c.IsCA = !c.IsCA })
		set("SHA-384", func(c *x509.Certificate) { c.SignatureAlgorithm = x509.ECDSAWithSHA384 })
		set("good: a long serial number", func(c *x509.Certificate) { c.SerialNumber = new(big.Int).Lsh(big.NewInt(0xff), 150) })
		set("good: until 2060", func(c *x509.Certificate) { c.NotAfter = time.Date(2060, 1, 1, 0, 0, 0, 0, time.UTC) })
		faults["P-384 of "+role] = forgery{public: func(w string) any {
			if w == role {
				return &p384.PublicKey
			}
			return nil
		}}
		faults["another key of "+role] = forgery{public: func(w string) any {
			if w == role {
				return &f.keys["attestation"].PublicKey
			}
			return nil
		}}
	}
	// The root and the CA may have all key usages. The two end-entity certificates may not.
	for _, role := range []string{"root", "ca"} {
		faults["good: all key usages of "+role] = faults["all key usages of "+role]
		delete(faults, "all key usages of "+role)
	}
	for name, edit := range sgxExtensionFaults(t, f) {
		faults[name] = forgery{cert: func(w string, c *x509.Certificate) {
			if w == "leaf" {
				c.ExtraExtensions = edit
			}
		}}
	}
	return faults
}

// setUnusedBase64Bit makes a PEM chain non-canonical. It sets an unused bit in the last character before the first Base64 padding.
func setUnusedBase64Bit(s string) string {
	end := strings.Index(s, "=\n-----END")
	if end < 0 { // no certificate happens to be padded, so make the chain invalid in another way
		return "x" + s
	}
	last := strings.TrimRight(s[:end], "=")
	return last[:len(last)-1] + string(last[len(last)-1]+1) + s[len(last):]
}

// sgxExtensionFaults returns variants of the PCK certificate's SGX extension. It has seven parts, of which the last two are optional.
func sgxExtensionFaults(t *testing.T, f *forger) map[string][]pkix.Extension {
	type part struct {
		ID    asn1.ObjectIdentifier
		Value asn1.RawValue
	}
	var good []part
	if _, err := asn1.Unmarshal(f.sgxExtension.Value, &good); err != nil || len(good) != 7 {
		t.Fatalf("parse the SGX extension: got %d parts and error %v, want 7 parts", len(good), err)
	}
	faults := map[string][]pkix.Extension{"no SGX extension": nil}
	add := func(name string, parts ...part) {
		value, err := asn1.Marshal(parts)
		if err != nil {
			t.Fatal(err)
		}
		faults[name] = []pkix.Extension{{Id: f.sgxExtension.Id, Value: value}}
	}
	octets := func(n int) asn1.RawValue { return asn1.RawValue{Tag: asn1.TagOctetString, Bytes: make([]byte, n)} }
	for i := range good {
		without := append(append([]part{}, good[:i]...), good[i+1:]...)
		twice := append([]part{good[i]}, good...)
		other := append([]part{}, good...)
		longer := append([]part{}, good...)
		optional := ""
		if i >= 5 {
			optional = "good: "
		}
		add(fmt.Sprintf("%sSGX extension without part %d", optional, i+1), without...)
		add(fmt.Sprintf("SGX extension with part %d twice", i+1), twice...)
		other[i].ID = append(append(asn1.ObjectIdentifier{}, f.sgxExtension.Id...), 8)
		add(fmt.Sprintf("SGX extension with part 8 for part %d", i+1), other...)
		longer[i].Value = octets(17)
		add(fmt.Sprintf("SGX extension with 17 bytes as part %d", i+1), longer...)
	}
	for name, value := range map[string][]byte{"type 3": {asn1.TagEnum, 1, 3}, "type as a number": {asn1.TagInteger, 1, 1}, "TCB of none": {0x30, 0}} {
		parts := append([]part{}, good...)
		i := 4
		if name == "TCB of none" {
			i = 1
		}
		parts[i].Value = asn1.RawValue{FullBytes: value}
		add("SGX extension with "+name, parts...)
	}
	faults["trailing byte in the SGX extension"] = []pkix.Extension{{Id: f.sgxExtension.Id, Value: append(bytes.Clone(f.sgxExtension.Value), 0)}}
	return faults
}

// crlFaults returns changes to the revocation lists of the root and of the PCK CA.
func crlFaults() map[string]forgery {
	faults := map[string]forgery{}
	for _, role := range []string{"root", "ca"} {
		set := func(name string, edit func(l *x509.RevocationList)) {
			faults[name+" in the CRL of "+role] = forgery{crl: func(w string, l *x509.RevocationList) {
				if w == role {
					edit(l)
				}
			}}
		}
		revoke := func(serials ...int64) func(l *x509.RevocationList) {
			return func(l *x509.RevocationList) {
				for _, s := range serials {
					l.RevokedCertificateEntries = append(l.RevokedCertificateEntries, x509.RevocationListEntry{SerialNumber: big.NewInt(s), RevocationTime: forgedAt, ReasonCode: 1})
				}
			}
		}
		extension := func(critical bool, numbers ...int) func(l *x509.RevocationList) {
			return func(l *x509.RevocationList) {
				l.ExtraExtensions = []pkix.Extension{{Id: numbers, Critical: critical, Value: []byte{2, 1, 1}}}
			}
		}
		set("good: others", revoke(1, 2, 3))
		set("expired", func(l *x509.RevocationList) { l.NextUpdate = forgedAt.Add(-time.Second) })
		set("early", func(l *x509.RevocationList) { l.ThisUpdate = forgedAt.Add(time.Second) })
		set("a delta", extension(true, 2, 5, 29, 27))
		set("a partition", extension(false, 2, 5, 29, 28))
		set("good: a large number", func(l *x509.RevocationList) { l.Number = new(big.Int).Lsh(big.NewInt(1), 100) })
	}
	add := func(name string, role string, serial int64) {
		faults[name] = forgery{crl: func(w string, l *x509.RevocationList) {
			if w == role {
				l.RevokedCertificateEntries = []x509.RevocationListEntry{{SerialNumber: big.NewInt(serial), RevocationTime: forgedAt}}
			}
		}}
	}
	// The forger gives each certificate the serial number 100 + len(role).
	add("revoked leaf", "ca", 104)
	add("revoked CA", "root", 102)
	add("revoked signer", "root", 107)
	add("good: the leaf's number in the root's list", "root", 104)
	afterSigning := func(edit func(c *attest.Collateral)) forgery {
		return forgery{afterSigning: func(q []byte, c *attest.Collateral) []byte { edit(c); return q }}
	}
	faults["good: lists in PEM"] = afterSigning(func(c *attest.Collateral) {
		c.RootCRL = pem.EncodeToMemory(&pem.Block{Type: "X509 CRL", Bytes: c.RootCRL})
		c.PCKCRL = pem.EncodeToMemory(&pem.Block{Type: "X509 CRL", Bytes: c.PCKCRL})
	})
	faults["lists as certificates"] = afterSigning(func(c *attest.Collateral) {
		c.RootCRL = pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: c.RootCRL})
	})
	faults["lists that changed places"] = afterSigning(func(c *attest.Collateral) { c.RootCRL, c.PCKCRL = c.PCKCRL, c.RootCRL })
	faults["a byte behind a list"] = afterSigning(func(c *attest.Collateral) { c.PCKCRL = append(c.PCKCRL, 0) })
	faults["a changed list"] = afterSigning(func(c *attest.Collateral) { c.PCKCRL[40] ^= 1 })
	faults["no list"] = afterSigning(func(c *attest.Collateral) { c.PCKCRL = nil })
	faults["a list that is too large"] = afterSigning(func(c *attest.Collateral) { c.PCKCRL = append(c.PCKCRL, make([]byte, attest.MaxCRL)...) })
	return faults
}

// documentFaults returns changes to the JSON of the TCB info and the QE identity. Most replace one text by another before the document is
// signed. Those at the end change a signed document.
func documentFaults(t *testing.T) map[string]forgery {
	faults := map[string]forgery{}
	for _, tee := range []attest.TEE{attest.SGX, attest.TDX} {
		add := func(name, old, with string) {
			found := false // in either of the two documents
			faults[fmt.Sprintf("%s, %s", name, tee)] = forgery{
				tee: tee,
				document: func(text string) string {
					found = found || strings.Contains(text, old)
					return strings.Replace(text, old, with, 1)
				},
				afterSigning: func(quote []byte, _ *attest.Collateral) []byte {
					if !found {
						t.Errorf("%s, %s: neither document has %q to replace", name, tee, old)
					}
					return quote
				},
			}
		}
		add("good: an unknown key", `"fmspc"`, `"new":[{"a":null,"b":[true,-1.5e3,"\u00e4\n"]}],"fmspc"`)
		add("good: white space that is signed", `"fmspc":`, "\"fmspc\" :\r\n\t ")
		add("good: an escape that is signed", `"tcbStatus":"UpToDate"`, `"tcbStatus":"UpTo\u0044ate"`)
		add("good: a new status of the QE", `{"isvsvn":8},`, `{"isvsvn":8},"x":1,`)
		for i, status := range []string{"Revoked", "OutOfDate", "Invented", "NotSupported", "TDRelaunchAdvised"} {
			add(fmt.Sprintf("good: %s is the first status (%d)", status, i), `"tcbStatus":"UpToDate"`, fmt.Sprintf(`"tcbStatus":%q`, status))
		}
		for _, p := range [][2]string{
			{`"fmspc":"`, `"fmspc":"00","fmspc":"`}, {`"fmspc":"`, `"\u0066mspc":"00","fmspc":"`}, {`"fmspc"`, `"FMSPC"`}, {`"fmspc":"5`, `"fmspc":"6`}, {`"fmspc":"5`, `"fmspc":"g`},
			{`"pceId":"0000"`, `"pceId":"0001"`}, {`"pceId":"0000"`, `"pceId":0`}, {`"tcbType":0`, `"tcbType":1`}, {`"tcbType":0`, `"tcbType":-0`}, {`"tcbType":0`, `"tcbType":0.0`},
			{`"tcbType":0`, `"tcbType":00`}, {`"tcbType":0,`, `"tcbType":0,,`}, {`"tcbType":0,`, ``}, {`"version":3`, `"version":4`}, {`"version":3`, `"version":1`}, {`"version":2`, `"version":3`},
			{`"version":3`, `"version":3e0`}, {`"version":3`, `"version":"3"`}, {`"id":"QE"`, `"id":"QVE"`}, {`"id":"TD_QE"`, `"id":"QE"`}, {`"id":"SGX"`, `"id":"TDX"`}, {`"id":"TDX"`, `"id":"SGX"`},
			{`"isvprodid":`, `"isvprodid":6553`}, {`"isvprodid":`, `"isvprodid":1`}, {`"mrsigner":"`, `"mrsigner":"0`}, {`"miscselect":"00`, `"miscselect":"01`}, {`"attributesMask":"F`, `"attributesMask":"G`},
			{`"pcesvn":13`, `"pcesvn":65536`}, {`"svn":255`, `"svn":256`}, {`"svn":10`, `"svn":"10"`}, {`{"svn":0},`, ``}, {`{"svn":0},`, `{"svn":0},{"svn":0},`}, {`{"svn":0},`, `0,`},
			{`"tcbStatus":"UpToDate"`, `"tcbStatus":""`}, {`"tcbStatus":"UpToDate"`, `"tcbStatus":"Up To"`}, {`"tcbStatus":"UpToDate"`, `"TcbStatus":"UpToDate"`},
			{`"advisoryIDs":["`, `"advisoryIDs":["","`}, {`"advisoryIDs":["`, `"advisoryIDs":[1,"`}, {`"advisoryIDs":[`, `"advisoryIDs":{"a":1},"x":[`}, {`"isvsvn":8`, `"isvsvn":-8`},
			{`"tcbDate":"2`, `"tcbDate":"1999-12-31T24:00:00Z","x":"2`}, {`"tcbDate":"2`, `"tcbDate":"1999-12-31T1:00:00Z","x":"2`}, {`"tcbDate":"2`, `"tcbDate":"1999-02-30T01:00:00Z","x":"2`},
			{`"tcbDate":"2`, `"tcbDate":"1999-12-31T01:00:00.5Z","x":"2`}, {`"tcbDate":"2`, `"tcbDate":"1999-12-31T01:00:00+00:00","x":"2`}, {`"tcbDate":"2`, `"tcbDate":"1999-12-31","x":"2`},
			{`"issueDate":"2026`, `"issueDate":"2027`}, {`"nextUpdate":"2026`, `"nextUpdate":"2025`}, {`"tcbLevels":[`, `"tcbLevels":[{},`}, {`"tcbLevels"`, `"tcbLevel"`},
			{`"tcbLevels":[`, `"tcbLevels":[],"x":[`}, {`"tcbEvaluationDataNumber":`, `"tcbEvaluationDataNumber":99999999`}, {`"fmspc":`, `"x":"` + "\x01" + `","fmspc":`},
			{`"fmspc":`, `"x":"` + "\xff" + `","fmspc":`}, {`"fmspc":`, `"x":` + strings.Repeat("[", 20) + strings.Repeat("]", 20) + `,"fmspc":`}, {`"fmspc":`, `"x":"\x","fmspc":`},
			{`"fmspc":`, `"x":nul,"fmspc":`}, {`"fmspc":`, `"x":+1,"fmspc":`}, {`"fmspc":`, `"x":1.,"fmspc":`}, {`"fmspc":`, `x:1,"fmspc":`}, {`"fmspc":`, `"x","fmspc":`},
			{`"tdxModule":`, `"tdxModules":`}, {`"id":"TDX_01"`, `"id":"TDX_03"`}, {`"id":"TDX_01"`, `"id":"TDX_02"`}, {`"tdxModuleIdentities":[`, `"tdxModuleIdentities":[],"x":[`},
			{`"tcbType":0`, `"tdxModule":{},"tcbType":0`},
		} {
			inSGX := !strings.Contains(p[0], "TD") && !strings.Contains(p[0], "tdx")
			inTDX := p[0] != `"id":"SGX"` && p[0] != `"id":"QE"`
			if (tee == attest.SGX && inSGX) || (tee == attest.TDX && inTDX) {
				add(fmt.Sprintf("%.30q for %.60q", p[1], p[0]), p[0], p[1])
			}
		}
		many := strings.Builder{}
		for i := range 64 {
			fmt.Fprintf(&many, `"k%d":0,`, i)
		}
		add("too many keys", `"fmspc"`, many.String()+`"fmspc"`)
	}
	afterSigning := func(edit func(c *attest.Collateral)) forgery {
		return forgery{afterSigning: func(q []byte, c *attest.Collateral) []byte { edit(c); return q }}
	}
	replace := func(part *[]byte, old, with string) {
		if !bytes.Contains(*part, []byte(old)) {
			t.Errorf("the collateral has no %q to replace", old)
		}
		*part = bytes.Replace(*part, []byte(old), []byte(with), 1)
	}
	faults["something unsigned"] = afterSigning(func(c *attest.Collateral) { replace(&c.TCBInfo, `{"tcbInfo"`, `{"x":1,"tcbInfo"`) })
	faults["good: white space around"] = afterSigning(func(c *attest.Collateral) { replace(&c.TCBInfo, `{"tcbInfo":`, "\n { \"tcbInfo\" : ") })
	faults["white space inside"] = afterSigning(func(c *attest.Collateral) { replace(&c.TCBInfo, `"fmspc":`, `"fmspc": `) })
	faults["a byte-order mark"] = afterSigning(func(c *attest.Collateral) { replace(&c.TCBInfo, `{"tcbInfo"`, "\ufeff{\"tcbInfo\"") })
	faults["text behind"] = afterSigning(func(c *attest.Collateral) { c.QEIdentity = append(c.QEIdentity, "{}"...) })
	faults["documents that changed places"] = afterSigning(func(c *attest.Collateral) { c.TCBInfo, c.QEIdentity = c.QEIdentity, c.TCBInfo })
	faults["a changed document"] = afterSigning(func(c *attest.Collateral) { replace(&c.QEIdentity, "Revoked", "Revoket") })
	faults["a document that is too large"] = afterSigning(func(c *attest.Collateral) { c.QEIdentity = append(c.QEIdentity, make([]byte, attest.MaxQEIdentity)...) })
	faults["a truncated TCB signing chain"] = forgery{afterSigning: func(q []byte, c *attest.Collateral) []byte { c.TCBSigningChain = c.TCBSigningChain[:900]; return q }}
	return faults
}

// quoteFaults returns changes to the report of the quoting enclave (QE), the attestation key, the TD report and the quote's bytes.
func quoteFaults() map[string]forgery {
	faults := map[string]forgery{
		"QE of another signer":            {qe: func(r *sgx.Report) { r.MRSigner[0] ^= 1 }},
		"QE of another product":           {qe: func(r *sgx.Report) { r.ISVProdID++ }},
		"QE in debug mode":                {qe: func(r *sgx.Report) { r.Attributes[0] |= 2 }},
		"QE with MISCSELECT":              {qe: func(r *sgx.Report) { r.MiscSelect = 1 << 24 }},
		"good: QE that is old":            {qe: func(r *sgx.Report) { r.ISVSVN = 6 }},
		"good: QE that is revoked":        {qe: func(r *sgx.Report) { r.ISVSVN = 3 }},
		"good: QE that is unlisted":       {qe: func(r *sgx.Report) { r.ISVSVN = 0 }},
		"QE report that binds no key":     {qe: func(r *sgx.Report) { r.ReportData = [64]byte{} }},
		"good: QE report with extra data": {qe: func(r *sgx.Report) { r.ReportData[40] = 1 }},
		"a key that is no point":          {key: func(k *[64]byte) { k[63] ^= 1 }},
		"a key of zeros":                  {key: func(k *[64]byte) { *k = [64]byte{} }},
		"unknown TDX module":              {tee: attest.TDX, td: func(b *tdx.Body, _ *tdx.Body15) { b.TEETCBSVN[1] = 2 }},
		"SEAM attributes":                 {tee: attest.TDX, td: func(b *tdx.Body, _ *tdx.Body15) { b.SEAMAttributes[7] = 1 }},
		"SEAM signer":                     {tee: attest.TDX, td: func(b *tdx.Body, _ *tdx.Body15) { b.MRSignerSEAM[7] = 1 }},
		"good: unknown module in force, which is a status": {tee: attest.TDX, td: func(b *tdx.Body, more *tdx.Body15) {
			b.TEETCBSVN[0], more.TEETCBSVN2 = 6, [16]byte{11, 2, 10}
		}},
	}
	afterSigning := func(name string, tee attest.TEE, edit func(q []byte) []byte) {
		faults[name+", "+string(tee)] = forgery{tee: tee, afterSigning: func(q []byte, _ *attest.Collateral) []byte { return edit(q) }}
	}
	for _, tee := range []attest.TEE{attest.SGX, attest.TDX} {
		for _, n := range []int{0, 1, 47, 48, 100, 431, 432, 436, 700, 1100, 1500} {
			afterSigning(fmt.Sprintf("the first %d bytes", n), tee, func(q []byte) []byte { return q[:n] })
		}
		afterSigning("a byte behind it", tee, func(q []byte) []byte { return append(q, 0) })
		afterSigning("too large", tee, func(q []byte) []byte { return append(q, make([]byte, attest.MaxQuote)...) })
		afterSigning("text", tee, func(q []byte) []byte { return fmt.Appendf(nil, "%x", q) })
		afterSigning("an Open Enclave report", tee, func(q []byte) []byte { return append([]byte{1, 0, 0, 0, 2, 0, 0, 0, 1, 2, 0, 0, 0, 0, 0, 0}, q...) })
		for _, at := range []int{0, 2, 4, 12} { // version, key type, TEE, vendor
			for _, with := range []byte{0, 1, 2, 3, 4, 5, 6, 0x81} {
				afterSigning(fmt.Sprintf("byte %d is %d", at, with), tee, func(q []byte) []byte {
					if q[at] == with { // the byte has this value already, so use an invalid one
						with = 7
					}
					q[at] = with
					return q
				})
			}
		}
	}
	return faults
}
