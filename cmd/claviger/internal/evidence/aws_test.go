package evidence

import (
	"bytes"
	"cmp"
	"crypto/x509"
	"encoding/base64"
	"encoding/hex"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/attest/nitro"
	"github.com/claviger/claviger/attest/simpki"
)

func TestAWSDocuments(t *testing.T) {
	t.Parallel()
	now := time.Date(2027, 1, 15, 12, 0, 0, 0, time.UTC)
	pki, err := simpki.New(simpki.Config{Seed: [32]byte{1}, Now: now})
	if err != nil {
		t.Fatal(err)
	}
	machine, err := pki.Platform(simpki.PlatformConfig{Name: "m"})
	if err != nil {
		t.Fatal(err)
	}
	value := bytes.Repeat([]byte{0xa1}, 48)
	sign := func(tpm bool, pcrs map[int][]byte) []byte {
		raw, err := machine.QuoteNitro(simpki.NitroDocument{TPM: tpm, At: now, PCRs: pcrs, UserData: []byte{1, 2}, PublicKey: []byte{3}})
		if err != nil {
			t.Fatal(err)
		}
		return raw
	}
	instance, enclave := sign(true, map[int][]byte{4: value}), sign(false, map[int][]byte{0: value})
	debug := sign(false, map[int][]byte{0: make([]byte, 48)})
	parsed, err := nitro.Parse(enclave)
	if err != nil {
		t.Fatal(err)
	}
	only := func(document, root []byte) parts {
		return parts{"report": nil, "leaf": nil, "intermediate": nil, "crl": nil, "root": root, "document": document}
	}
	for i, c := range []struct {
		kind         string
		document     []byte
		demand, want string
	}{
		{"nitro-tpm", instance, `"pcrs":{"4":"` + hex.EncodeToString(value) + `"}`, "genuine"},
		{"nitrotpm", instance, `"user_data":"0102"`, "genuine"},
		{"nitro", enclave, `"public_key":"03"`, "genuine"},
		{"nitro", []byte(base64.StdEncoding.EncodeToString(enclave) + "\n"), `"pcr_selection":[0]`, "genuine"},
		{"nitro", []byte(hex.Dump(enclave)), "", "genuine"},
		{"nitro", []byte("0x" + hex.EncodeToString(enclave)), "", "genuine"},
		{"nitro", debug, `"allow_debug":true`, "genuine"},
		{"nitro", debug, "", "refused (debug)"},
		{"nitro", sign(false, map[int][]byte{1: value}), "", "lacks PCR0"},
		{"nitro", instance, "", "its kind is nitro-tpm"},
		{"nitro-tpm", enclave, "", "its kind is nitro,"},
		{"nitro", enclave, `"user_data":"01"`, "refused (user_data)"},
		{"nitro", enclave, `"report_data":"0102` + strings.Repeat("00", 62) + `"`, "refused (report_data)"},
		{"nitro", enclave, `"nonce":"01"`, "the document has none"},
		{"nitro", enclave, `"pcr_selection":[0,1]`, "refused (pcr_selection)"},
		{"nitro", enclave, `"pcrs":{"1":"` + strings.Repeat("00", 48) + `"}`, "refused (pcrs)"},
		{"nitro", []byte{}, "", "refused (truncated)"},
		{"nitro", []byte{0xd2, 0x84, 0x44}, "", "refused (truncated)"},
		{"nitro", slices.Concat(enclave, []byte("\n")), "", "refused (trailing_bytes)"},
		{"nitro", enclave, `"vmpl":0`, "cannot meet the demand"},
		{"nitro", simulatedParts(t)["report"], "", "SEV-SNP"},
	} {
		if got := answerVector(t, c.kind, only(c.document, inPEM(parsed.Bundle[0])), c.demand, now); !strings.Contains(got, c.want) {
			t.Errorf("case %d: got %q, want %q", i, got, c.want)
		}
	}

	pcrs := map[int][]byte{0: value, 1: value, 2: value}
	trusted := []byte("the simulator's root")
	for i, c := range []struct {
		kind           string
		document, root []byte
		reportData     string
		code           int
		want           string
	}{
		{"nitro", sign(false, pcrs), trusted, "", 0, "NOT CHECKED"},
		{"nitro", sign(false, pcrs), nil, "", 1, "chain"},
		{"nitro", sign(false, pcrs), trusted, strings.Repeat("00", 64), 1, "other report data"},
		{"nitro-tpm", sign(false, pcrs), trusted, "", 1, "its kind is nitro,"},
		{"nitro", sign(false, map[int][]byte{0: make([]byte, 48), 1: value, 2: value}), trusted, "", 1, "debug mode"},
		{"nitro", sign(false, map[int][]byte{1: value, 2: value}), trusted, "", 1, "PCR"},
	} {
		args := []string{"--at", now.Format(time.RFC3339)}
		if c.reportData != "" {
			args = append(args, "--report-data", c.reportData)
		}
		if code, output := runVerify(t, c.kind, only(c.document, c.root), args...); code != c.code || !strings.Contains(output, c.want) {
			t.Errorf("command %d: exit code %d, want %d and %q: %s", i, code, c.code, c.want, output)
		}
	}
	if code, output := runVerify(t, "snp", parts{"report": enclave}); code != 2 || !strings.Contains(output, "document of AWS") {
		t.Errorf("an AWS document as an SEV-SNP report: exit code %d, want 2 and the kind of the file: %s", code, output)
	}
}

