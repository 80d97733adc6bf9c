package evidence

import (
	"bytes"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/base64"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/simpki"
	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/cmd/claviger/internal/verification"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/cli/clitest"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/azure"
	"github.com/claviger/claviger/internal/framing"
)

// parts holds the files of a piece of evidence, by their names on the command line.
type parts = map[string][]byte

// simulated is the evidence of a guest on a simulated Genoa, in binary and DER. Its report data begins with 0xAB.
var simulated = sync.OnceValues(func() (parts, error) {
	pki, err := simpki.New(simpki.Config{Seed: [32]byte{1}, Now: time.Now()})
	if err != nil {
		return nil, err
	}
	machine, err := pki.Platform(simpki.PlatformConfig{Name: "m"})
	if err != nil {
		return nil, err
	}
	report, vcek, err := machine.ReportSNP(snp.Report{ReportData: [64]byte{0xAB}})
	if err != nil {
		return nil, err
	}
	chain, err := pki.AMDChain()
	if err != nil {
		return nil, err
	}
	collateral, err := pki.Collateral(attest.SNP, machine.FMSPC(), time.Now())
	if err != nil {
		return nil, err
	}
	ask, _ := pem.Decode(chain)
	// The simulator's root has Intel's name. Of a root, a batch takes the name and the key alone.
	template := &x509.Certificate{Subject: pkix.Name{CommonName: "ARK-Genoa"}}
	ark, err := x509.CreateCertificate(rand.Reader, template, template, pki.Root().Key, ed25519.NewKeyFromSeed(make([]byte, 32)))
	return parts{"report": report, "leaf": vcek, "intermediate": ask.Bytes, "root": ark, "crl": collateral.AMDCRL}, err
})

func simulatedParts(t *testing.T) parts {
	t.Helper()
	p, err := simulated()
	if err != nil {
		t.Fatal(err)
	}
	return maps.Clone(p)
}

// writeParts writes the simulated evidence to files, with some parts replaced, and returns their names. A nil part is left out.
func writeParts(t *testing.T, changed parts) map[string]string {
	t.Helper()
	all, dir := simulatedParts(t), t.TempDir()
	maps.Copy(all, changed)
	names := make(map[string]string)
	for part, raw := range all {
		if raw != nil {
			names[part] = filepath.Join(dir, part)
			clitest.Write(t, names[part], string(raw))
		}
	}
	return names
}

// runVerify runs 'evidence verify' on the files of writeParts. The part "root" only says whether to trust the simulator's root.
func runVerify(t *testing.T, kind string, changed parts, args ...string) (code int, output string) {
	t.Helper()
	args = append([]string{"verify", kind}, args...)
	for part, name := range writeParts(t, changed) {
		if part == "root" {
			clitest.Write(t, name, string(inPEM(simulatedParts(t)["root"])))
			args = append(args, "--root", name)
		} else {
			args = append(args, part+"="+name)
		}
	}
	var out bytes.Buffer
	s := &cli.Streams{Out: &out, Err: &out}
	return cli.Run(t.Context(), Command(s), s, args), out.String()
}

// answerVector passes the files of writeParts to a batch, with the members of its demand. It returns "genuine", or the refusal.
func answerVector(t *testing.T, kind string, changed parts, demand string, at time.Time) string {
	t.Helper()
	r := request{Kind: kind, Files: writeParts(t, changed), At: new(at.Format(time.RFC3339))}
	if err := json.Unmarshal([]byte("{"+demand+"}"), &r.Demand); err != nil {
		t.Fatal(err)
	}
	if a := r.evaluate(at); a.Reason != "" {
		return fmt.Sprintf("refused (%s): %s", a.Reason, a.Detail)
	}
	return "genuine"
}

func inPEM(ders ...[]byte) (text []byte) {
	for _, der := range ders {
		text = append(text, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})...)
	}
	return text
}

