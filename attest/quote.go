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

// Quote is parsed evidence: a DCAP quote, an AWS attestation document, or the output of [SNPEvidence] or
// [AzureEvidence]. Nothing in it is verified. Pass it to Verifier.Verify, and use the resulting claims.
type Quote struct {
	raw   []byte
	sgx   *sgx.Quote // exactly one of this field and the four that follow is set
	tdx   *tdx.Quote
	amd   *amdEvidence
	azure *azureEvidence
	nitro *nitro.Document
}

// ParseEvidence decodes evidence of every kind: a DCAP quote as Parse accepts it, an AWS attestation document, or the
// output of SNPEvidence or AzureEvidence. The methods SGX and TDX return nil for all but a DCAP quote.
func ParseEvidence(raw []byte) (*Quote, error) {
	if nitro.Begins(raw) {
		return parseNitro(raw)
	}
	if !bytes.HasPrefix(raw, []byte(envelopeLabel)) {
		return Parse(raw)
	}
	if len(raw) > MaxQuote {
		return nil, refuse(StageParse, "ask the machine for new evidence",
			fmt.Errorf("%w: %d bytes, the limit is %d", ErrUnsupported, len(raw), MaxQuote))
	}
	return parseEnvelope(bytes.Clone(raw))
}

// Parse decodes an Intel DCAP quote: SGX version 3, TDX version 4, or version 5 of either. All bytes of raw must belong
// to the quote; see Unpadded for padded buffers. A quote must carry its PCK certificate chain (certification data of
// type 5), or Parse returns ErrNoPCKChain. Parse checks only the structure, and verifies nothing.
func Parse(raw []byte) (*Quote, error) {
	if len(raw) <= MaxQuote { // parseOwned refuses larger input, so it is not worth copying
		raw = bytes.Clone(raw)
	}
	return parseOwned(raw)
}

// parseOwned is like Parse, but keeps raw without copying it. The caller must not modify raw afterwards.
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
		if teeType := binary.LittleEndian.Uint32(raw[4:]); teeType == sgx.TEEType {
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

	p := q.dcapParts()
	if p.vendor != intelQEVendor {
		return fail(fmt.Errorf("%w: QE vendor %x is not Intel", ErrUnsupported, p.vendor))
	}
	if p.CertType != sgx.CertTypePCKChain {
		return nil, refuse(StageParse, hintNoPCKChain, missingChainError(p.CertType, p.CertData))
	}
	return q, nil
}

// malformedHint returns the hint for input that does not parse as a quote. It recognises the formats that users most
// often pass by mistake.
func malformedHint(raw []byte) string {
	// CBOR arrays and tags begin with this byte or a higher one. A DCAP quote begins with a small version number.
	const firstCBORArrayByte = 0x80
	const openEnclaveReportVersion = 1
	size, err := QuoteSize(raw)
	switch {
	case len(raw) > 0 && raw[0] >= firstCBORArrayByte:
		return "this may be a quote that the TDX module has signed itself (DICE, in CBOR), which cannot be verified here: let the host make quotes with Intel's " +
			"quoting enclave (qgsd), of version 4 or 5; if it is an AWS attestation document, read it with ParseEvidence"
	case err == nil && size < len(raw):
		return fmt.Sprintf("the quote itself has %d bytes: remove the %d that follow it (attest.Unpadded removes zeros)", size, len(raw)-size)
	case bytes.HasPrefix(raw, []byte(envelopeLabel)):
		return "this is another vendor's evidence: read it with ParseEvidence, or update this program"
	case beginsWithText(raw):
		return "this is text: a quote is binary, so decode the hexadecimal digits or Base64 first"
	case len(raw) >= 4 && binary.LittleEndian.Uint32(raw) == openEnclaveReportVersion:
		return "this begins as an Open Enclave report: the quote is what follows its header of 16 bytes"
	}
	return "ask the enclave for a new quote, and pass on its bytes unchanged"
}

