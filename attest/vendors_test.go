package attest_test

import (
	"bytes"
	"crypto/sha256"
	"crypto/x509"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/pck"
	"github.com/claviger/claviger/attest/sgx"
	"github.com/claviger/claviger/attest/simpki"
	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/attest/tdx"
	"github.com/claviger/claviger/internal/azure"
	"github.com/claviger/claviger/internal/framing"
)

// quoteEachTEE returns SGX, TDX, SEV-SNP and Azure evidence from one simulated machine.
func (o *vendorFixture) quoteEachTEE(t *testing.T, machine string) map[attest.TEE][]byte {
	t.Helper()
	m := o.newMachine(t, machine, "")
	r := sgx.Report{MREnclave: [32]byte{1}}
	r.Attributes[0] = 5
	vm := func(r *snp.Report, td *tdx.Body) simpki.AzureVM {
		return simpki.AzureVM{PCRs: [azure.PCRs][32]byte{4: {4}, 12: {12}}, SNP: r, TD: td}
	}
	return map[attest.TEE][]byte{
		attest.SGX:      must[[]byte](t)(m.QuoteSGX(r)),
		attest.TDX:      must[[]byte](t)(m.QuoteTDX(tdx.Body{MRTD: [48]byte{2}, RTMR: [4][48]byte{3: {3}}})),
		attest.SNP:      must[[]byte](t)(m.QuoteSNP(snp.Report{Measurement: [48]byte{3}, HostData: [32]byte{4}})),
		attest.AzureSNP: must[[]byte](t)(m.QuoteAzure(vm(&snp.Report{Measurement: [48]byte{5}}, nil), [64]byte{})),
		attest.AzureTDX: must[[]byte](t)(m.QuoteAzure(vm(nil, &tdx.Body{MRTD: [48]byte{6}}), [64]byte{})),
	}
}

// Claims.Code concatenates all measurements that identify the code, for each kind of TEE.
func TestCode(t *testing.T) {
	t.Parallel()
	o := newVendorFixture(t)
	at := func(size int, bytes map[int]byte) []byte {
		code := make([]byte, size)
		for i, b := range bytes {
			code[i] = b
		}
		return code
	}
	pcrs := 48 // offset of the PCRs, which follow the paravisor's measurement
	want := map[attest.TEE][]byte{
		attest.SGX: at(32, map[int]byte{0: 1}), attest.TDX: at(240, map[int]byte{0: 2, 4 * 48: 3}), attest.SNP: at(80, map[int]byte{0: 3, 48: 4}),
		attest.AzureSNP: at(240, map[int]byte{0: 5, pcrs: 4, pcrs + 5*32: 12}), attest.AzureTDX: at(240, map[int]byte{0: 6, pcrs: 4, pcrs + 5*32: 12}),
	}
	for tee, raw := range o.quoteEachTEE(t, "a") {
		if c := must[attest.Claims](t)(o.verifyEvidence(t, raw, o.now)); !bytes.Equal(c.Code(), want[tee]) {
			t.Errorf("%s: %x, want %x", tee, c.Code(), want[tee])
		}
	}
	if code := (attest.Claims{}).Code(); code != nil {
		t.Errorf("no claims: %x", code)
	}
}

// Revocable identifies what a CRL can revoke: the machine's provisioning key for Intel, and the issuing CA for AMD.
func TestRevocable(t *testing.T) {
	t.Parallel()
	o := newVendorFixture(t)
	of := func(raw []byte) [32]byte {
		t.Helper()
		return must[[32]byte](t)(attest.Revocable(must[*attest.Quote](t)(attest.ParseEvidence(raw))))
	}
	a, b := o.quoteEachTEE(t, "a"), o.quoteEachTEE(t, "b")
	intel, amd := of(a[attest.SGX]), of(a[attest.SNP])
	for tee, want := range map[attest.TEE][32]byte{attest.TDX: intel, attest.AzureTDX: intel, attest.AzureSNP: amd} {
		if got := of(a[tee]); got != want {
			t.Errorf("%s: %x, want %x", tee, got, want)
		}
	}
	if of(b[attest.SGX]) == intel || of(b[attest.SNP]) != amd || intel == amd {
		t.Error("want a different ID for each Intel machine, and another ID shared by the AMD machines")
	}
	for tee, raw := range a { // VerifyPlatform gives the same answers, also from its cache
		q := must[*attest.Quote](t)(attest.ParseEvidence(raw))
		for range 2 {
			p, revocable, err := o.verifier.VerifyPlatform(q, o.now)
			if err != nil || revocable != of(raw) || p != must[attest.Platform](t)(attest.PlatformOf(q)) {
				t.Errorf("%s: VerifyPlatform = %+v, %x, %v; want the results of PlatformOf and Revocable", tee, p, revocable, err)
			}
		}
		if p, revocable, err := o.verifier.VerifyPlatform(q, o.now.AddDate(100, 0, 0)); err == nil || p != (attest.Platform{}) || revocable != [32]byte{} {
			t.Errorf("%s, whose chain has expired: %+v, %x, %v", tee, p, revocable, err)
		}
	}
	if _, err := attest.Revocable(nil); !errors.Is(err, attest.ErrInput) {
		t.Errorf("nothing: %v", err)
	}
	w := newIntelFixture(t, 1)
	q := sgxQuote(t, w.newMachine(t, simpki.PlatformConfig{Name: "a"}), report)
	q.Auth.CertData = []byte("none")
	if _, err := attest.Revocable(mustParse(t, q.Append(nil))); !errors.Is(err, pck.ErrFormat) {
		t.Errorf("no chain: %v", err)
	}
}