// certificateTable encodes the host's certificate table, as the GHCB specification defines it.
func certificateTable(vcek, ask []byte) []byte {
	raw, at := []byte{}, 3*24
	for _, e := range []struct {
		guid string
		der  []byte
	}{{"63da758de6644564adc5f4b93be8accd", vcek}, {"4ab7b379bbac4fe4a02f05aef327c782", ask}} {
		raw, _ = hex.AppendDecode(raw, []byte(e.guid))
		raw = binary.LittleEndian.AppendUint32(binary.LittleEndian.AppendUint32(raw, uint32(at)), uint32(len(e.der)))
		at += len(e.der)
	}
	return slices.Concat(raw, make([]byte, 24), vcek, ask)
}

func TestFileFormatsOfVendorToolsAreAccepted(t *testing.T) {
	t.Parallel()
	p := simulatedParts(t)
	report, vcek, ask, ark := p["report"], p["leaf"], p["intermediate"], p["root"]
	for name, changed := range map[string]parts{
		"binary":            nil,
		"PEM":               {"leaf": inPEM(vcek), "intermediate": inPEM(ask)},
		"AMD's cert_chain":  {"intermediate": inPEM(ask, ark)},
		"root first":        {"intermediate": inPEM(ark, ask)},
		"one chain":         {"leaf": slices.Concat([]byte("subject=VCEK\n"), inPEM(ark, vcek, ask)), "intermediate": nil},
		"Azure's metadata":  {"leaf": fmt.Appendf(nil, `{"vcekCert":%q,"certificateChain":%q}`, inPEM(vcek), inPEM(ask, ark)), "intermediate": nil},
		"Base64":            {"report": base64.StdEncoding.AppendEncode(nil, report), "leaf": base64.StdEncoding.AppendEncode(nil, vcek)},
		"hex":               {"report": fmt.Appendf(nil, "%X\n", report)},
		"hexdump":           {"report": []byte(hex.Dump(report))},
		"decimal":           {"report": fmt.Append(nil, report)},
		"extended report":   {"report": slices.Concat(report, certificateTable(vcek, ask)), "leaf": nil, "intermediate": nil},
		"a page":            {"report": slices.Concat(report, make([]byte, 4096-len(report)))},
		"a line end":        {"report": slices.Concat(report, []byte("\n"))},
		"auxblob":           {"leaf": certificateTable(vcek, ask), "intermediate": nil},
		"firmware's answer": {"report": slices.Concat([]byte{4: 0xA0, 5: 4, 31: 0}, report, make([]byte, 2784))},
	} {
		if code, output := runVerify(t, "snp", changed); code != cli.ExitDone || !strings.Contains(output, "genuine under") {
			t.Errorf("%s: exit code %d, want 0 and the verdict genuine: %s", name, code, output)
		}
	}
	// A root that comes with the evidence is not trusted.
	if code, output := runVerify(t, "snp", parts{"intermediate": inPEM(ask, ark), "root": nil}); code != cli.ExitFailed || !strings.Contains(output, "chain") {
		t.Errorf("a root that is only in the chain: exit code %d, want 1 and a refused chain: %s", code, output)
	}
}

func TestWrongFilesAreNamed(t *testing.T) {
	t.Parallel()
	p := simulatedParts(t)
	for want, changed := range map[string]parts{
		"snpguest display":              {"report": []byte("Attestation Report (1184 bytes):\nVersion: 2\n")},
		": it is a certificate":         {"report": p["leaf"]},
		"it is a bare SEV-SNP report":   {"leaf": p["report"]},
		"crl: it is a cert":             {"crl": inPEM(p["root"])},
		`needs the part "crl"`:          {"crl": nil},
		"crl is empty":                  {"crl": {}},
		"web page":                      {"leaf": []byte("<html>429 Too Many Requests</html>")},
		"it is a public key":            {"leaf": readTestdata(t, "ak.pem")},
		"TPM2B_PUBLIC":                  {"leaf": readTestdata(t, "ek.tpm2b")},
		"given as leaf is an interm":    {"leaf": p["intermediate"], "intermediate": p["leaf"]},
		"0 of its 2 certificates":       {"leaf": inPEM(p["intermediate"], p["root"])},
		`no part "amd_crl"; its parts `: {"amd_crl": {1}},
	} {
		code, output := runVerify(t, "snp", changed)
		if code == cli.ExitDone || !strings.Contains(strings.ReplaceAll(output, "unrecognized format: ", ""), want) {
			t.Errorf("want a failure with %q, got exit code %d: %s", want, code, output)
		}
	}
}

