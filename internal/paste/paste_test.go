package paste_test

import (
	"bytes"
	"crypto/x509"
	"encoding/base64"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"net/url"
	"reflect"
	"strings"
	"testing"
	"time"
	"unicode/utf16"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/sgx"
	"github.com/claviger/claviger/attest/simpki"
	"github.com/claviger/claviger/attest/tdx"
	"github.com/claviger/claviger/internal/oereport"
	"github.com/claviger/claviger/internal/paste"
)

var now = time.Date(2026, 3, 14, 15, 9, 26, 0, time.UTC)

// newEvidence returns a quote of each TEE, and collateral with its revocation lists in DER.
func newEvidence(t testing.TB) (inSGX, inTDX []byte, c *attest.Collateral) {
	t.Helper()
	pki, err := simpki.New(simpki.Config{Seed: [32]byte{1}, Now: now})
	if err != nil {
		t.Fatal(err)
	}
	m, err := pki.Platform(simpki.PlatformConfig{Name: "machine"})
	if err != nil {
		t.Fatal(err)
	}
	if inSGX, err = m.QuoteSGX(sgx.Report{MREnclave: [32]byte{1}}); err != nil {
		t.Fatal(err)
	}
	if inTDX, err = m.QuoteTDX(tdx.Body{MRTD: [48]byte{1}}); err != nil {
		t.Fatal(err)
	}
	if c, err = pki.Collateral(attest.SGX, simpki.DefaultFMSPC, now); err != nil {
		t.Fatal(err)
	}
	return inSGX, inTDX, c
}

// inLines breaks text as xxd, base64 and mail programs do.
func inLines(text, end string) string {
	var b strings.Builder
	for ; len(text) > 60; text = text[60:] {
		b.WriteString(text[:60] + end)
	}
	return b.String() + text + end
}

func inUTF16(text string) []byte {
	raw := []byte{0xff, 0xfe}
	for _, u := range utf16.Encode([]rune(text)) {
		raw = binary.LittleEndian.AppendUint16(raw, u)
	}
	return raw
}

// savedText returns the ways in which editors and shells save a text.
func savedText(text string) map[string][]byte {
	return map[string][]byte{
		"as it is": []byte(text), "a final line end": []byte(text + "\n"), "a final CRLF": []byte(text + "\r\n"), "blank lines around": []byte("\n\n" + text + "\n \n"),
		"a byte-order mark": []byte("\ufeff" + text), "UTF-16": inUTF16(text + "\r\n"), "a final NUL": []byte(text + "\x00"),
		"UTF-16 that begins with a tab": inUTF16("\t" + text),
		"Markdown":                      []byte("```json\n" + text + "\n```\n"),
	}
}

// inText returns the ways in which tools write binary as text.
func inText(raw []byte) map[string]string {
	digits, standard := hex.EncodeToString(raw), base64.StdEncoding.EncodeToString(raw)
	each := func(format, between string) string {
		list := make([]string, len(raw))
		for i, b := range raw {
			list[i] = fmt.Sprintf(format, b)
		}
		return strings.Join(list, between)
	}
	return map[string]string{
		"hex": digits, "hex in capitals": strings.ToUpper(digits), "0x": "0x" + digits,
		"xxd -p": inLines(digits, "\n"), "od": each("%02x", " "),
		"colons": each("%02X", ":"), "C": "{" + each("0x%x", ", ") + "}", "Python": `b"` + each(`\x%02x`, "") + `"`,
		"decimal": "[" + each("%d", ", ") + "]", "Go": fmt.Sprint(raw), "hexdump -C": hex.Dump(raw),
		"base64": standard, "base64 in lines": inLines(standard, "\r\n"), "base64url": base64.RawURLEncoding.EncodeToString(raw), "a JSON string": `"` + standard + `"`,
	}
}

