package typescript

import (
	"bytes"
	"crypto/sha512"
	endian "encoding/binary"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/sgx"
	"github.com/claviger/claviger/attest/simpki"
	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/attest/tdx"
	"github.com/claviger/claviger/integration/internal/browsertest"
	"github.com/claviger/claviger/integration/internal/repo"
	"github.com/claviger/claviger/internal/azure"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// TestTypeScriptClientPolicies checks which attestation documents the client's policies allow, in Node and in Chromium. This test creates
// the documents. clients/typescript/test/policy.ts refers to them by name, and has the policies and the expected results.
func TestTypeScriptClientPolicies(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	browsertest.NeedPackages(t)
	pki, err := simpki.New(simpki.Config{Seed: [32]byte{9}, Now: forgedAt})
	if err != nil {
		t.Fatal(err)
	}
	challenge := bytes.Repeat([]byte{6}, 32)
	documents := map[string]json.RawMessage{
		"sgx":                               makeAttestation(t, pki, attestationOptions{}),
		"tdx":                               makeAttestation(t, pki, attestationOptions{td: septVEDisable}),
		"for a challenge":                   makeAttestation(t, pki, attestationOptions{challenge: challenge}),
		"sgx in debug mode":                 makeAttestation(t, pki, attestationOptions{debug: true}),
		"tdx in debug mode":                 makeAttestation(t, pki, attestationOptions{td: septVEDisable, debug: true}),
		"tdx that can be interrupted":       makeAttestation(t, pki, attestationOptions{td: 1 << 30}),
		"tdx with an unknown attribute":     makeAttestation(t, pki, attestationOptions{td: septVEDisable | 1<<12}),
		"tdx with ICSSD":                    makeAttestation(t, pki, attestationOptions{td: septVEDisable | 1<<16}),
		"tdx under profiling":               makeAttestation(t, pki, attestationOptions{td: septVEDisable | 1<<5}),
		"tdx that can be moved":             makeAttestation(t, pki, attestationOptions{td: septVEDisable | 1<<29}),
		"sgx on an old machine":             makeAttestation(t, pki, attestationOptions{tcb: attest.StatusOutOfDate}),
		"sgx on a revoked machine":          makeAttestation(t, pki, attestationOptions{tcb: attest.StatusRevoked}),
		"of long ago":                       makeAttestation(t, pki, attestationOptions{at: forgedAt.AddDate(0, -10, 0)}),
		"snp":                               makeAttestation(t, pki, attestationOptions{snp: &snp.Report{}}),
		"snp on Milan":                      makeAttestation(t, pki, attestationOptions{snp: &snp.Report{}, milan: true}),
		"snp in debug mode":                 makeAttestation(t, pki, attestationOptions{snp: &snp.Report{Policy: snp.PolicyDebug}}),
		"snp that can be moved":             makeAttestation(t, pki, attestationOptions{snp: &snp.Report{Policy: snp.PolicyMigration}}),
		"snp at another level":              makeAttestation(t, pki, attestationOptions{snp: &snp.Report{VMPL: 2}}),
		"snp on an old machine":             makeAttestation(t, pki, attestationOptions{snp: &snp.Report{}, tcb: attest.StatusOutOfDate}),
		"azure-snp":                         makeAttestation(t, pki, attestationOptions{azure: true, snp: &snp.Report{}}),
		"azure-snp in debug mode":           makeAttestation(t, pki, attestationOptions{azure: true, snp: &snp.Report{Policy: snp.PolicyDebug}}),
		"azure-tdx":                         makeAttestation(t, pki, attestationOptions{azure: true, td: septVEDisable}),
		"azure-tdx that can be interrupted": makeAttestation(t, pki, attestationOptions{azure: true, td: 1 << 30}),
		"azure-snp with a stateless TPM":    makeAttestation(t, pki, attestationOptions{azure: true, snp: &snp.Report{}, stateless: true}),
		"azure-tdx with a bound report":     makeAttestation(t, pki, attestationOptions{azure: true, td: septVEDisable, boundReport: true}),
	}
	root := pki.Root().ID()
	input, err := json.Marshal(map[string]any{"now": forgedAt.UnixMilli(), "root": hex.EncodeToString(root[:]), "documents": documents})
	if err != nil {
		t.Fatal(err)
	}
	app := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if asked, err := hex.DecodeString(r.URL.Query().Get("challenge")); err == nil && r.URL.Path == "/app/attestation" {
			_, _ = w.Write(makeAttestation(t, pki, attestationOptions{challenge: asked}))
		}
	})
	for name, answer := range runTypeScript(t, repo.TypeScriptClient+"/test/policy.ts", input, app) {
		var got struct {
			Checks int
			Failed []string
		}
		if err := json.Unmarshal(answer, &got); err != nil || got.Checks < 140 || len(got.Failed) > 0 {
			t.Errorf("%s ran %d checks, want at least 140 and no failure (parse error: %v): %s %.500s", name, got.Checks, err, strings.Join(got.Failed, "\n"), answer)
		}
		t.Logf("%s: %d checks", name, got.Checks)
	}
}

