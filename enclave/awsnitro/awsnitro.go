package awsnitro

import (
	"context"
	"errors"
	"fmt"

	"github.com/fxamacker/cbor/v2"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/internal/queue"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/tsm"
)

// ErrDocument is returned if the device responds with anything other than the requested document.
var ErrDocument = errors.New("awsnitro: invalid attestation document")

// Config configures a TEE. Its zero value works.
type Config struct {
	// Kernel gives access to the devices; nil means the real kernel. Only packages of this module and tests can set it.
	Kernel tsm.Kernel
	// BesideSNP lets OpenInstance work in an SEV-SNP guest, if a cloud provider's key (VLEK) signs the guest's reports. The guest then
	// trusts that provider's TPM.
	BesideSNP bool
}

func (c Config) kernel() tsm.Kernel {
	if c.Kernel == nil {
		return tsm.Linux{}
	}
	return c.Kernel
}

// TEE is the instance or enclave that this process runs in. Create it with OpenInstance or OpenEnclave. It is safe for
// concurrent use.
type TEE struct {
	kind   enclave.Kind
	device *queue.Device // serializes the requests: queue.Take waits until the device is free
	// exchange sends a request to the device, and returns the response, which may be followed by padding.
	exchange func(ctx context.Context, request []byte) ([]byte, error)
}

var _ enclave.TEE = (*TEE)(nil)

func unsupportedError(err error) error {
	return fmt.Errorf("awsnitro: %w: %w", enclave.ErrUnsupported, err)
}

// Kind returns enclave.NitroTPM or enclave.Nitro.
func (t *TEE) Kind() enclave.Kind { return t.kind }

// Quote returns an attestation document whose user_data is reportData. Concurrent calls are served one at a time.
func (t *TEE) Quote(ctx context.Context, reportData [enclave.ReportDataSize]byte) ([]byte, error) {
	if t == nil || t.device == nil {
		return nil, unsupportedError(errors.New("use OpenInstance or OpenEnclave"))
	}
	answer, err := queue.Take(ctx, t.device, func() ([]byte, error) { return t.exchange(ctx, encodeRequest(reportData)) })
	if err != nil {
		return nil, fmt.Errorf("awsnitro: %w", err)
	}
	document, err := decodeResponse(answer)
	if err != nil {
		return nil, &documentError{fmt.Errorf("%w: %w", ErrDocument, err), nil}
	}
	if err := t.checkDocument(document, reportData); err != nil {
		return nil, &documentError{fmt.Errorf("%w: %w", ErrDocument, err), document}
	}
	return document, nil
}

// documentError carries a rejected document for diagnosis. If AWS changes its format, only the document's bytes show how.
type documentError struct {
	error
	document []byte
}

func (e *documentError) Unwrap() error { return e.error }

// RejectedQuote returns the document. The management API finds this method by its name.
func (e *documentError) RejectedQuote() []byte { return e.document }

// encodeRequest returns the CBOR of {"Attestation": {"user_data": reportData, "nonce": null, "public_key": null}}.
func encodeRequest(reportData [enclave.ReportDataSize]byte) []byte {
	return []byte("\xa1\x6bAttestation\xa3\x69user_data\x58\x40" + string(reportData[:]) + "\x65nonce\xf6\x6apublic_key\xf6")
}

// decodeResponse extracts the attestation document from the device's response.
func decodeResponse(raw []byte) (document []byte, err error) {
	var answer struct {
		Attestation struct {
			Document []byte `cbor:"document"`
		}
		Error string
	}
	_, err = cbor.UnmarshalFirst(raw, &answer)
	switch {
	case err != nil:
		return nil, fmt.Errorf("cannot parse the device's response: %w", err)
	case answer.Error != "":
		return nil, fmt.Errorf("the device returned the error %.40q", answer.Error)
	case len(answer.Attestation.Document) == 0:
		return nil, errors.New("the device's response has no document")
	}
	return answer.Attestation.Document, nil
}

// checkDocument checks that the document is of this machine's kind, and binds reportData. It does not check the signature,
// which is the verifier's job.
func (t *TEE) checkDocument(document []byte, reportData [enclave.ReportDataSize]byte) error {
	q, err := attest.ParseEvidence(document)
	if err != nil {
		return err
	}
	if kind := q.TEE(); string(kind) != string(t.kind) {
		return fmt.Errorf("its kind is %s, and this machine's is %s", kind, t.kind)
	}
	if err := q.CheckReportData(); err != nil {
		return err
	}
	if q.ReportData() != reportData {
		return errors.New("it does not bind the requested report data")
	}
	return nil
}

// SealingKey fails with enclave.ErrUnsupported, because AWS's devices offer no key that is bound to the measured code.
func (*TEE) SealingKey(_ context.Context, label string) (secret.Key, error) {
	if err := enclave.CheckLabel(label); err != nil {
		return secret.Key{}, err
	}
	return secret.Key{}, unsupportedError(errors.New("guests have no sealing key; get a key from the key cluster"))
}