// TestQuote: a quote is the same however it was saved.
func TestQuote(t *testing.T) {
	t.Parallel()
	inSGX, inTDX, _ := newEvidence(t)
	padded := func(raw []byte) []byte { return append(bytes.Clone(raw), make([]byte, 1000)...) }
	for kind, raw := range map[string][]byte{"SGX": inSGX, "TDX": inTDX} {
		files := map[string][]byte{
			"binary": raw, "padded with zeros": padded(raw),
			"as long as may be": append(bytes.Clone(raw), make([]byte, paste.MaxFile-len(raw))...), "a final line end": append(bytes.Clone(raw), '\n'),
			"report": oereport.Append(nil, raw), "padded report": padded(oereport.Append(nil, raw)),
			"hex of a padded quote": []byte(hex.EncodeToString(padded(raw))), "base64 of a report": []byte(base64.StdEncoding.EncodeToString(oereport.Append(nil, raw))),
		}
		for written, text := range inText(raw) {
			if written == "Python" {
				text = strings.TrimPrefix(text, "b")
			}
			for saved, file := range savedText(text) {
				files[written+", "+saved] = file
			}
		}
		for name, file := range files {
			if got, err := paste.Quote(file); err != nil || !bytes.Equal(got, raw) {
				t.Errorf("%s, %s: got %d bytes, %v; want the original quote", kind, name, len(got), err)
			}
		}
	}
}

func TestQuoteRefusesOtherContent(t *testing.T) {
	t.Parallel()
	raw, _, _ := newEvidence(t)
	for name, tc := range map[string]struct {
		file []byte
		says string
	}{
		"nothing":           {nil, "empty"},
		"a line end":        {[]byte("\n"), "empty"},
		"one byte":          {[]byte{3}, "neither"},
		"a hex dump":        {[]byte("00000000: 0300 0200 0000 0000  ........\n"), "xxd -p"},
		"od without -v":     {[]byte(" 03 00 02 00\n*\n 01 02\n"), "od -v"},
		"half a byte":       {[]byte(hex.EncodeToString(raw)[1:]), "incomplete byte"},
		"an answer":         {[]byte(`{"quote":"AwACAA"}`), "alone"},
		"other binary":      {bytes.Repeat([]byte{0xfe}, 100), "neither"},
		"a report cut off":  {oereport.Append(nil, raw)[:100], "Open Enclave"},
		"beyond all bounds": {bytes.Repeat([]byte("00"), paste.MaxFile), "limit"},
		"a byte too many":   {append(bytes.Clone(raw), make([]byte, paste.MaxFile+1-len(raw))...), "limit"},
	} {
		got, err := paste.Quote(tc.file)
		if !errors.Is(err, paste.ErrForm) || got != nil || !strings.Contains(err.Error(), tc.says) {
			t.Errorf("%s: got %d bytes, %v; want ErrForm with %q", name, len(got), err, tc.says)
		}
	}
	// Non-blank bytes after a quote are kept, so that the strict parser can report them.
	if got, err := paste.Quote(append(bytes.Clone(raw), 'x')); err != nil || len(got) != len(raw)+1 {
		t.Errorf("quote followed by x: got %d bytes, %v; want all of the input", len(got), err)
	}
}

