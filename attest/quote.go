package attest

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/claviger/claviger/attest/internal/dcap"
	"github.com/claviger/claviger/attest/nitro"
	"github.com/claviger/claviger/attest/sgx"
	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/attest/tdx"
)

// intelQEVendor is the QE vendor id of Intel's quoting enclaves, the only ones whose identity Intel publishes.
var intelQEVendor = [16]byte{0x93, 0x9a, 0x72, 0x33, 0xf7, 0x9c, 0x4c, 0xa9, 0x94, 0x0a, 0x0d, 0xb3, 0x95, 0x7f, 0x06, 0x07}

// Quote is parsed evidence: a DCAP quote, a document of AWS, or what [SNPEvidence] and [AzureEvidence] make. Nothing in it is
// verified: give it to Verifier.Verify and use the claims.
type Quote struct {
	raw   []byte
	sgx   *sgx.Quote // exactly one of the five is set
	tdx   *tdx.Quote
	amd   *amdEvidence
	azure *azureEvidence
	nitro *nitro.Document
}

// ParseEvidence decodes evidence of every kind: a quote as Parse takes it, a document as AWS signs it, or what SNPEvidence and
// AzureEvidence make. Of all but the first, SGX and TDX return nil.
func ParseEvidence(raw []byte) (*Quote, error) {
	if nitro.Begins(raw) {
		return parseNitro(raw)
	}
	if !bytes.HasPrefix(raw, []byte(envelopeLabel)) {
		return Parse(raw)
	}
	if len(raw) > MaxQuote {
		return nil, refuse(StageParse, "ask the machine for new evidence", fmt.Errorf("%w: %d bytes, the limit is %d", ErrUnsupported, len(raw), MaxQuote))
	}
	return parseEnvelope(bytes.Clone(raw))
}

// Parse decodes a quote of Intel's: SGX version 3, TDX version 4, or version 5 of either. All bytes of raw must belong to the quote; see
// QuoteSize for buffers that are padded. A quote must carry its PCK certificate chain (certification data of type 5), else
// ErrNoPCKChain. Structure only: nothing is verified.
func Parse(raw []byte) (*Quote, error) {
	if len(raw) <= MaxQuote {
		raw = bytes.Clone(raw)
	}
	return parseOwned(raw)
}

// parseOwned is Parse for bytes that nobody else changes.
func parseOwned(raw []byte) (*Quote, error) {
	fail := func(err error) (*Quote, error) { return nil, refuse(StageParse, malformedHint(raw), err) }
	if len(raw) > MaxQuote {
		return fail(fmt.Errorf("%w: %d bytes, the limit is %d", ErrUnsupported, len(raw), MaxQuote))
	}
	if len(raw) < sgx.HeaderSize {
		return fail(fmt.Errorf("%w: %d bytes are too few for a quote", ErrUnsupported, len(raw)))
	}
	q := &Quote{raw: raw}
	var err error
	switch version := binary.LittleEndian.Uint16(raw); version {
	case sgx.Version:
		q.sgx, err = sgx.ParseQuote(q.raw)
	case tdx.Version5:
		if binary.LittleEndian.Uint32(raw[4:]) == sgx.TEEType {
			q.sgx, err = sgx.ParseQuote(q.raw)
		} else {
			q.tdx, err = tdx.ParseQuote(q.raw)
		}
	case tdx.Version4:
		q.tdx, err = tdx.ParseQuote(q.raw)
	default:
		err = fmt.Errorf("%w: version %d", ErrUnsupported, version)
	}
	if err != nil {
		return fail(err)
	}
	p := q.parts()
	if p.vendor != intelQEVendor {
		return fail(fmt.Errorf("%w: QE vendor %x is not Intel", ErrUnsupported, p.vendor))
	}
	if p.CertType != sgx.CertTypePCKChain {
		return nil, refuse(StageParse, hintNoPCKChain, missingChain(p.CertType, p.CertData))
	}
	return q, nil
}

