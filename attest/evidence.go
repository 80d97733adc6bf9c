package attest

import (
	"bytes"
	"crypto/sha256"
	"fmt"

	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/internal/azure"
	"github.com/claviger/claviger/internal/framing"
)

// Evidence that is more than a DCAP quote or an AWS attestation document travels in an envelope. An envelope consists of
// this label, one byte for the kind, and the parts of that kind, each preceded by its length (32 bits, big endian). A
// plain DCAP quote has no envelope. It begins with its version number, so it cannot be mistaken for an envelope.
const envelopeLabel = "claviger/evidence/v1\x00"

// The kinds of envelope.
const (
	// envelopeSNP has three parts: the report, the leaf certificate and its issuer.
	envelopeSNP = 1
	// envelopeAzure begins with five parts: the HCL report, the TPM message, the TPM signature, the PCRs and the report
	// data. On SEV-SNP the leaf certificate and its issuer follow. On TDX the TD quote follows.
	envelopeAzure = 2
)

// The number of parts in an envelope.
const (
	snpParts         = 3
	azureTDXParts    = 6
	azureSNPParts    = 7
	maxEnvelopeParts = 8
)

// amdEvidence is an SNP report with the certificates of the key that signed it.
type amdEvidence struct {
	report      *snp.Report
	endorsement snp.Endorsement
}

// azureEvidence is the parsed evidence of a confidential VM on Azure.
type azureEvidence struct {
	report             *azure.Report
	message, signature []byte
	pcrs               azure.Bank // SHA-256
	reportData         [64]byte   // chosen by the guest; the TPM quote's challenge is a hash of it
	snp                snp.Endorsement
	td                 *Quote // nil on SEV-SNP
}

// AzureChallenge returns the extra data with which a TPM quote binds the report data. It is the SHA-256 of a label and
// the report data. The hash is needed because not every TPM accepts 64 bytes of extra data.
func AzureChallenge(reportData [64]byte) [32]byte {
	return sha256.Sum256(append([]byte("claviger/azure/v1"), reportData[:]...))
}

// AzureUserData returns the user data that a VM on Azure passes to its paravisor, so that the hardware's report is bound
// to the report data. It is the AzureChallenge, padded with zeros.
func AzureUserData(reportData [64]byte) (userData [64]byte) {
	challenge := AzureChallenge(reportData)
	copy(userData[:], challenge[:])
	return userData
}

// SNPEvidence builds evidence from an SEV-SNP report and its certificates. The leaf is the VCEK or VLEK, and the issuer
// is the ASK or ASVK, both in DER. ParseEvidence reads the result. Nothing is verified.
func SNPEvidence(report, leaf, issuer []byte) ([]byte, error) {
	return buildEnvelope(envelopeSNP, report, leaf, issuer)
}

// AzureParts are the parts that a confidential VM on Azure collects for one piece of evidence.
type AzureParts struct {
	HCLReport    []byte // the paravisor's report, as the TPM returns it
	Message      []byte // TPMS_ATTEST, with AzureChallenge(ReportData) as extra data
	Signature    []byte // by the attestation key: RSA, PKCS #1 v1.5, SHA-256
	PCRs         [azure.PCRs][32]byte
	ReportData   [64]byte
	Leaf, Issuer []byte // on SEV-SNP: as for SNPEvidence
	TDQuote      []byte // on TDX: the quote of the paravisor's TDREPORT; it may be padded with zeros
}

// AzureEvidence builds evidence from the parts. ParseEvidence reads the result. Nothing is verified.
func AzureEvidence(p AzureParts) ([]byte, error) {
	pcrs := make([]byte, 0, azure.PCRs*sha256.Size)
	for _, value := range p.PCRs {
		pcrs = append(pcrs, value[:]...)
	}
	parts := [][]byte{bytes.TrimRight(p.HCLReport, "\x00"), p.Message, p.Signature, pcrs, p.ReportData[:]}
	if p.TDQuote == nil {
		return buildEnvelope(envelopeAzure, append(parts, p.Leaf, p.Issuer)...)
	}
	return buildEnvelope(envelopeAzure, append(parts, Unpadded(p.TDQuote))...)
}