// The texts are what the tools print for the same 67 bytes.
func TestDumps(t *testing.T) {
	t.Parallel()
	want := append(append([]byte("HCLA 12  |>\x01\x02\x03\x04\x05"), make([]byte, 48)...), "end"...)
	for tool, text := range map[string]string{
		"xxd":          "00000000: 4843 4c41 2031 3220 207c 3e01 0203 0405  HCLA 12  |>.....\n00000010: 0000 0000 0000 0000 0000 0000 0000 0000  ................\n00000020: 0000 0000 0000 0000 0000 0000 0000 0000  ................\n00000030: 0000 0000 0000 0000 0000 0000 0000 0000  ................\n00000040: 656e 64                                  end\n",
		"xxd -a":       "00000000: 4843 4c41 2031 3220 207c 3e01 0203 0405  HCLA 12  |>.....\n00000010: 0000 0000 0000 0000 0000 0000 0000 0000  ................\n*\n00000040: 656e 64                                  end\n",
		"xxd -g1":      "00000000: 48 43 4c 41 20 31 32 20 20 7c 3e 01 02 03 04 05  HCLA 12  |>.....\n00000010: 00 00 00 00 00 00 00 00 00 00 00 00 00 00 00 00  ................\n00000020: 00 00 00 00 00 00 00 00 00 00 00 00 00 00 00 00  ................\n00000030: 00 00 00 00 00 00 00 00 00 00 00 00 00 00 00 00  ................\n00000040: 65 6e 64                                         end\n",
		"hexdump":      "0000000 4348 414c 3120 2032 7c20 013e 0302 0504\n0000010 0000 0000 0000 0000 0000 0000 0000 0000\n*\n0000040 6e65 0064                              \n0000043\n",
		"hexdump -C":   "00000000  48 43 4c 41 20 31 32 20  20 7c 3e 01 02 03 04 05  |HCLA 12  |>.....|\n00000010  00 00 00 00 00 00 00 00  00 00 00 00 00 00 00 00  |................|\n*\n00000040  65 6e 64                                          |end|\n00000043\n",
		"od -tx1":      "0000000 48 43 4c 41 20 31 32 20 20 7c 3e 01 02 03 04 05\n0000020 00 00 00 00 00 00 00 00 00 00 00 00 00 00 00 00\n*\n0000100 65 6e 64\n0000103\n",
		"od -Ax -tx1z": "000000 48 43 4c 41 20 31 32 20 20 7c 3e 01 02 03 04 05  >HCLA 12  |>.....<\n000010 00 00 00 00 00 00 00 00 00 00 00 00 00 00 00 00  >................<\n*\n000040 65 6e 64                                         >end<\n000043\n",
		"od -Ax -tx2":  "000000 4348 414c 3120 2032 7c20 013e 0302 0504\n000010 0000 0000 0000 0000 0000 0000 0000 0000\n*\n000040 6e65 0064\n000043\n",
	} {
		if got, err := paste.Binary([]byte(text), "report", "HCLA"); err != nil || !bytes.Equal(got, want) {
			t.Errorf("output of %s: got %q, %v; want %q", tool, got, err, want)
		}
		_, withoutSecond, _ := strings.Cut(text[strings.IndexByte(text, '\n')+1:], "\n")
		if got, _ := paste.Binary([]byte(text[:strings.IndexByte(text, '\n')+1]+withoutSecond), "report", "HCLA"); bytes.Equal(got, want) {
			t.Errorf("%s: a missing line is not noticed", tool)
		}
	}
}

// TestCRL: a revocation list is the same however it was saved, with text around it if it is PEM.
func TestCRL(t *testing.T) {
	t.Parallel()
	_, _, c := newEvidence(t)
	der := c.PCKCRL
	if block, _ := pem.Decode(der); block != nil {
		der = block.Bytes
	}
	inPEM := string(pem.EncodeToMemory(&pem.Block{Type: "X509 CRL", Bytes: der}))
	files := map[string][]byte{"DER": der, "DER and a line end": append(bytes.Clone(der), '\n')}
	for written, text := range inText(der) {
		if written == "Python" {
			continue
		}
		for saved, file := range savedText(text) {
			files[written+", "+saved] = file
		}
	}
	for saved, file := range savedText("Certificate Revocation List (CRL):\n    Version 2 (0x1)\n" + inPEM + "that was it") {
		files["openssl crl -text, "+saved] = file
	}
	for name, file := range files {
		if got, err := paste.CRL(file); err != nil || !bytes.Equal(got, der) {
			t.Errorf("%s: got %d bytes, %v; want the CRL in DER", name, len(got), err)
		}
	}
	for name, file := range map[string]string{
		"two lists": inPEM + inPEM, "a certificate": string(c.TCBSigningChain), "half a list": inPEM[:200], "nothing": "", "a page": "<html>",
		"not Base64": strings.Replace(inPEM, "\nMII", "\n!II", 1),
	} {
		if got, err := paste.CRL([]byte(file)); !errors.Is(err, paste.ErrForm) || got != nil {
			t.Errorf("%s: got %d bytes, %v; want only ErrForm", name, len(got), err)
		}
	}
}