// beginsWithText reports whether raw begins with 16 printable ASCII characters. A quote never does, because there are
// zeros among its first bytes.
func beginsWithText(raw []byte) bool {
	const prefixSize = 16
	unprintable := func(r rune) bool { return r < ' ' || r > '~' }
	return len(raw) >= prefixSize && !bytes.ContainsFunc(raw[:prefixSize], unprintable)
}

const hintNoPCKChain = "give the machine's quote provider library a PCCS that has its PCK certificate and take a new quote, or replace the " +
	"certification data by type 5 with the chain from PCS, Get PCK Certificate (encrypted PPID, CPUSVN, PCESVN, PCEID)"

// missingChainError returns an ErrNoPCKChain that says which certification data the quote has instead of a chain, and
// for which TCB a certificate is needed. It leaves out the PPID, because the PPID identifies the machine.
func missingChainError(certType uint16, data []byte) error {
	names := map[uint16]string{
		1: "PPID in plain text",
		2: "PPID encrypted with RSA-2048",
		3: "PPID encrypted with RSA-3072",
		4: "the PCK certificate alone",
		6: "a QE report",
		7: "a platform manifest",
	}
	name, ok := names[certType]
	if !ok {
		return fmt.Errorf("%w: certification data type %d", ErrNoPCKChain, certType)
	}

	// Types 1 to 3 consist of the PPID, whose size depends on the type, then CPUSVN (16 bytes), PCESVN (2) and PCEID (2).
	const tcbSize = 16 + 2 + 2
	ppidSizes := map[uint16]int{1: 16, 2: 256, 3: 384}
	if ppidSize, ok := ppidSizes[certType]; ok && len(data) == ppidSize+tcbSize {
		tcb := data[ppidSize:]
		name += fmt.Sprintf(", CPUSVN %x, PCESVN %d, PCEID %x", tcb[:16], binary.LittleEndian.Uint16(tcb[16:]), tcb[18:])
	}
	return fmt.Errorf("%w: certification data type %d holds %s", ErrNoPCKChain, certType, name)
}

// QuoteSize returns the length of the quote at the beginning of raw. It is for transports that pad the quote, such as
// the fixed buffers of a quote generation service. Parse itself refuses trailing bytes.
func QuoteSize(raw []byte) (int, error) {
	fail := func(err error) (int, error) { return 0, refuse(StageParse, "pass the whole quote", err) }
	if len(raw) < sgx.HeaderSize {
		return fail(fmt.Errorf("%w: %d bytes are too few for a quote", ErrUnsupported, len(raw)))
	}
	if bytes.HasPrefix(raw, []byte(envelopeLabel)) || nitro.Begins(raw) {
		return len(raw), nil // envelopes and AWS attestation documents are never padded
	}

	var signedSize int
	switch version := binary.LittleEndian.Uint16(raw); version {
	case sgx.Version:
		signedSize = sgx.HeaderSize + sgx.ReportSize
	case tdx.Version4:
		signedSize = tdx.HeaderSize + tdx.BodySize10
	case tdx.Version5:
		signedSize = tdx.HeaderSize + bodyDescriptorSize
		if len(raw) >= signedSize {
			bodySize := binary.LittleEndian.Uint32(raw[tdx.HeaderSize+2:]) // it follows the 2 bytes of the body type
			signedSize += int(min(bodySize, MaxQuote))                     // the limit prevents an overflow of int
		}
	default:
		return fail(fmt.Errorf("%w: version %d", ErrUnsupported, version))
	}

	// The signed part is followed by the length of the signature data (4 bytes), and by that data.
	if len(raw) < signedSize+4 {
		return fail(errors.New("attest: quote is truncated"))
	}
	signatureDataSize := binary.LittleEndian.Uint32(raw[signedSize:])
	size := uint64(signedSize) + 4 + uint64(signatureDataSize)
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

// Version returns the version of the evidence's format: 3, 4 or 5 for a DCAP quote, 2 to 6 for an SNP report, and 1 or 2
// for Azure's paravisor report. AWS's format has no version, so Version returns 1 for it.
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

// ReportData returns the unverified report data. For an AWS attestation document, see also CheckReportData.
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
		return [64]byte{} // user data of another size binds nothing
	}
	return q.sgx.Report.ReportData
}