// septVEDisable is the TD attribute SEPT_VE_DISABLE.
const septVEDisable = 1 << 28

// attestationOptions describes the enclave of an attestation document. The zero value is an SGX enclave on an up-to-date machine.
type attestationOptions struct {
	td        uint64      // if not zero, it is a TD with these attributes
	snp       *snp.Report // if not nil, it is an SEV-SNP guest
	azure     bool        // the TD or guest is a confidential VM on Azure
	milan     bool
	debug     bool
	tcb       attest.Status
	challenge []byte
	at        time.Time // when the collateral was issued

	stateless, boundReport bool // on Azure
}

// makeAttestation returns an app's attestation document, in the format that clients/typescript/DESIGN.md describes.
func makeAttestation(t *testing.T, pki *simpki.PKI, s attestationOptions) json.RawMessage {
	t.Helper()
	field := func(b []byte, value string) []byte {
		return append(endian.BigEndian.AppendUint32(b, uint32(len(value))), value...)
	}
	key := bytes.Repeat([]byte{9}, 32)
	document := map[string]any{"claviger_attestation": 1, "key_type": "x25519", "public_key": key}
	bound := field(nil, "claviger/attestation/v1")
	if s.challenge != nil {
		bound = field(nil, "claviger/attestation/challenges/v1")
		document["challenges"] = [][]byte{s.challenge}
	}
	bound = field(field(bound, "x25519"), string(key))
	if s.challenge != nil {
		bound = field(bound, string(s.challenge))
	}
	m, err := pki.Platform(simpki.PlatformConfig{Name: "machine " + string(s.tcb), TCB: s.tcb, Milan: s.milan})
	if err != nil {
		t.Error(err)
		return nil
	}
	tee := attest.SGX
	if s.snp != nil {
		tee = attest.SNP
		s.snp.Measurement = [48]byte{11}
		s.snp.IDKeyDigest = [48]byte{12}
		s.snp.HostData = [32]byte{13}
		s.snp.GuestSVN = 4
		s.snp.ReportData = sha512.Sum512(bound)
	}
	if s.azure {
		vm := simpki.AzureVM{PCRs: [azure.PCRs][32]byte{4: {4}, 9: {9}, 11: {11}}, SNP: s.snp, StatelessTPM: s.stateless}
		if s.boundReport {
			vm.UserData = attest.AzureUserData(sha512.Sum512(bound))
		}
		if s.snp == nil {
			tee, vm.TD = attest.TDX, &tdx.Body{MRTD: [48]byte{4}, RTMR: [4][48]byte{1: {5}, 2: {6}}}
			endian.LittleEndian.PutUint64(vm.TD.TDAttributes[:], s.td)
		}
		document["quote"], err = m.QuoteAzure(vm, sha512.Sum512(bound))
	} else if s.snp != nil {
		document["quote"], err = m.QuoteSNP(*s.snp)
	} else if s.td == 0 {
		r := sgx.Report{Attributes: [16]byte{5}, MREnclave: [32]byte{1}, MRSigner: [32]byte{2}, ISVProdID: 7, ISVSVN: 4, ReportData: sha512.Sum512(bound)}
		if s.debug {
			r.Attributes[0] |= 2
		}
		document["quote"], err = m.QuoteSGX(r)
	} else {
		tee = attest.TDX
		b := tdx.Body{MRTD: [48]byte{4}, RTMR: [4][48]byte{0: {7}, 1: {5}, 2: {6}}, ReportData: sha512.Sum512(bound)}
		endian.LittleEndian.PutUint64(b.TDAttributes[:], s.td)
		if s.debug {
			b.TDAttributes[0] |= 1
		}
		document["quote"], err = m.QuoteTDX5(b, &tdx.Body15{MRServiceTD: [48]byte{8}}, nil)
	}
	if err != nil {
		t.Error(err)
		return nil
	}
	if s.at.IsZero() {
		s.at = forgedAt
	}
	ca := simpki.PlatformCA
	if s.milan {
		ca = "Milan"
	}
	collateral, err := pki.CollateralFor(tee, m.FMSPC(), ca, s.at)
	if err != nil {
		t.Error(err)
		return nil
	}
	bundle, err := collateral.Marshal()
	if err != nil {
		t.Error(err)
		return nil
	}
	document["collateral"] = json.RawMessage(bundle)
	raw, err := json.Marshal(document)
	if err != nil {
		t.Error(err)
	}
	return raw
}