// A chain is recovered from the forms that openssl, browsers and the headers of collateral services produce.
func TestChain(t *testing.T) {
	t.Parallel()
	_, _, c := newEvidence(t)
	chain := string(c.TCBSigningChain)
	signer, root, _ := strings.Cut(chain, "-----END CERTIFICATE-----\n")
	signer += "-----END CERTIFICATE-----\n"
	ders := func(texts ...string) (out []byte) {
		for _, text := range texts {
			block, _ := pem.Decode([]byte(text))
			out = append(out, block.Bytes...)
		}
		return out
	}
	files := map[string][]byte{
		"DER": ders(signer, root), "DER and a line end": append(ders(signer, root), '\n'),
		"a root first": []byte(root + signer), "one 15 times": []byte(strings.Repeat(signer, 15) + root),
		"a header":              []byte("TCB-Info-Issuer-Chain: " + strings.ReplaceAll(url.QueryEscape(chain), "+", "%20")),
		"a JSON string":         []byte(strings.ReplaceAll(chain, "\n", `\n`)),
		"a name in a code page": []byte("subject=CN = Z\xfcrich\n" + chain),
		"another block":         []byte("-----BEGIN SSL SESSION PARAMETERS-----\nMAA=\n-----END SSL SESSION PARAMETERS-----\n" + chain),
	}
	for saved, file := range savedText("subject=CN = Intel SGX TCB Signing\n" + signer + " 1 s:CN = Intel SGX Root CA\n" + root + "---\n") {
		files["openssl, "+saved] = file
	}
	for saved, file := range savedText(strings.ReplaceAll(chain, "\n", "\r\n")) {
		files["CRLF, "+saved] = file
	}
	for name, file := range files {
		if got, err := paste.Chain(file); err != nil || string(got) != chain {
			t.Errorf("%s: want the original PEM chain, got error %v and\n%s", name, err, got)
		}
	}
	for name, file := range map[string][]byte{
		"nothing": nil, "no certificate": []byte("subject=CN"), "one is cut off": []byte(chain[:len(chain)-100]), "another's DER": ders(signer)[4:],
		"one is broken": []byte(strings.Replace(chain, "\nMII", "\n!II", 1)), "no certificate inside": []byte(strings.Replace(chain, "\nMII", "\nMIJ", 1)),
		"many": []byte(strings.Repeat(signer, 17)), "beyond all bounds": bytes.Repeat([]byte("-----BEGIN CERTIFICATE-----\n"), 50_000),
	} {
		if got, err := paste.Chain(file); !errors.Is(err, paste.ErrForm) || got != nil {
			t.Errorf("%s: got %d bytes, %v; want only ErrForm", name, len(got), err)
		}
	}
}

// TestDocument: what Intel signed stays as it is, byte for byte.
func TestDocument(t *testing.T) {
	t.Parallel()
	_, _, c := newEvidence(t)
	for saved, file := range savedText(string(c.TCBInfo)) {
		if got, err := paste.Document(file); err != nil || !bytes.Equal(got, c.TCBInfo) {
			t.Errorf("%s: got %d bytes, %v; want the original document", saved, len(got), err)
		}
	}
	for name, file := range map[string]string{
		"nothing": "", "a page": "<html>Please log in</html>", "headers": "HTTP/1.1 200 OK\r\n\r\n" + string(c.TCBInfo), "too much": strings.Repeat("{", paste.MaxFile+1),
	} {
		if got, err := paste.Document([]byte(file)); !errors.Is(err, paste.ErrForm) || got != nil {
			t.Errorf("%s: got %d bytes, %v; want only ErrForm", name, len(got), err)
		}
	}
}