// malformedHint looks for what most often stands in place of a quote.
func malformedHint(raw []byte) string {
	const text = 16    // bytes that tell text from a quote, which has zeros among its first ones
	const array = 0x80 // the first byte of arrays and tags in CBOR; a quote of the quoting enclave begins with a small number
	switch n, err := QuoteSize(raw); {
	case len(raw) > 0 && raw[0] >= array:
		return "this may be a quote that the TDX module has signed itself (DICE, in CBOR), which cannot be verified here: let the host make quotes with Intel's " +
			"quoting enclave (qgsd), of version 4 or 5; if it is an AWS attestation document, read it with ParseEvidence"
	case err == nil && n < len(raw):
		return fmt.Sprintf("the quote itself has %d bytes: remove the %d that follow it", n, len(raw)-n)
	case bytes.HasPrefix(raw, []byte(envelopeLabel)):
		return "this is another vendor's evidence: read it with ParseEvidence, or update this program"
	case len(raw) >= text && !bytes.ContainsFunc(raw[:text], func(r rune) bool { return r < ' ' || r > '~' }):
		return "this is text: a quote is binary, so decode the hexadecimal digits or Base64 first"
	case len(raw) >= 4 && binary.LittleEndian.Uint32(raw) == 1:
		return "this begins as an Open Enclave report: the quote is what follows its header of 16 bytes"
	}
	return "ask the enclave for a new quote, and pass on its bytes unchanged"
}

const hintNoPCKChain = "give the machine's quote provider library a PCCS that has its PCK certificate and take a new quote, or replace the " +
	"certification data by type 5 with the chain from PCS, Get PCK Certificate (encrypted PPID, CPUSVN, PCESVN, PCEID)"

// missingChain says which certification data a quote has instead of a chain, and for which TCB a certificate is needed. The
// PPID identifies the machine and stays out of error texts.
func missingChain(certType uint16, data []byte) error {
	names := map[uint16]string{
		1: "PPID in plain text", 2: "PPID encrypted with RSA-2048", 3: "PPID encrypted with RSA-3072", 4: "the PCK certificate alone",
		6: "a QE report", 7: "a platform manifest",
	}
	name, ok := names[certType]
	if !ok {
		return fmt.Errorf("%w: certification data type %d", ErrNoPCKChain, certType)
	}
	// Types 1 to 3: PPID of 16, 256 or 384 bytes, CPUSVN, PCESVN, PCEID.
	if ppid := map[uint16]int{1: 16, 2: 256, 3: 384}[certType]; ppid != 0 && len(data) == ppid+20 {
		name += fmt.Sprintf(", CPUSVN %x, PCESVN %d, PCEID %x", data[ppid:ppid+16], binary.LittleEndian.Uint16(data[ppid+16:]), data[ppid+18:])
	}
	return fmt.Errorf("%w: certification data type %d holds %s", ErrNoPCKChain, certType, name)
}

// QuoteSize returns how many of the first bytes of raw are the quote, for transports that pad it (such as the fixed
// buffers of a quote generation service). Parse itself refuses trailing bytes.
func QuoteSize(raw []byte) (int, error) {
	fail := func(err error) (int, error) { return 0, refuse(StageParse, "pass the whole quote", err) }
	if len(raw) < sgx.HeaderSize {
		return fail(fmt.Errorf("%w: %d bytes are too few for a quote", ErrUnsupported, len(raw)))
	}
	if bytes.HasPrefix(raw, []byte(envelopeLabel)) || nitro.Begins(raw) {
		return len(raw), nil // nothing pads an envelope, or a document of AWS
	}
	n := 0
	switch version := binary.LittleEndian.Uint16(raw); version {
	case sgx.Version:
		n = sgx.HeaderSize + sgx.ReportSize
	case tdx.Version4:
		n = tdx.HeaderSize + tdx.BodySize10
	case tdx.Version5:
		n = tdx.HeaderSize + 6
		if len(raw) >= n {
			n += int(min(binary.LittleEndian.Uint32(raw[tdx.HeaderSize+2:]), MaxQuote))
		}
	default:
		return fail(fmt.Errorf("%w: version %d", ErrUnsupported, version))
	}
	if len(raw) < n+4 {
		return fail(errors.New("attest: quote is truncated"))
	}
	size := uint64(n) + 4 + uint64(binary.LittleEndian.Uint32(raw[n:]))
	if size > uint64(len(raw)) || size > MaxQuote {
		return fail(fmt.Errorf("%w: it declares %d bytes, but %d are present", ErrUnsupported, size, len(raw)))
	}
	return int(size), nil
}

// TEE returns the kind of TEE that the quote says it comes from.
func (q *Quote) TEE() TEE {
	switch {
	case q.tdx != nil:
		return TDX
	case q.amd != nil:
		return SNP
	case q.azure != nil && q.azure.td != nil:
		return AzureTDX
	case q.azure != nil:
		return AzureSNP
	case q.nitro != nil && q.nitro.TPM:
		return NitroTPM
	case q.nitro != nil:
		return Nitro
	}
	return SGX
}

// Version returns the version of the format: 3, 4 or 5 of a quote, 2 to 6 of an SNP report, 1 or 2 of Azure's. AWS's format has
// no version, and counts as 1.
func (q *Quote) Version() int {
	switch {
	case q.amd != nil:
		return int(q.amd.report.Version)
	case q.azure != nil:
		return int(q.azure.report.Version)
	case q.nitro != nil:
		return 1
	}
	return int(binary.LittleEndian.Uint16(q.raw))
}