func TestDemands(t *testing.T) {
	t.Parallel()
	data := "AB" + strings.Repeat("00", 63)
	for want, demands := range map[string][]string{
		"genuine":               {`"report_data":"` + data + `"`, `"report_data":"0x` + data + `"`, `"vmpl":0`, `"allow_debug":false`},
		"refused (report_data)": {`"report_data":"CD` + data[2:] + `"`},
		"refused (vmpl)":        {`"vmpl":1`},
		"refused (min_tcb)":     {`"min_tcb":"00000000000000ff"`},
		"refused (product)":     {`"min_tcb":"000000ff00000000"`},
		"refused (input)": {
			`"report_data":""`, `"report_data":"0x"`, `"report_data":"AB"`, `"min_tcb":""`, `"min_tcb":"genoa-snp1"`, `"vmpl":4`,
			`"allow_debug":"yes"`, `"nonce":"00"`, `"measurement":"00"`,
		},
	} {
		for _, demand := range demands {
			if got := answerVector(t, "snp", parts{"crl": nil}, demand, time.Now()); !strings.HasPrefix(got, want) {
				t.Errorf("demand %s: got %q, want %q", demand, got, want)
			}
		}
	}
}

// Under AMD's own root, nothing is approved without AMD's revocation list.
func TestRevocationIsAlwaysChecked(t *testing.T) {
	t.Parallel()
	for kind, changed := range map[string]parts{"snp": {}, "amd-issuer": {"report": nil, "leaf": nil}} {
		changed["crl"], changed["root"] = nil, nil
		if got := answerVector(t, kind, changed, "", time.Now()); !strings.Contains(got, `needs the part "crl"`) {
			t.Errorf("a batch with %s: got %q, want a refusal that names the part", kind, got)
		}
		if code, output := runVerify(t, kind, changed); code != cli.ExitUsage {
			t.Errorf("%s: exit code %d, want a usage error: %s", kind, code, output)
		}
	}
}