// TestBundle: no signature covers the JSON of a bundle, so its form does not matter. Its content does.
func TestBundle(t *testing.T) {
	t.Parallel()
	_, _, c := newEvidence(t)
	raw, err := c.Marshal()
	if err != nil {
		t.Fatal(err)
	}
	var indented bytes.Buffer
	if err := json.Indent(&indented, raw, "", "  "); err != nil {
		t.Fatal(err)
	}
	var keys map[string]any
	if err := json.Unmarshal(raw, &keys); err != nil {
		t.Fatal(err)
	}
	sorted, err := json.Marshal(keys)
	if err != nil {
		t.Fatal(err)
	}
	good := string(raw)
	files := map[string][]byte{"sorted keys": sorted, "escapes": []byte(strings.ReplaceAll(good, "/", `\/`))}
	for saved, file := range savedText(indented.String()) {
		files["indented, "+saved] = file
	}
	for saved, file := range savedText(good) {
		files[saved] = file
	}
	for name, file := range files {
		if got, err := paste.Bundle(file); err != nil || !reflect.DeepEqual(got, c) {
			t.Errorf("%s: did not get the original collateral (error: %v)", name, err)
		}
	}
	for name, file := range map[string]string{
		"nothing": "", "a list": "[]", "cut off": good[:len(good)-1], "text behind": good + "x", "a bracket behind": good + "}", "two": good + good,
		"no version": strings.Replace(good, `"claviger_collateral":1,`, "", 1),
		"version 2":  strings.Replace(good, `collateral":1`, `collateral":2`, 1), "a key twice": strings.Replace(good, `{`, `{"tcb_info":"AA==",`, 1),
		"an unknown key": strings.Replace(good, `{`, `{"x":1,`, 1), "another case": strings.Replace(good, `"tcb_info"`, `"TCB_info"`, 1),
		"a part is missing":   strings.Replace(good, `,"root_crl":"`+keys["root_crl"].(string)+`"`, "", 1),
		"a part is empty":     strings.Replace(good, keys["tcb_info"].(string), "", 1),
		"a part is no Base64": strings.Replace(good, `"tcb_info":"`, `"tcb_info":"!`, 1),
		"a part is null":      `{"claviger_collateral":1,"tcb_info":null,"qe_identity":null,"tcb_signing_chain":null,"pck_crl":null,"root_crl":null}`,
	} {
		if got, err := paste.Bundle([]byte(file)); err == nil || got != nil {
			t.Errorf("%s: want an error and no collateral (error: %v)", name, err)
		}
	}
	for name, document := range map[string][]byte{"TCB info": c.TCBInfo, "QE identity": c.QEIdentity} {
		if _, err := paste.Bundle(document); err == nil || !strings.Contains(err.Error(), "single signed document") {
			t.Errorf("%s in place of a bundle: %v", name, err)
		}
	}
}

func TestBundleNamesThePartThatItsVersionRequires(t *testing.T) {
	t.Parallel()
	for file, want := range map[string]string{
		`{"claviger_collateral":2}`:                  "amd_crl is required in version 2",
		`{"claviger_collateral":1,"amd_crl":"AA=="}`: "amd_crl is required in version 2",
		`{"claviger_collateral":3}`:                  "nitro is required in version 3",
		`{"claviger_collateral":4}`:                  "reads versions 1 to 3",
	} {
		if _, err := paste.Bundle([]byte(file)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", file, err, want)
		}
	}
}