// buildEnvelope encodes an envelope, and checks that ParseEvidence accepts it.
func buildEnvelope(kind byte, parts ...[]byte) ([]byte, error) {
	b := append([]byte(envelopeLabel), kind)
	for _, part := range parts {
		b = framing.Append(b, part)
	}
	_, err := ParseEvidence(b)
	return b, err
}

// Unpadded removes the zeros that follow a quote. Some quote services return their whole buffer, and Parse refuses
// trailing bytes. Any other input is returned unchanged.
func Unpadded(quote []byte) []byte {
	if n, err := QuoteSize(quote); err == nil && len(bytes.TrimRight(quote[n:], "\x00")) == 0 {
		return quote[:n]
	}
	return quote
}

// parseEnvelope decodes evidence that begins with envelopeLabel.
func parseEnvelope(raw []byte) (*Quote, error) {
	fail := func(err error) (*Quote, error) {
		return nil, refuse(StageParse, "ask the machine for new evidence, and pass on its bytes unchanged", err)
	}
	rest := raw[len(envelopeLabel):]
	if len(rest) == 0 {
		return fail(fmt.Errorf("%w: the envelope is empty", ErrUnsupported))
	}
	kind := rest[0]
	rest = rest[1:]

	var parts [][]byte
	for len(rest) > 0 {
		part, after, err := framing.First(rest, len(rest)) // a part is limited only by the bytes that remain
		if err != nil || len(parts) == maxEnvelopeParts {
			return fail(fmt.Errorf("%w: part %d of the envelope is truncated or unexpected", ErrUnsupported, len(parts)+1))
		}
		parts = append(parts, part)
		rest = after
	}

	q := &Quote{raw: raw}
	var err error
	switch {
	case kind == envelopeSNP && len(parts) == snpParts:
		q.amd = &amdEvidence{endorsement: snp.Endorsement{Leaf: parts[1], Issuer: parts[2]}}
		q.amd.report, err = snp.ParseReport(parts[0])
	case kind == envelopeAzure && (len(parts) == azureTDXParts || len(parts) == azureSNPParts):
		q.azure, err = parseAzure(parts)
	default:
		err = fmt.Errorf("%w: evidence of kind %d in %d parts; a newer version may know it", ErrUnsupported, kind, len(parts))
	}
	if err != nil {
		return fail(err)
	}
	return q, nil
}

// parseAzure decodes the parts of an envelope of the kind envelopeAzure. The caller has checked their number. They are, by
// index: 0 the HCL report, 1 the TPM message, 2 the TPM signature, 3 the PCRs, 4 the report data, and then either 5 the TD
// quote, or 5 the leaf certificate and 6 its issuer.
func parseAzure(parts [][]byte) (*azureEvidence, error) {
	e := &azureEvidence{message: parts[1], signature: parts[2], pcrs: make(azure.Bank, azure.PCRs)}
	pcrs := parts[3]
	reportData := parts[4]
	if len(pcrs) != azure.PCRs*sha256.Size || len(reportData) != len(e.reportData) {
		return nil, fmt.Errorf("%w: %d bytes of PCRs, %d of report data", ErrUnsupported, len(pcrs), len(reportData))
	}
	for i := range azure.PCRs {
		e.pcrs[i] = pcrs[i*sha256.Size : (i+1)*sha256.Size]
	}
	copy(e.reportData[:], reportData)

	var err error
	e.report, err = azure.ParseReport(parts[0])
	if err != nil {
		return nil, err
	}
	reportIsSNP := e.report.SNP != nil
	endorsementIsSNP := len(parts) == azureSNPParts
	if reportIsSNP != endorsementIsSNP {
		return nil, fmt.Errorf("%w: the endorsement and the hardware report are from different vendors", ErrUnsupported)
	}
	if reportIsSNP {
		e.snp = snp.Endorsement{Leaf: parts[5], Issuer: parts[6]}
		return e, nil
	}

	e.td, err = parseOwned(parts[5])
	if err != nil {
		return nil, err
	}
	if e.td.tdx == nil {
		return nil, fmt.Errorf("%w: expected a TD quote, got %s evidence", ErrUnsupported, e.td.TEE())
	}
	return e, nil
}
