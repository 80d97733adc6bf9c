package typescript

import (
	"crypto"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/simpki"
	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/attest/tdx"
	"github.com/claviger/claviger/attest/vectortest"
	"github.com/claviger/claviger/integration/internal/browsertest"
	"github.com/claviger/claviger/integration/internal/repo"
	"github.com/claviger/claviger/internal/azure"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// azureFault changes the parts of an Azure VM's evidence before they are encoded. ak is the attestation key of the VM's TPM.
type azureFault func(parts *attest.AzureParts, ak *rsa.PrivateKey)

// TestTypeScriptClientAzure checks that the client agrees with package attest on evidence of Azure's confidential VMs, on SEV-SNP and TDX.
// Most cases change the TPM's quote or the paravisor's (HCL) report. Only those with "good: " in their name may be accepted.
func TestTypeScriptClientAzure(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	browsertest.NeedPackages(t)
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	pki, err := simpki.New(simpki.Config{Seed: [32]byte{11}, Now: forgedAt})
	must(err)
	v, err := attest.NewVerifier(attest.Config{Root: pki.Root()})
	must(err)
	m, err := pki.Platform(simpki.PlatformConfig{Name: "machine"})
	must(err)
	ak, err := pki.AK()
	must(err)
	other, err := rsa.GenerateKey(rand.Reader, 2048)
	must(err)
	q, stages := new(evidenceCases), map[attest.Stage]int{}
	sign := func(p *attest.AzureParts, ak *rsa.PrivateKey) {
		digest := sha256.Sum256(p.Message)
		p.Signature, err = rsa.SignPKCS1v15(nil, ak, crypto.SHA256, digest[:])
		must(err)
	}
	message := func(change func(m []byte) []byte) azureFault {
		return func(p *attest.AzureParts, ak *rsa.PrivateKey) { p.Message = change(p.Message); sign(p, ak) }
	}
	report := func(change func(r []byte) []byte) azureFault {
		return func(p *attest.AzureParts, _ *rsa.PrivateKey) { p.HCLReport = change(p.HCLReport) }
	}
	set := func(at int, b byte) func([]byte) []byte { return func(raw []byte) []byte { raw[at] = b; return raw } }
	const selection = 6 + 2 + 34 + 2 + 32 + 25 // the offset of the PCR selection in the TPM's message
	const runtime = 32 + snp.ReportSize        // the offset of the runtime data in the paravisor's report
	faults := map[string]azureFault{
		"good: unchanged":                func(*attest.AzureParts, *rsa.PrivateKey) {},
		"good: zeros behind the report":  report(func(r []byte) []byte { return append(r, 0, 0) }),
		"a changed PCR":                  func(p *attest.AzureParts, _ *rsa.PrivateKey) { p.PCRs[4][0]++ },
		"other report data":              func(p *attest.AzureParts, _ *rsa.PrivateKey) { p.ReportData[0]++ },
		"another attestation key":        func(p *attest.AzureParts, _ *rsa.PrivateKey) { sign(p, other) },
		"a long signature":               func(p *attest.AzureParts, _ *rsa.PrivateKey) { p.Signature = append(p.Signature, make([]byte, 512)...) },
		"a wrong TPM magic number":       message(set(0, 0)),
		"a certified key":                message(set(5, 0x17)),
		"bytes behind the message":       message(func(m []byte) []byte { return append(m, 0) }),
		"a truncated message":            message(func(m []byte) []byte { return m[:len(m)-1] }),
		"a large message":                message(func(m []byte) []byte { return append(m, make([]byte, azure.MaxMessage)...) }),
		"another bank":                   message(set(selection+5, 4)),
		"an unknown bank":                message(set(selection+5, 9)),
		"other registers":                message(set(selection+7, 0xFE)),
		"changed runtime data":           report(func(r []byte) []byte { r[len(r)-3]++; return r }),
		"no paravisor":                   report(set(0, 'X')),
		"a later report":                 report(set(4, 3)),
		"a later format":                 report(set(runtime+4, 2)),
		"an unknown hash":                report(set(runtime+12, 4)),
		"another hash":                   report(set(runtime+12, 2)),
		"unknown hardware":               report(set(runtime+8, 3)),
		"another length":                 report(set(runtime, 1)),
		"bytes behind the report":        report(func(r []byte) []byte { return append(r, 1) }),
		"a large report":                 report(func(r []byte) []byte { return append(r, append(make([]byte, azure.MaxReport), 1)...) }),
		"another attestation key's type": report(func(r []byte) []byte { return []byte(strings.Replace(string(r), `"kty":"RSA"`, `"kty":"XXX"`, 1)) }),
		"no attestation key":             report(func(r []byte) []byte { return []byte(strings.Replace(string(r), "HCLAkPub", "HCLEkPub", 1)) }),
	}
	addCase := func(name string, vm simpki.AzureVM, fault azureFault) {
		paravisor, err := m.Paravisor(vm, &ak.PublicKey)
		must(err)
		p := attest.AzureParts{HCLReport: paravisor.Report, PCRs: vm.PCRs, ReportData: [64]byte{1, 2}, Leaf: paravisor.Leaf, Issuer: paravisor.Issuer, TDQuote: paravisor.TDQuote}
		challenge := attest.AzureChallenge(p.ReportData)
		p.Message, p.Signature, err = simpki.QuotePCRs(ak, vm.PCRs, challenge[:])
		must(err)
		fault(&p, ak)
		evidence, _ := attest.AzureEvidence(p)
		tee := attest.SNP
		if vm.TD != nil {
			tee = attest.TDX
		}
		c, err := pki.Collateral(tee, m.FMSPC(), forgedAt)
		must(err)
		_, err = q.verifyAndAdd(v, name, evidence, c, forgedAt)
		if stage := q.Cases[len(q.Cases)-1].Stage; (err == nil) != strings.Contains(name, "good: ") {
			t.Errorf("%s: Go ends at stage %q with error %v, want it to accept exactly the good cases", name, stage, err)
		} else {
			stages[stage]++
		}
	}
	pcrs := [azure.PCRs][32]byte{4: {4}, 11: {11}}
	guest := simpki.AzureVM{PCRs: pcrs, SNP: &snp.Report{Measurement: [48]byte{9}}}
	td := simpki.AzureVM{PCRs: pcrs, TD: &tdx.Body{MRTD: [48]byte{9}, TDAttributes: [8]byte{3: 0x10}}}
	for name, fault := range faults {
		addCase("SEV-SNP, "+name, guest, fault)
		addCase("TDX, "+name, td, fault)
	}
	own := guest
	own.SNP = &snp.Report{VMPL: 1}
	addCase("a report that the guest has asked for", own, faults["good: unchanged"])
	elsewhere, err := m.Paravisor(simpki.AzureVM{PCRs: pcrs, TD: &tdx.Body{MRTD: [48]byte{8}}}, &other.PublicKey)
	must(err)
	addCase("the quote of another TD", td, func(p *attest.AzureParts, _ *rsa.PrivateKey) { p.TDQuote = elsewhere.TDQuote })
	addCase("a TD's quote for a guest", guest, func(p *attest.AzureParts, _ *rsa.PrivateKey) { p.TDQuote = elsewhere.TDQuote })
	for _, stage := range []attest.Stage{"", "parse", "qe", "signature"} {
		if stages[stage] == 0 {
			t.Errorf("want a case that ends at stage %q, got %v", stage, stages)
		}
	}
	q.compareWithClient(t)
}

// TestTypeScriptClientAMDRoots compares AMD's root keys in the client with those of package snp.
func TestTypeScriptClientAMDRoots(t *testing.T) {
	t.Parallel()
	raw, err := os.ReadFile(repo.TypeScriptClient + "/src/attest/amdroots.ts")
	if err != nil {
		t.Fatal(err)
	}
	text := strings.ReplaceAll(string(raw), "' +\n\t\t'", "")
	if len(snp.AMDRoots()) != 3 {
		t.Errorf("package snp has %d roots, want 3", len(snp.AMDRoots()))
	}
	for product, key := range snp.AMDRoots() {
		modulus := base64.StdEncoding.EncodeToString(key.(*rsa.PublicKey).N.Bytes())
		if !strings.Contains(text, fmt.Sprintf("%s: '%s',", product, modulus)) {
			t.Errorf("the root key for %s in amdroots.ts differs from that of package snp", product)
		}
	}
}

// TestTypeScriptClientAMDVectors checks that the client agrees with Go on third-party SEV-SNP evidence and on mutations of it. Vectors
// whose ID begins with "signed-" come with their own test root.
func TestTypeScriptClientAMDVectors(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	browsertest.NeedPackages(t)
	genuine, err := attest.NewVerifier(attest.Config{Root: attest.IntelRoot()})
	if err != nil {
		t.Fatal(err)
	}
	q := new(evidenceCases)
	accepted, refused := 0, 0
	for _, c := range vectortest.Platforms(t, "snp") {
		if c.Files["crl"] == "" || c.Files["leaf"] == "" || c.Files["intermediate"] == "" {
			continue // evidence without a revocation list proves nothing here
		}
		part := map[string][]byte{}
		for name, file := range c.Files {
			if part[name], err = os.ReadFile(file); err != nil {
				t.Fatal(err)
			}
		}
		evidence, _ := attest.SNPEvidence(part["report"], part["leaf"], part["intermediate"])
		at, list := time.Unix(c.Time, 0), &attest.Collateral{AMDCRL: part["crl"]}
		if !strings.HasPrefix(c.ID, "signed-") {
			_, err = q.verifyAndAdd(genuine, c.ID, evidence, list, at)
		} else if err = q.addUnderAMDRoot(t, c.ID, part["root"], evidence, part, at); err != nil && c.Expect.Valid != nil && *c.Expect.Valid {
			t.Errorf("Go refuses the valid vector %s: %v", c.ID, err)
		}
		if err == nil {
			accepted++
		} else {
			refused++
		}
	}
	if accepted < 5 || refused < 20 {
		t.Fatalf("Go accepts %d vectors and refuses %d, want at least 5 and 20", accepted, refused)
	}
	q.compareWithClient(t)
}

// unboundMessage is the error of both verifiers if the TPM has quoted a challenge other than Claviger's.
const unboundMessage = "the TPM's quote does not bind the report data"

// TestTypeScriptClientAzureVectors checks that the client agrees with Go on third-party evidence from Azure. Other programs have chosen the
// TPM's challenges, so no vector can be accepted. A genuine one must pass every check but the last, which compares the challenge. A mutated
// one may fail earlier.
func TestTypeScriptClientAzureVectors(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	browsertest.NeedPackages(t)
	v, err := attest.NewVerifier(attest.Config{Root: attest.IntelRoot()})
	if err != nil {
		t.Fatal(err)
	}
	q := new(evidenceCases)
	refusedAtLastCheck := map[string]int{}
	refusedEarlier := 0
	for _, c := range vectortest.Platforms(t, "azure-snp", "azure-tdx") {
		if strings.HasPrefix(c.ID, "signed-") {
			continue // these have test roots and no CRL
		}
		part := map[string][]byte{}
		for name, file := range c.Files {
			if part[name], err = os.ReadFile(file); err != nil {
				t.Fatal(err)
			}
		}
		var banks map[string]map[int]string
		if err := json.Unmarshal(part["pcrs"], &banks); err != nil {
			t.Fatal(err)
		}
		p := attest.AzureParts{
			HCLReport: part["hcl_report"], Message: part["tpm_message"], Signature: part["tpm_signature"], Leaf: part["leaf"], Issuer: part["intermediate"], TDQuote: part["td_quote"],
		}
		for n, text := range banks["sha256"] {
			value, err := hex.DecodeString(text)
			if err != nil {
				t.Fatal(err)
			}
			copy(p.PCRs[n][:], value)
		}
		collateral := &attest.Collateral{AMDCRL: part["crl"]}
		if c.Kind == "azure-tdx" {
			collateral = &attest.Collateral{
				TCBInfo: part["tcb_info"], QEIdentity: part["qe_identity"], TCBSigningChain: part["tcb_chain"], PCKCRL: part["pck_crl"], RootCRL: part["root_crl"],
			}
		}
		evidence, _ := attest.AzureEvidence(p)
		_, err := q.verifyAndAdd(v, c.ID, evidence, collateral, time.Unix(c.Time, 0))
		switch {
		case err == nil:
			t.Errorf("%s: Go accepts it, want a refusal", c.ID)
		case strings.Contains(err.Error(), unboundMessage):
			q.Cases[len(q.Cases)-1].WantMessage = unboundMessage
			refusedAtLastCheck[c.Kind]++
		case c.Base == "":
			t.Errorf("Go refuses the genuine vector %s before the last check: %v", c.ID, err)
		default:
			refusedEarlier++
		}
	}
	if refusedAtLastCheck["azure-snp"] < 3 || refusedAtLastCheck["azure-tdx"] == 0 || refusedEarlier < 10 {
		t.Fatalf("the last check refuses %v, want at least 3 for SEV-SNP and 1 for TDX; earlier checks refuse %d, want at least 10", refusedAtLastCheck, refusedEarlier)
	}
	q.compareWithClient(t)
}

// addUnderAMDRoot adds evidence that is verified under the given root in place of AMD's. Package snp gives the expected verdict, which is
// also returned.
func (q *evidenceCases) addUnderAMDRoot(t *testing.T, name string, root, evidence []byte, part map[string][]byte, at time.Time) error {
	t.Helper()
	certificate, err := x509.ParseCertificate(root)
	if err != nil {
		t.Fatal(err)
	}
	key, ok := certificate.PublicKey.(*rsa.PublicKey)
	product, isRoot := strings.CutPrefix(certificate.Subject.CommonName, "ARK-")
	if !ok || !isRoot {
		t.Fatalf("%s: the root is %q, want an RSA key named ARK-PRODUCT", name, certificate.Subject.CommonName)
	}
	v, err := snp.NewVerifier(snp.Roots{snp.Product(product): key}, snp.Caches{})
	if err != nil {
		t.Fatal(err)
	}
	report, err := snp.ParseReport(part["report"])
	if err == nil {
		_, err = v.Verify(report, snp.Endorsement{Leaf: part["leaf"], Issuer: part["intermediate"], CRL: part["crl"]}, at, 0)
	}
	intel := attest.IntelRoot().ID()
	q.Cases = append(q.Cases, evidenceCase{
		Name: name, Quote: q.addContent(evidence), At: at.UnixMilli(), Root: hex.EncodeToString(intel[:]), Collateral: map[string]int{"amdCRL": q.addContent(part["crl"])},
		Roots: map[string]int{product: q.addContent(key.N.Bytes())}, Accepted: err == nil, Code: refusalCode(err),
	})
	return err
}