func TestToken(t *testing.T) {
	t.Parallel()
	const token = "eyJhbGciOiJFZERTQSJ9.eyJpYXQiOjF9.c2lnbmF0dXJl-_"
	files := map[string][]byte{
		"in lines": []byte(token[:20] + "\r\n" + token[20:] + "\r\n"), "a header": []byte("Bearer " + token), "a JSON string": []byte(`"` + token + `"`),
		"two lines": []byte(token[:20] + "\n  " + token[20:]),
	}
	for saved, file := range savedText(token) {
		files[saved] = file
	}
	for name, file := range files {
		if got, err := paste.Token(file); err != nil || got != token {
			t.Errorf("%s: Token = %q, %v; want %q", name, got, err, token)
		}
	}
	if got, err := paste.Token([]byte{'a', 'b', 0, 'c'}); !errors.Is(err, paste.ErrForm) || got != "" {
		t.Errorf("binary: %q, %v", got, err)
	}
}

// No input makes a reader panic, or return a value together with an error.
func FuzzForms(f *testing.F) {
	inSGX, _, c := newEvidence(f)
	bundle, err := c.Marshal()
	if err != nil {
		f.Fatal(err)
	}
	for _, seed := range [][]byte{inSGX, c.TCBInfo, c.TCBSigningChain, c.PCKCRL, bundle, []byte("0x0300"), []byte(`{"claviger_collateral":1}`), {0xff, 0xfe, 'a'}, {0x30, 0x80}} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, file []byte) {
		for name, read := range map[string]func([]byte) ([]byte, error){"Quote": paste.Quote, "CRL": paste.CRL, "Chain": paste.Chain, "Document": paste.Document} {
			if got, err := read(file); (err == nil) != (got != nil) {
				t.Errorf("%s: %d bytes, %v", name, len(got), err)
			}
		}
		if got, err := paste.Bundle(file); (err == nil) != (got != nil) {
			t.Errorf("Bundle: %v, %v", got, err)
		}
		if got, err := paste.Token(file); err != nil && got != "" {
			t.Errorf("Token: %q, %v", got, err)
		}
	})
}

// CA certificates for a TLS client may come from a system store, a PCCS or a browser. A private key in the same file is
// ignored, but a file with only a key gets an error.
func TestAuthorities(t *testing.T) {
	t.Parallel()
	pki, err := simpki.New(simpki.Config{Seed: [32]byte{1}, Now: now})
	if err != nil {
		t.Fatal(err)
	}
	chain, err := pki.IssuerChain(simpki.PlatformCA)
	if err != nil {
		t.Fatal(err)
	}
	want := x509.NewCertPool()
	if !want.AppendCertsFromPEM(chain) {
		t.Fatal("no certificate in the chain")
	}
	first, rest := pem.Decode(chain)
	second, _ := pem.Decode(rest)
	key := string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: []byte("a key")}))
	broken := string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: []byte("what Go cannot parse")}))
	for name, raw := range map[string]string{
		"as it is":          string(chain),
		"Windows":           "\ufeff" + strings.ReplaceAll(string(chain), "\n", "\r\n"),
		"beside a key":      key + string(chain),
		"with a broken one": broken + string(chain),
		"DER":               string(first.Bytes) + string(second.Bytes),
		"a large store":     strings.Repeat(string(chain), 100),
	} {
		if got, err := paste.Authorities([]byte(raw)); err != nil || !got.Equal(want) {
			t.Errorf("%s: did not get a pool with both certificates (error: %v)", name, err)
		}
	}
	for name, c := range map[string]struct{ raw, says string }{
		"a key alone":    {key, "no certificate"},
		"broken":         {broken, "no usable certificate"},
		"empty":          {"", "empty"},
		"too large":      {strings.Repeat("x", paste.MaxFile+1), "the limit is"},
		"cut short":      {string(chain[:len(chain)/4]), "has no end"},
		"something else": {"{}", "no certificate"},
	} {
		if got, err := paste.Authorities([]byte(c.raw)); got != nil || !errors.Is(err, paste.ErrForm) || !strings.Contains(err.Error(), c.says) {
			t.Errorf("%s: got %v, want ErrForm with %q", name, err, c.says)
		}
	}
}