// ReportData returns the unverified report data. For a document of AWS, see also CheckReportData.
func (q *Quote) ReportData() [64]byte {
	switch {
	case q.tdx != nil:
		return q.tdx.Body.ReportData
	case q.amd != nil:
		return q.amd.report.ReportData
	case q.azure != nil:
		return q.azure.reportData
	case q.nitro != nil && len(q.nitro.UserData) == 64:
		return [64]byte(q.nitro.UserData)
	case q.nitro != nil:
		return [64]byte{}
	}
	return q.sgx.Report.ReportData
}

// Raw returns a copy of the bytes that were parsed. Their hash is no identity: signatures are malleable.
func (q *Quote) Raw() []byte { return append([]byte(nil), q.raw...) }

// SGX returns the parsed SGX quote, nil for other kinds. It shares memory with q: read only.
func (q *Quote) SGX() *sgx.Quote { return q.sgx }

// TDX returns the parsed TDX quote, nil for other kinds. It shares memory with q: read only.
func (q *Quote) TDX() *tdx.Quote { return q.tdx }

// Debug reports whether the evidence says that the host can read the enclave's or guest's memory. It is not verified.
func (q *Quote) Debug() bool {
	switch {
	case q.tdx != nil:
		return q.tdx.Body.Debug()
	case q.amd != nil:
		return q.amd.report.Debug()
	case q.azure != nil && q.azure.td != nil:
		return q.azure.td.Debug()
	case q.azure != nil:
		return q.azure.report.SNP.Debug()
	case q.nitro != nil:
		return q.nitro.Debug()
	}
	return q.sgx.Report.Debug()
}

// SNP returns the parsed report of an SEV-SNP guest, nil for other kinds. It shares memory with q: read only.
func (q *Quote) SNP() *snp.Report {
	if q.amd == nil {
		return nil
	}
	return q.amd.report
}

// Azure returns what evidence of a VM on Azure says about its code: the hardware's measurement of the paravisor, and the PCRs. Both are nil
// for other kinds. Nothing is verified.
func (q *Quote) Azure() (paravisor []byte, pcrs map[int][]byte) {
	if q.azure == nil {
		return nil, nil
	}
	if q.azure.td != nil {
		return q.azure.td.tdx.Body.MRTD[:], q.azure.pcrs
	}
	return q.azure.report.SNP.Measurement[:], q.azure.pcrs
}

// AzureAssurances returns what [AzureClaims] would say in StatelessTPM and BoundReport. Both are false for other kinds. Nothing is verified.
func (q *Quote) AzureAssurances() (statelessTPM, boundReport bool) {
	if q.azure == nil {
		return false, false
	}
	want := AzureUserData(q.azure.reportData)
	return q.azure.report.StatelessTPM(), string(q.azure.report.UserData) == string(want[:])
}

// Paravisor returns the parsed report of the paravisor below a VM on Azure's AMD machines, nil for other kinds. Nothing is verified. It
// shares memory with q: read only.
func (q *Quote) Paravisor() *snp.Report {
	if q.azure == nil || q.azure.td != nil {
		return nil
	}
	return q.azure.report.SNP
}

// dcap reports whether the evidence is a quote of Intel's alone.
func (q *Quote) dcap() bool { return q.sgx != nil || q.tdx != nil }

// parsed reports whether q holds evidence.
func (q *Quote) parsed() bool {
	return q != nil && (q.dcap() || q.amd != nil || q.azure != nil || q.nitro != nil)
}

// parts is what SGX and TDX quotes have in common.
type parts struct {
	vendor [16]byte
	*dcap.Auth
}

func (q *Quote) parts() parts {
	if q.tdx != nil {
		return parts{q.tdx.Header.QEVendorID, (*dcap.Auth)(&q.tdx.Auth)}
	}
	return parts{q.sgx.Header.QEVendorID, (*dcap.Auth)(&q.sgx.Auth)}
}

// maxSigned is the size of the largest signed part: header, body descriptor and body.
const maxSigned = tdx.HeaderSize + 6 + tdx.BodySize15Ex

// appendSigned appends the bytes that the attestation key signs. They are encoded from the fields and not taken from the
// input, so that no claim can come from a field that was changed after parsing.
func (q *Quote) appendSigned(b []byte) []byte {
	if q.tdx != nil {
		return q.tdx.AppendSigned(b)
	}
	return q.sgx.AppendSigned(b)
}
