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

// ErrDocument is returned when the device answers with something else than the document that was asked for.
var ErrDocument = errors.New("awsnitro: invalid attestation document")

// Config configures a TEE. Its zero value works.
type Config struct {
	// Kernel is that of this process if it is nil. It is for packages of this module, and for tests.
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

// TEE is the instance or enclave that this process runs in. Only OpenInstance and OpenEnclave make one that works. It is safe for
// concurrent use.
type TEE struct {
	kind  enclave.Kind
	turns *queue.Device
	// exchange sends a request to the device. Padding may follow the answer.
	exchange func(ctx context.Context, request []byte) ([]byte, error)
}

var _ enclave.TEE = (*TEE)(nil)

func unsupported(err error) error { return fmt.Errorf("awsnitro: %w: %w", enclave.ErrUnsupported, err) }

// Kind returns enclave.NitroTPM or enclave.Nitro.
func (t *TEE) Kind() enclave.Kind { return t.kind }

// Quote returns a document whose user_data is reportData. One document is made at a time.
func (t *TEE) Quote(ctx context.Context, reportData [enclave.ReportDataSize]byte) ([]byte, error) {
	if t == nil || t.turns == nil {
		return nil, unsupported(errors.New("use OpenInstance or OpenEnclave"))
	}
	answer, err := queue.Take(ctx, t.turns, func() ([]byte, error) { return t.exchange(ctx, encodeRequest(reportData)) })
	if err != nil {
		return nil, fmt.Errorf("awsnitro: %w", err)
	}
	document, err := decodeAnswer(answer)
	if err == nil {
		err = t.checkDocument(document, reportData)
	}
	if err != nil {
		return nil, &documentError{fmt.Errorf("%w: %w", ErrDocument, err), document}
	}
	return document, nil
}

// documentError keeps an unusable document, because only its bytes can show what AWS has changed.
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

func decodeAnswer(raw []byte) (document []byte, err error) {
	var answer struct {
		Attestation struct {
			Document []byte `cbor:"document"`
		}
		Error string
	}
	switch _, err := cbor.UnmarshalFirst(raw, &answer); {
	case err != nil:
		return nil, fmt.Errorf("cannot parse the device's response: %w", err)
	case answer.Error != "":
		return nil, fmt.Errorf("the device returned the error %.40q", answer.Error)
	case len(answer.Attestation.Document) == 0:
		return nil, errors.New("the device's response has no document")
	}
	return answer.Attestation.Document, nil
}

// checkDocument checks no signature. That is the verifier's job.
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

// SealingKey fails with enclave.ErrUnsupported: AWS's devices have no key that belongs to the code.
func (*TEE) SealingKey(_ context.Context, label string) (secret.Key, error) {
	if err := enclave.CheckLabel(label); err != nil {
		return secret.Key{}, err
	}
	return secret.Key{}, unsupported(errors.New("guests have no sealing key; get a key from the key cluster"))
}