func TestPCKIssuerOfAzureEvidence(t *testing.T) {
	t.Parallel()
	kinds := newVendorFixture(t).quoteEachTEE(t, "a")
	issuer := func(tee attest.TEE) ([]byte, error) {
		return attest.PCKIssuer(must[*attest.Quote](t)(attest.ParseEvidence(kinds[tee])))
	}
	if got, want := must[[]byte](t)(issuer(attest.AzureTDX)), must[[]byte](t)(issuer(attest.TDX)); !bytes.Equal(got, want) {
		t.Errorf("a TD on Azure has another issuer than the machine:\n%s\n%s", got, want)
	}
	for _, tee := range []attest.TEE{attest.SNP, attest.AzureSNP} {
		if got, err := issuer(tee); !errors.Is(err, attest.ErrInput) || got != nil {
			t.Errorf("PCKIssuer of %s evidence: got %v, want ErrInput and no chain", tee, err)
		}
	}
}

// Trust in Intel's root also covers AMD's genuine roots. Trust in a simulated root does not.
func TestTrustCovers(t *testing.T) {
	t.Parallel()
	intel, simulated := attest.IntelRoot().ID(), newVendorFixture(t).pki.Root().ID()
	if len(snp.AMDRoots()) == 0 {
		t.Fatal("AMD has no roots")
	}
	for product, key := range snp.AMDRoots() {
		amd := sha256.Sum256(must[[]byte](t)(x509.MarshalPKIXPublicKey(key)))
		if !attest.TrustCovers(intel, amd) || !attest.TrustCovers(amd, amd) || attest.TrustCovers(simulated, amd) || attest.TrustCovers(amd, intel) {
			t.Errorf("%s: AMD's root must be covered only by itself and by Intel's, and must not cover Intel's", product)
		}
	}
	if !attest.TrustCovers(simulated, simulated) || attest.TrustCovers(intel, simulated) || attest.TrustCovers(simulated, intel) {
		t.Error("a simulated root must cover itself, and neither cover nor be covered by Intel's")
	}
}

// An AMD chain can be verified without a CRL, and a CRL without a chain.
func TestAMDChainAndCRLVerifySeparately(t *testing.T) {
	t.Parallel()
	o := newVendorFixture(t)
	list := must[*attest.Collateral](t)(o.pki.Collateral(attest.SNP, simpki.DefaultFMSPC, o.now))
	r, err := o.verifier.VerifyCollateral(list, nil, o.now)
	if err != nil || r.TEE != attest.SNP || r.CA != "Genoa" || r.Set.Hash != list.Hash() {
		t.Errorf("the list: %+v, %v", r, err)
	}
	foreignVerifier := must[*attest.Verifier](t)(attest.NewVerifier(attest.Config{Root: newIntelFixture(t, 8).pki.Root()}))
	for name, c := range map[string]struct {
		v     *attest.Verifier
		c     attest.Collateral
		at    time.Time
		stage attest.Stage
	}{
		"of another root": {foreignVerifier, *list, o.now, attest.StageRevocation}, "expired": {o.verifier, *list, o.now.AddDate(0, 2, 0), attest.StageRevocation},
		"of two vendors": {o.verifier, attest.Collateral{AMDCRL: list.AMDCRL, RootCRL: []byte{1}}, o.now, attest.StageParse},
	} {
		r, err := c.v.VerifyCollateral(&c.c, nil, c.at)
		if e, ok := errors.AsType[*attest.Error](err); !ok || e.Stage != c.stage || r != nil {
			t.Errorf("a list %s: %v", name, err)
		}
	}
	q := must[*attest.Quote](t)(attest.ParseEvidence(o.quoteEachTEE(t, "a")[attest.SNP]))
	if err := o.verifier.VerifyChain(q, o.now); err != nil {
		t.Errorf("the chain: %v", err)
	}
	if e, ok := errors.AsType[*attest.Error](foreignVerifier.VerifyChain(q, o.now)); !ok || e.Stage != attest.StageChain {
		t.Errorf("the chain under another root: %v", e)
	}
}

