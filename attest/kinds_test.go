package attest_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"strings"
	"testing"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/sgx"
	"github.com/claviger/claviger/attest/simpki"
	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/attest/tdx"
)

// Every kind of evidence says which it is, and shows its own parts alone.
func TestKindsOfQuotes(t *testing.T) {
	t.Parallel()
	o := newOther(t)
	parsed := map[attest.TEE]*attest.Quote{}
	for tee, raw := range o.kinds(t, "a") {
		q := must[*attest.Quote](t)(attest.ParseEvidence(raw))
		parsed[tee] = q
		paravisor, pcrs := q.Azure()
		if q.TEE() != tee || q.Debug() || (q.SGX() != nil) != (tee == attest.SGX) || (q.TDX() != nil) != (tee == attest.TDX) || (q.SNP() != nil) != (tee == attest.SNP) {
			t.Errorf("%s: taken for %s", tee, q.TEE())
		}
		measured := map[attest.TEE]byte{attest.AzureSNP: 5, attest.AzureTDX: 6}[tee]
		if (measured != 0) != (len(paravisor) == 48 && len(pcrs) > 0) || measured != 0 && paravisor[0] != measured {
			t.Errorf("%s: paravisor %x, %d PCRs", tee, paravisor, len(pcrs))
		}
		if err := o.verifier.VerifyChain(q, o.now); err != nil {
			t.Errorf("%s: the chain: %v", tee, err)
		}
	}
	platform := func(tee attest.TEE) [32]byte { return must[attest.Platform](t)(attest.PlatformOf(parsed[tee])).ID() }
	if platform(attest.SNP) != platform(attest.AzureSNP) || platform(attest.SGX) != platform(attest.AzureTDX) || platform(attest.SNP) == platform(attest.SGX) {
		t.Error("Azure's evidence is of another machine than the one below it")
	}
	if _, err := attest.PlatformOf(&attest.Quote{}); !errors.Is(err, attest.ErrInput) {
		t.Errorf("the platform of nothing: %v", err)
	}
}

// A host that can read a guest's memory shows, whoever made the machine.
func TestDebugOfEveryKind(t *testing.T) {
	t.Parallel()
	m := newOther(t).machine(t, "a", "")
	enclave, td, guest := sgx.Report{}, tdx.Body{}, snp.Report{Policy: snp.PolicyDebug}
	enclave.Attributes[0], td.TDAttributes[0] = 7, 1
	for name, raw := range map[string][]byte{
		"SGX": must[[]byte](t)(m.QuoteSGX(enclave)), "TDX": must[[]byte](t)(m.QuoteTDX(td)), "SNP": must[[]byte](t)(m.QuoteSNP(guest)),
		"Azure with SNP": must[[]byte](t)(m.QuoteAzure(simpki.AzureVM{SNP: &guest}, [64]byte{})), "Azure with TDX": must[[]byte](t)(m.QuoteAzure(simpki.AzureVM{TD: &td}, [64]byte{})),
	} {
		if !must[*attest.Quote](t)(attest.ParseEvidence(raw)).Debug() {
			t.Errorf("%s: a debug guest passes as one of production", name)
		}
	}
}

// A root of trust that is neither Intel's nor simulated stands for its own machines, and not for those of AMD's own.
func TestAnotherRootOfTrust(t *testing.T) {
	t.Parallel()
	o := newOther(t)
	root := o.pki.Root()
	root.Simulated = false
	q := must[*attest.Quote](t)(attest.ParseEvidence(o.kinds(t, "a")[attest.SNP]))
	if err := must[*attest.Verifier](t)(attest.NewVerifier(attest.Config{Root: root})).VerifyChain(q, o.now); err != nil {
		t.Error(err)
	}
}

// Nothing is left out behind a quote that ends where it says, or behind other makers' evidence.
func TestSizes(t *testing.T) {
	t.Parallel()
	kinds := newOther(t).kinds(t, "a")
	envelope := kinds[attest.SNP]
	for _, c := range []struct {
		raw  []byte
		want int
	}{{kinds[attest.SGX], len(kinds[attest.SGX])}, {envelope, len(envelope)}, {envelope[:sgx.HeaderSize], sgx.HeaderSize}, {envelope[:sgx.HeaderSize-1], 0}} {
		if n, err := attest.QuoteSize(c.raw); n != c.want || (err == nil) != (c.want > 0) {
			t.Errorf("%d bytes: %d, %v, want %d", len(c.raw), n, err, c.want)
		}
	}
	inside := bytes.Clone(kinds[attest.SGX])
	authData := sgx.HeaderSize + sgx.ReportSize + 4 + 64 + 64 + sgx.ReportSize + 64 // behind it: its size
	binary.LittleEndian.PutUint16(inside[authData:], 0xffff)
	if _, err := attest.Parse(inside); err == nil || !strings.Contains(err.Error(), "ask the enclave") {
		t.Errorf("malformed inside: %v", err)
	}
}

// An expired certificate of the machine needs a new quote. New collateral does not help.
func TestHintOfAnExpiredChain(t *testing.T) {
	t.Parallel()
	o := newOther(t)
	q := must[*attest.Quote](t)(attest.ParseEvidence(o.kinds(t, "a")[attest.SGX]))
	if err := o.verifier.VerifyChain(q, o.now.AddDate(100, 0, 0)); err == nil || !strings.Contains(err.Error(), "get a new quote") {
		t.Error(err)
	}
}
