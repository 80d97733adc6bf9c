package attest

import (
	"bytes"
	"crypto/sha256"
	"fmt"

	"github.com/claviger/claviger/attest/azure"
	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/internal/framing"
)

// Evidence of machines that have no DCAP quote of their own is an envelope: a label, one byte that says which kind it is, and
// the parts of that kind, each after its length (32 bits, big endian). A lone DCAP quote stays as it is; it begins with its
// version, so that nothing is ever both.
const envelopeLabel = "claviger/evidence/v1\x00"

const (
	envelopeSNP   = 1 // report, leaf, issuer
	envelopeAzure = 2 // HCL report, TPM message, TPM signature, PCRs, report data, then for SEV-SNP leaf, issuer, for TDX the TD quote
)

// amdEvidence is an SNP report with the certificates of the key that signed it.
type amdEvidence struct {
	report      *snp.Report
	endorsement snp.Endorsement
}

// azureEvidence is what a confidential VM on Azure shows.
type azureEvidence struct {
	report             *azure.Report
	message, signature []byte
	pcrs               azure.Bank // SHA-256
	reportData         [64]byte   // what the guest asked to have bound; the quote's challenge is a hash of it
	snp                snp.Endorsement
	td                 *Quote // nil on SEV-SNP
}

// AzureChallenge is the extra data of the TPM quote that binds the report data: SHA-256 of a label and them. Not every TPM
// takes all 64 bytes.
func AzureChallenge(reportData [64]byte) [32]byte {
	return sha256.Sum256(append([]byte("claviger/azure/v1"), reportData[:]...))
}

// AzureUserData is what a VM on Azure gives its paravisor to bind the hardware's report to the report data: the challenge, then zeros.
func AzureUserData(reportData [64]byte) (userData [64]byte) {
	challenge := AzureChallenge(reportData)
	copy(userData[:], challenge[:])
	return userData
}

// SNPEvidence joins a report of the guest's processor with the certificates that vouch for it: the VCEK or VLEK, and the ASK
// or ASVK that issued that, all in DER. ParseEvidence reads the result. Nothing is verified.
func SNPEvidence(report, leaf, issuer []byte) ([]byte, error) {
	return envelope(envelopeSNP, report, leaf, issuer)
}

// AzureParts is what a confidential VM on Azure gathers for one piece of evidence.
type AzureParts struct {
	HCLReport    []byte // of the paravisor, as the TPM returns it
	Message      []byte // TPMS_ATTEST, with AzureChallenge(ReportData) as extra data
	Signature    []byte // by the attestation key: RSA, PKCS #1 v1.5, SHA-256
	PCRs         [azure.PCRs][32]byte
	ReportData   [64]byte
	Leaf, Issuer []byte // on SEV-SNP: as for SNPEvidence
	TDQuote      []byte // on TDX: the quote of the paravisor's TDREPORT; it may be padded with zeros
}

// AzureEvidence joins the parts. ParseEvidence reads the result. Nothing is verified.
func AzureEvidence(p AzureParts) ([]byte, error) {
	pcrs := make([]byte, 0, azure.PCRs*sha256.Size)
	for _, value := range p.PCRs {
		pcrs = append(pcrs, value[:]...)
	}
	parts := [][]byte{bytes.TrimRight(p.HCLReport, "\x00"), p.Message, p.Signature, pcrs, p.ReportData[:]}
	if p.TDQuote == nil {
		return envelope(envelopeAzure, append(parts, p.Leaf, p.Issuer)...)
	}
	return envelope(envelopeAzure, append(parts, Unpadded(p.TDQuote))...)
}

func envelope(kind byte, parts ...[]byte) ([]byte, error) {
	b := append([]byte(envelopeLabel), kind)
	for _, part := range parts {
		b = framing.Append(b, part)
	}
	_, err := ParseEvidence(b)
	return b, err
}

// Unpadded leaves out zeros behind a quote: some services answer with their whole buffer. Parse refuses them.
func Unpadded(quote []byte) []byte {
	if n, err := QuoteSize(quote); err == nil && len(bytes.TrimRight(quote[n:], "\x00")) == 0 {
		return quote[:n]
	}
	return quote
}

// parseEnvelope decodes evidence that begins with the label.
func parseEnvelope(raw []byte) (*Quote, error) {
	fail := func(err error) (*Quote, error) {
		return nil, refuse(StageParse, "ask the machine for new evidence, and pass on its bytes unchanged", err)
	}
	rest := raw[len(envelopeLabel):]
	if len(rest) == 0 {
		return fail(fmt.Errorf("%w: the envelope is empty", ErrUnsupported))
	}
	kind, rest := rest[0], rest[1:]
	var parts [][]byte
	for len(rest) > 0 {
		part, after, err := framing.First(rest, len(rest))
		if err != nil || len(parts) == 8 {
			return fail(fmt.Errorf("%w: part %d of the envelope is truncated or unexpected", ErrUnsupported, len(parts)+1))
		}
		parts, rest = append(parts, part), after
	}
	q := &Quote{raw: raw}
	var err error
	switch {
	case kind == envelopeSNP && len(parts) == 3:
		q.amd = &amdEvidence{endorsement: snp.Endorsement{Leaf: parts[1], Issuer: parts[2]}}
		q.amd.report, err = snp.ParseReport(parts[0])
	case kind == envelopeAzure && (len(parts) == 6 || len(parts) == 7):
		q.azure, err = parseAzure(parts)
	default:
		err = fmt.Errorf("%w: evidence of kind %d in %d parts; a newer version may know it", ErrUnsupported, kind, len(parts))
	}
	if err != nil {
		return fail(err)
	}
	return q, nil
}

func parseAzure(parts [][]byte) (*azureEvidence, error) {
	e := &azureEvidence{message: parts[1], signature: parts[2], pcrs: make(azure.Bank, azure.PCRs)}
	pcrs, reportData := parts[3], parts[4]
	if len(pcrs) != azure.PCRs*sha256.Size || len(reportData) != len(e.reportData) {
		return nil, fmt.Errorf("%w: %d bytes of PCRs, %d of report data", ErrUnsupported, len(pcrs), len(reportData))
	}
	for i := range azure.PCRs {
		e.pcrs[i] = pcrs[i*sha256.Size : (i+1)*sha256.Size]
	}
	copy(e.reportData[:], reportData)
	var err error
	if e.report, err = azure.ParseReport(parts[0]); err != nil {
		return nil, err
	}
	if (e.report.SNP != nil) != (len(parts) == 7) {
		return nil, fmt.Errorf("%w: the endorsement and the hardware report are from different vendors", ErrUnsupported)
	}
	if e.report.SNP != nil {
		e.snp = snp.Endorsement{Leaf: parts[5], Issuer: parts[6]}
		return e, nil
	}
	if e.td, err = parseOwned(parts[5]); err != nil {
		return nil, err
	}
	if e.td.tdx == nil {
		return nil, fmt.Errorf("%w: expected a TD quote, got %s evidence", ErrUnsupported, e.td.TEE())
	}
	return e, nil
}
