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

// Each kind of evidence reports its TEE, and only the accessors for that TEE return a value.
func TestKindsOfQuotes(t *testing.T) {
	t.Parallel()
	o := newVendorFixture(t)
	parsed := map[attest.TEE]*attest.Quote{}
	for tee, raw := range o.quoteEachTEE(t, "a") {
		q := must[*attest.Quote](t)(attest.ParseEvidence(raw))
		parsed[tee] = q
		paravisor, pcrs := q.Azure()
		if q.TEE() != tee {
			t.Errorf("%s evidence was parsed as %s", tee, q.TEE())
		}
		if q.Debug() {
			t.Errorf("%s: production evidence is reported as debug", tee)
		}
		if (q.SGX() != nil) != (tee == attest.SGX) {
			t.Errorf("%s: SGX() = %p, want a quote only for SGX", tee, q.SGX())
		}
		if (q.TDX() != nil) != (tee == attest.TDX) {
			t.Errorf("%s: TDX() = %p, want a quote only for TDX", tee, q.TDX())
		}
		if (q.SNP() != nil) != (tee == attest.SNP) {
			t.Errorf("%s: SNP() = %p, want a report only for SNP", tee, q.SNP())
		}
		measured := map[attest.TEE]byte{attest.AzureSNP: 5, attest.AzureTDX: 6}[tee]
		if (measured != 0) != (len(paravisor) == 48 && len(pcrs) > 0) {
			t.Fatalf("%s: got paravisor %x and %d PCRs, want them on Azure only", tee, paravisor, len(pcrs))
		}
		if measured != 0 && paravisor[0] != measured {
			t.Errorf("%s: paravisor = %x, want the first byte %d", tee, paravisor, measured)
		}
		if err := o.verifier.VerifyChain(q, o.now); err != nil {
			t.Errorf("%s: the chain: %v", tee, err)
		}
	}
	platform := func(tee attest.TEE) [32]byte { return must[attest.Platform](t)(attest.PlatformOf(parsed[tee])).ID() }
	if platform(attest.SNP) != platform(attest.AzureSNP) || platform(attest.SGX) != platform(attest.AzureTDX) || platform(attest.SNP) == platform(attest.SGX) {
		t.Error("Azure evidence must have the platform ID of its hardware, and the IDs for AMD and Intel must differ")
	}
	if _, err := attest.PlatformOf(&attest.Quote{}); !errors.Is(err, attest.ErrInput) {
		t.Errorf("the platform of nothing: %v", err)
	}
}

// Debug mode, in which the host can read the guest's memory, is reported for Intel, AMD and Azure evidence.
func TestDebugOfEveryKind(t *testing.T) {
	t.Parallel()
	m := newVendorFixture(t).newMachine(t, "a", "")
	enclave, td, guest := sgx.Report{}, tdx.Body{}, snp.Report{Policy: snp.PolicyDebug}
	enclave.Attributes[0], td.TDAttributes[0] = 7, 1
	for name, raw := range map[string][]byte{
		"SGX": must[[]byte](t)(m.QuoteSGX(enclave)), "TDX": must[[]byte](t)(m.QuoteTDX(td)), "SNP": must[[]byte](t)(m.QuoteSNP(guest)),
		"Azure with SNP": must[[]byte](t)(m.QuoteAzure(simpki.AzureVM{SNP: &guest}, [64]byte{})), "Azure with TDX": must[[]byte](t)(m.QuoteAzure(simpki.AzureVM{TD: &td}, [64]byte{})),
	} {
		if !must[*attest.Quote](t)(attest.ParseEvidence(raw)).Debug() {
			t.Errorf("%s: a debug guest is reported as a production guest", name)
		}
	}
}

// With a root that is neither Intel's nor simulated, SEV-SNP chains are verified against that root instead of AMD's roots.
func TestAnotherRootOfTrust(t *testing.T) {
	t.Parallel()
	o := newVendorFixture(t)
	root := o.pki.Root()
	root.Simulated = false
	q := must[*attest.Quote](t)(attest.ParseEvidence(o.quoteEachTEE(t, "a")[attest.SNP]))
	if err := must[*attest.Verifier](t)(attest.NewVerifier(attest.Config{Root: root})).VerifyChain(q, o.now); err != nil {
		t.Error(err)
	}
}

// QuoteSize returns the full length of an unpadded quote, and of another vendor's evidence. It needs at least a header.
func TestSizes(t *testing.T) {
	t.Parallel()
	kinds := newVendorFixture(t).quoteEachTEE(t, "a")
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
	authData := sgx.HeaderSize + sgx.ReportSize + 4 + 64 + 64 + sgx.ReportSize + 64 // offset of the size of the QE authentication data
	binary.LittleEndian.PutUint16(inside[authData:], 0xffff)
	if _, err := attest.Parse(inside); err == nil || !strings.Contains(err.Error(), "ask the enclave") {
		t.Errorf("malformed inside: %v", err)
	}
}

// An expired certificate of the machine needs a new quote. New collateral does not help.
func TestHintOfAnExpiredChain(t *testing.T) {
	t.Parallel()
	o := newVendorFixture(t)
	q := must[*attest.Quote](t)(attest.ParseEvidence(o.quoteEachTEE(t, "a")[attest.SGX]))
	if err := o.verifier.VerifyChain(q, o.now.AddDate(100, 0, 0)); err == nil || !strings.Contains(err.Error(), "get a new quote") {
		t.Errorf("VerifyChain after a century: got %v, want the advice to get a new quote", err)
	}
}