// Each document is correctly signed below a test root, and has one fault or none. Both kinds get the same verdict, but only
// an enclave has a debug mode.
func TestSignedAWSFaults(t *testing.T) {
	t.Parallel()
	now := time.Date(2027, 1, 15, 12, 0, 0, 0, time.UTC)
	pki, err := simpki.New(simpki.Config{Seed: [32]byte{1}, Now: now})
	if err != nil {
		t.Fatal(err)
	}
	machine, err := pki.Platform(simpki.PlatformConfig{Name: "m"})
	if err != nil {
		t.Fatal(err)
	}
	type document = simpki.NitroDocument
	issuer := func(edit func(*x509.Certificate)) document {
		return document{EditCertificate: func(depth int, c *x509.Certificate) {
			if depth == 2 {
				edit(c)
			}
		}}
	}
	value, root := bytes.Repeat([]byte{0xa1}, 48), simulatedAWSRoot(t, machine, now)
	for name, c := range map[string]struct {
		document document
		want     string
	}{
		"a leaf that begins now":         {document{LeafBegin: now}, "genuine"},
		"a leaf that ends now":           {document{LeafBegin: now.Add(-3 * time.Hour)}, "genuine"},
		"a leaf that begins in a second": {document{LeafBegin: now.Add(time.Second)}, "refused (not_yet_valid)"},
		"a leaf that has just ended":     {document{LeafBegin: now.Add(-3*time.Hour - time.Second)}, "refused (expired)"},
		"an issuer that has just ended":  {issuer(func(c *x509.Certificate) { c.NotAfter = now.Add(-time.Second) }), "refused (expired)"},
		"an issuer of tomorrow":          {issuer(func(c *x509.Certificate) { c.NotBefore = now.AddDate(0, 0, 1) }), "refused (not_yet_valid)"},
		"an issuer that may not certify": {issuer(func(c *x509.Certificate) { c.KeyUsage = x509.KeyUsageCRLSign }), "refused (chain)"},
		"a timestamp of the next hour":   {document{At: now.Add(time.Hour), LeafBegin: now}, "refused (not_yet_valid)"},
		"a zero PCR0":                    {document{PCRs: map[int][]byte{0: make([]byte, 48), 4: value}}, "refused (debug)"},
		"PCRs of 32 and 64 bytes":        {document{PCRs: map[int][]byte{0: value[:32], 31: make([]byte, 64)}}, "genuine"},
		"PCR32":                          {document{PCRs: map[int][]byte{0: value, 32: value}}, "refused (payload)"},
		"a null PCR":                     {document{PCRs: map[int][]byte{0: value, 1: nil}}, "refused (payload)"},
		"1025 bytes of user data":        {document{UserData: make([]byte, 1025)}, "refused (payload)"},
	} {
		for _, kind := range []string{"nitro", "nitro-tpm"} {
			d := c.document
			d.TPM, d.At = kind == "nitro-tpm", cmp.Or(d.At, now)
			c := c
			if d.TPM && c.want == "refused (debug)" {
				c.want = "genuine"
			}
			if d.PCRs == nil {
				d.PCRs = map[int][]byte{0: value}
			}
			raw, err := machine.QuoteNitro(d)
			if err != nil {
				t.Fatal(err)
			}
			given := parts{"report": nil, "leaf": nil, "intermediate": nil, "crl": nil, "root": root, "document": raw}
			if output := answerVector(t, kind, given, "", now); !strings.HasPrefix(output, c.want) {
				t.Errorf("%s, %s: want %q: %.100s", kind, name, c.want, output)
			}
		}
	}
}

func simulatedAWSRoot(t *testing.T, machine *simpki.Platform, now time.Time) []byte {
	t.Helper()
	raw, err := machine.QuoteNitro(simpki.NitroDocument{At: now, PCRs: map[int][]byte{0: make([]byte, 48)}})
	if err != nil {
		t.Fatal(err)
	}
	d, err := nitro.Parse(raw)
	if err != nil {
		t.Fatal(err)
	}
	return d.Bundle[0]
}