func TestAzurePartsAreAssembled(t *testing.T) {
	t.Parallel()
	world := sim.NewWorld([32]byte{1}, nil)
	root := filepath.Join(t.TempDir(), "root.pem")
	if err := verification.WriteRoot(root, world.Root()); err != nil {
		t.Fatal(err)
	}
	for _, kind := range []enclave.Kind{enclave.AzureSNP, enclave.AzureTDX} {
		image := sim.Image{Kind: kind, Name: "app"}
		raw := must(must(must(world.Machine("m")).Launch(image)).Quote(t.Context(), [64]byte{1}))
		c := must(world.Collateral(t.Context(), raw))
		given := parts{
			"report": nil, "leaf": nil, "intermediate": nil, "root": nil, "crl": c.AMDCRL,
			"tcb_info": c.TCBInfo, "qe_identity": c.QEIdentity, "tcb_chain": c.TCBSigningChain, "pck_crl": c.PCKCRL, "root_crl": c.RootCRL,
		}
		last := map[enclave.Kind]string{enclave.AzureSNP: "leaf intermediate", enclave.AzureTDX: "td_quote"}[kind]
		rest := raw[len("claviger/evidence/v1\x00")+1:]
		for part := range strings.FieldsSeq("hcl_report tpm_message tpm_signature pcrs report_data " + last) {
			given[part], rest, _ = framing.First(rest, len(rest))
		}
		given["report_data"] = nil
		for first, want := range map[string]int{"01": cli.ExitDone, "02": cli.ExitFailed} {
			args := []string{"--root", root, "--constraint", image.Recommended(), "--report-data", first + strings.Repeat("00", 63)}
			if code, output := runVerify(t, string(kind), given, args...); code != want {
				t.Errorf("%s with report data %s…: exit code %d, want %d: %s", kind, first, code, want, output)
			}
		}
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// A batch line with a misspelled, repeated or empty member is refused. Ignoring that member would silently skip a check.
func TestBatchDropsNoCheck(t *testing.T) {
	t.Parallel()
	for members, want := range map[string]string{
		`"demands":{}`:                  "no key",
		`"demand":{},"demand":{}`:       "twice",
		`"demand":{"vmpl":1,"vmpl":0}`:  "twice",
		`"demand":{"measurement":"00"}`: "cannot meet",
		`"demand":{"nonce":null}`:       "empty",
		`"demand":{"pcrs":{"4":""}}`:    "empty",
		`"demand":{"pcrs":{}}`:          "one or more",
		`"demand":{"pcr_selection":[]}`: "one or more",
		`"files":{"ak_pub":"ak.pem"}`:   "no part",
		`"files":{"crl":"a","crl":"b"}`: "twice",
	} {
		var out bytes.Buffer
		err := verifyBatch(t.Context(), &cli.Streams{In: strings.NewReader(`{"id":7,"kind":"azure-snp",` + members + "}"), Out: &out}, "-")
		if output := out.String(); err != nil || !strings.HasPrefix(output, `{"id":7,"valid":false,"reason":"input"`) || !strings.Contains(output, want) {
			t.Errorf("a line with %s: error %v, answer %s; want an input error with %q", members, err, output, want)
		}
	}
}

func readTestdata(t *testing.T, name string) []byte {
	t.Helper()
	raw, err := os.ReadFile(filepath.Join("testdata", name))
	if err != nil {
		t.Fatal(err)
	}
	return raw
}

// A TPM quote verifies in each output format of tpm2-tools. testdata/README describes the files.
func TestTPM2Tools(t *testing.T) {
	t.Parallel()
	block, _ := pem.Decode(readTestdata(t, "ak.pem"))
	key, err := x509.ParsePKIXPublicKey(block.Bytes)
	if err != nil {
		t.Fatal(err)
	}
	report := &azure.Report{AK: key.(*rsa.PublicKey)}
	for _, names := range []string{"quote.msg quote.sig quote.pcrs", "quote.msg quote.sig quote.values", "quote.msg quote.sig pcrread.yaml", "quote.yaml"} {
		given := make(map[string]string)
		for i, name := range strings.Fields(names) {
			given[tpmParts[i]] = filepath.Join("testdata", name)
		}
		p, err := readParts(&kind{parts: tpmParts}, given)
		if err != nil {
			t.Fatalf("%s: %v", names, err)
		}
		values, err := readPCRs(p["pcrs"], p["tpm_message"])
		if err != nil {
			t.Fatalf("%s: %v", names, err)
		}
		if _, quoted, err := report.VerifyQuote(p["tpm_message"], p["tpm_signature"], values); err != nil || len(quoted[azure.SHA256]) != 11 || len(quoted[azure.SHA1]) != 2 {
			t.Errorf("verify %s: error %v, PCRs %v; want 11 of SHA-256 and 2 of SHA-1", names, err, quoted)
		}
	}
	if _, err := decodeTPMSignature(readTestdata(t, "quote.msg")); err == nil || !strings.Contains(err.Error(), "tpm2_quote -m") {
		t.Errorf("decode a message as a signature: got %v, want an error that names 'tpm2_quote -m'", err)
	}
	if _, err := decodeTPMSignature(append([]byte{0, 0x16}, readTestdata(t, "quote.sig")[2:]...)); err == nil || !strings.Contains(err.Error(), "rsassa") {
		t.Errorf("decode an RSA-PSS signature: got %v, want an error that names rsassa", err)
	}
}