// An AMD CRL round-trips through a collateral bundle, up to its size limit.
func TestAMDBundle(t *testing.T) {
	t.Parallel()
	for size, good := range map[int]bool{1: true, snp.MaxCRL: true, snp.MaxCRL + 1: false} {
		c := &attest.Collateral{AMDCRL: make([]byte, size)}
		raw, err := c.Marshal()
		if (err == nil) != good {
			t.Errorf("Marshal with a CRL of %d bytes: error = %v, want success: %t", size, err, good)
		}
		if !good && !errors.Is(err, attest.ErrBundle) {
			t.Errorf("Marshal with a CRL of %d bytes: got %v, want ErrBundle", size, err)
		}
		again, err := attest.ParseCollateral(raw)
		if (err == nil) != good {
			t.Fatalf("parse a bundle with a CRL of %d bytes: error = %v, want success: %t", size, err, good)
		}
		if good && !bytes.Equal(again.AMDCRL, c.AMDCRL) {
			t.Errorf("a CRL of %d bytes changed in the round trip", size)
		}
	}
	if _, err := attest.ParseCollateral([]byte(`{"claviger_collateral":2,"amd_crl":7}`)); !errors.Is(err, attest.ErrBundle) {
		t.Errorf("parse a bundle whose CRL is a number: got %v, want ErrBundle", err)
	}
}

// An evidence envelope must have exactly the parts of its kind.
func TestEnvelopes(t *testing.T) {
	t.Parallel()
	kinds := newVendorFixture(t).quoteEachTEE(t, "a")
	kind := slices.Index(kinds[attest.SNP], 1) // offset of the kind byte, which follows the text label
	if kind != slices.Index(kinds[attest.AzureSNP], 2) {
		t.Fatal("the kind byte has different offsets in the two envelopes")
	}
	as := func(tee attest.TEE, n byte) []byte {
		raw := bytes.Clone(kinds[tee])
		raw[kind] = n
		return raw
	}
	for name, raw := range map[string][]byte{
		"the label alone": kinds[attest.SNP][:kind], "no parts": kinds[attest.SNP][:kind+1], "SNP as Azure": as(attest.SNP, 2), "SNP as another kind": as(attest.SNP, 9),
		"Azure as SNP": as(attest.AzureTDX, 1), "Azure with TDX as another kind": as(attest.AzureTDX, 9), "Azure with SNP as another kind": as(attest.AzureSNP, 9),
		"SNP and more": framing.Append(kinds[attest.SNP], nil), "SNP and much more": framing.Append(framing.Append(framing.Append(kinds[attest.SNP], nil), nil), nil),
		"Azure with TDX and more": framing.Append(kinds[attest.AzureTDX], nil), "Azure with SNP and more": framing.Append(kinds[attest.AzureSNP], nil),
	} {
		if q, err := attest.ParseEvidence(raw); !errors.Is(err, attest.ErrUnsupported) || q != nil {
			t.Errorf("ParseEvidence, %s: got %v, want ErrUnsupported and no quote", name, err)
		}
	}
}

// Unpadded removes the bytes after a quote only if they are all zero.
func TestUnpadded(t *testing.T) {
	t.Parallel()
	quote := newVendorFixture(t).quoteEachTEE(t, "a")[attest.TDX]
	zeros, more := append(bytes.Clone(quote), 0, 0, 0), append(bytes.Clone(quote), 0, 1, 0)
	for name, c := range map[string]struct{ raw, want []byte }{
		"as it is": {quote, quote}, "padded": {zeros, quote}, "with more": {more, more}, "no quote": {[]byte("quote\x00"), []byte("quote\x00")}, "cut": {quote[:99], quote[:99]},
	} {
		if got := attest.Unpadded(c.raw); !bytes.Equal(got, c.want) {
			t.Errorf("%s: %d bytes of %d, want %d", name, len(got), len(c.raw), len(c.want))
		}
	}
}

// For a revoked machine, the hint says to move the enclave. For a revoked collateral signer, it says to fetch new collateral.
func TestHintsOfRevocations(t *testing.T) {
	t.Parallel()
	for want, revoke := range map[string]func(*simpki.PKI, *simpki.Platform){
		"move the enclave":               func(p *simpki.PKI, m *simpki.Platform) { p.Revoke(m, simNow) },
		"fetch the collateral again: In": func(p *simpki.PKI, m *simpki.Platform) { p.RevokeTCBSigning(simNow) },
	} {
		w := newIntelFixture(t, 1)
		m := w.newMachine(t, simpki.PlatformConfig{Name: "a"})
		q := mustParse(t, sgxQuote(t, m, report).Append(nil))
		revoke(w.pki, m)
		if _, err := w.verifier.Verify(q, w.issueCollateral(t, attest.SGX, simpki.DefaultFMSPC), simNow); !errors.Is(err, pck.ErrRevoked) || !strings.Contains(err.Error(), want) {
			t.Errorf("%v, want %q", err, want)
		}
	}
}