// TestTypeScriptClientEvaluates checks that the client computes the same TCB status as package attest. It uses simulated machines with each
// status, and then evidence with random TCB levels and SVNs from a fixed seed.
func TestTypeScriptClientEvaluates(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	browsertest.NeedPackages(t)
	q, f := new(evidenceCases), newForger(t)
	statuses := map[attest.Status]int{}
	countStatus := func(claims *attest.Claims, err error) {
		if err == nil {
			statuses[claims.TCB.Status]++
		}
	}
	pki, err := simpki.New(simpki.Config{Seed: [32]byte{8}, Now: forgedAt})
	if err != nil {
		t.Fatal(err)
	}
	v, err := attest.NewVerifier(attest.Config{Root: pki.Root()})
	if err != nil {
		t.Fatal(err)
	}
	components := []attest.Status{attest.StatusUpToDate, attest.StatusOutOfDate, attest.StatusRevoked, attest.StatusNotSupported}
	for i, status := range append([]attest.Status{attest.StatusSWHardeningNeeded, attest.StatusConfigurationNeeded, attest.StatusConfigurationAndSWHardeningNeeded,
		attest.StatusOutOfDateConfigurationNeeded}, components...) {
		for j, part := range components {
			m, err := pki.Platform(simpki.PlatformConfig{Name: fmt.Sprint(status, part), TCB: status, QE: part, Module: components[(i+j)%4], ModuleNow: attest.StatusUpToDate})
			if err != nil {
				t.Fatal(err)
			}
			for _, evidence := range quotesOf(t, m) {
				c, err := pki.Collateral(evidence.tee, m.FMSPC(), forgedAt)
				if err != nil {
					t.Fatal(err)
				}
				countStatus(q.verifyAndAdd(v, fmt.Sprint(status, part, evidence.tee), evidence.quote, c, forgedAt))
			}
		}
	}
	random := rand.New(rand.NewPCG(1, 2))
	for i := range 300 {
		quote, c := f.makeEvidence(t, randomTCB(random))
		countStatus(q.verifyAndAdd(f.verifier, fmt.Sprintf("random TCB %d", i), quote, c, forgedAt))
	}
	if len(statuses) != 10 {
		t.Errorf("the cases have the TCB statuses %v, want all 10", statuses)
	}
	q.compareWithClient(t)
}

type evidence struct {
	tee   attest.TEE
	quote []byte
}

// quotesOf returns a machine's quotes in each format of SGX and TDX.
func quotesOf(t *testing.T, m *simpki.Platform) (all []evidence) {
	t.Helper()
	td := tdx.Body{TDAttributes: [8]byte{3: 0x10}, MRTD: [48]byte{1}}
	for _, makeQuote := range []func() (attest.TEE, []byte, error){
		func() (attest.TEE, []byte, error) {
			q, err := m.QuoteSGX(sgx.Report{MREnclave: [32]byte{1}})
			return attest.SGX, q, err
		},
		func() (attest.TEE, []byte, error) {
			q, err := m.QuoteSGX5(sgx.Report{Attributes: [16]byte{2}})
			return attest.SGX, q, err
		},
		func() (attest.TEE, []byte, error) { q, err := m.QuoteTDX(td); return attest.TDX, q, err },
		func() (attest.TEE, []byte, error) { q, err := m.QuoteTDX5(td, nil, nil); return attest.TDX, q, err },
		func() (attest.TEE, []byte, error) {
			q, err := m.QuoteTDX5(td, new(tdx.Body15), nil)
			return attest.TDX, q, err
		},
		func() (attest.TEE, []byte, error) {
			q, err := m.QuoteTDX5(td, new(tdx.Body15), new(tdx.Body15Ex))
			return attest.TDX, q, err
		},
	} {
		tee, quote, err := makeQuote()
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, evidence{tee, quote})
	}
	return all
}

// randomTCB returns a forgery that changes the statuses of the TCB levels at random, and picks SVNs close to those of the levels.
func randomTCB(r *rand.Rand) forgery {
	names := []string{"UpToDate", "SWHardeningNeeded", "ConfigurationNeeded", "ConfigurationAndSWHardeningNeeded", "OutOfDate", "OutOfDateConfigurationNeeded", "Revoked", "Invented"}
	near := func(n int) byte { return byte(max(0, n+r.IntN(5)-2)) }
	change := forgery{
		document: func(text string) string {
			for _, status := range names[:7] {
				if r.IntN(3) == 0 {
					text = strings.Replace(text, fmt.Sprintf(`"tcbStatus":%q`, status), fmt.Sprintf(`"tcbStatus":%q`, names[r.IntN(len(names))]), 1+r.IntN(3))
				}
			}
			for _, svn := range []int{5, 9, 10, 11} {
				if r.IntN(4) == 0 {
					text = strings.Replace(text, fmt.Sprintf(`svn":%d`, svn), fmt.Sprintf(`svn":%d`, near(svn)), 1+r.IntN(4))
				}
			}
			return text
		},
		qe: func(q *sgx.Report) { q.ISVSVN = uint16(near(7)) },
	}
	if r.IntN(4) > 0 {
		change.tee = attest.TDX
		change.td = func(b *tdx.Body, more *tdx.Body15) {
			b.TEETCBSVN = [16]byte{near(7), byte(r.IntN(2)), near(10), 15: byte(r.IntN(2))}
			more.TEETCBSVN2 = [16]byte{near(11), byte(r.IntN(2)), near(11)}
		}
	}
	return change
}