// Raw returns a copy of the bytes that were parsed. Do not use their hash to identify a quote, because ECDSA signatures
// are malleable.
func (q *Quote) Raw() []byte { return append([]byte(nil), q.raw...) }

// SGX returns the parsed SGX quote, or nil for other kinds of evidence. It shares memory with q and must not be modified.
func (q *Quote) SGX() *sgx.Quote { return q.sgx }

// TDX returns the parsed TDX quote, or nil for other kinds of evidence. It shares memory with q and must not be modified.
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

// SNP returns the parsed report of an SEV-SNP guest, or nil for other kinds of evidence. It shares memory with q and must
// not be modified.
func (q *Quote) SNP() *snp.Report {
	if q.amd == nil {
		return nil
	}
	return q.amd.report
}

// Azure returns the measurements in the evidence of a VM on Azure: the hardware's measurement of the paravisor, and the
// PCRs. Both are nil for other kinds of evidence. Nothing is verified.
func (q *Quote) Azure() (paravisor []byte, pcrs map[int][]byte) {
	if q.azure == nil {
		return nil, nil
	}
	if q.azure.td != nil {
		return q.azure.td.tdx.Body.MRTD[:], q.azure.pcrs
	}
	return q.azure.report.SNP.Measurement[:], q.azure.pcrs
}

// AzureAssurances returns the values that the fields StatelessTPM and BoundReport of [AzureClaims] would have. Both are
// false for other kinds of evidence. Nothing is verified.
func (q *Quote) AzureAssurances() (statelessTPM, boundReport bool) {
	if q.azure == nil {
		return false, false
	}
	boundUserData := AzureUserData(q.azure.reportData) // what a report that was made for this evidence contains
	return q.azure.report.StatelessTPM(), string(q.azure.report.UserData) == string(boundUserData[:])
}

// Paravisor returns the paravisor's SEV-SNP report from the evidence of a VM on Azure's AMD machines, or nil for other
// kinds of evidence. Nothing is verified. The report shares memory with q and must not be modified.
func (q *Quote) Paravisor() *snp.Report {
	if q.azure == nil || q.azure.td != nil {
		return nil
	}
	return q.azure.report.SNP
}

// isDCAP reports whether the evidence is a plain Intel DCAP quote.
func (q *Quote) isDCAP() bool { return q.sgx != nil || q.tdx != nil }

// isParsed reports whether q holds evidence.
func (q *Quote) isParsed() bool {
	if q == nil {
		return false
	}
	return q.isDCAP() || q.amd != nil || q.azure != nil || q.nitro != nil
}

// dcapParts holds the fields that SGX and TDX quotes have in common.
type dcapParts struct {
	vendor [16]byte
	*dcap.Auth
}

func (q *Quote) dcapParts() dcapParts {
	if q.tdx != nil {
		return dcapParts{q.tdx.Header.QEVendorID, (*dcap.Auth)(&q.tdx.Auth)}
	}
	return dcapParts{q.sgx.Header.QEVendorID, (*dcap.Auth)(&q.sgx.Auth)}
}

// bodyDescriptorSize is the size of the body type (2 bytes) and the body size (4 bytes) in a version 5 quote.
const bodyDescriptorSize = 2 + 4

// maxSignedSize is the size of the largest signed part: header, body descriptor and body.
const maxSignedSize = tdx.HeaderSize + bodyDescriptorSize + tdx.BodySize15Ex

// appendSigned appends the bytes that the attestation key signs. They are encoded from the fields and not taken from the
// input, so that no claim can come from a field that was changed after parsing.
func (q *Quote) appendSigned(b []byte) []byte {
	if q.tdx != nil {
		return q.tdx.AppendSigned(b)
	}
	return q.sgx.AppendSigned(b)
}
