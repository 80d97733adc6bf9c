package attest

import (
	"errors"
	"fmt"

	"github.com/claviger/claviger/attest/nitro"
	"github.com/claviger/claviger/attest/pck"
	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/attest/tcb"
)

// Stage names the step of verification that refused the evidence. Steps run in the order of the constants.
type Stage string

// The stages of verification.
const (
	StageParse      Stage = "parse"      // the quote or the bundle is malformed
	StageChain      Stage = "chain"      // PCK certificates: root, names, validity, signatures
	StageRevocation Stage = "revocation" // root and PCK revocation lists
	StageCollateral Stage = "collateral" // TCB info, QE identity and the certificate that signs them
	StageQE         Stage = "qe"         // the quoting enclave's report and its binding of the attestation key
	StageSignature  Stage = "signature"  // the attestation key's signature over the report
	StageTCB        Stage = "tcb"        // evaluation of the platform's TCB
)

// Errors of this package. An Error can also wrap the errors of attest/sgx, attest/tdx, attest/pck and attest/tcb, which
// errors.Is matches too.
var (
	// ErrConfig says that a Verifier was configured without a usable root of trust.
	ErrConfig = errors.New("attest: configuration without a usable root of trust")
	// ErrUnsupported says that the bytes are a quote of a kind that this verifier does not support.
	ErrUnsupported = errors.New("attest: unsupported quote")
	// ErrNoPCKChain says that a quote's certification data is not a certificate chain, so the quote names its platform
	// without proving it. It wraps ErrUnsupported.
	ErrNoPCKChain = fmt.Errorf("%w: it does not carry its PCK certificate chain", ErrUnsupported)
	// ErrInput says that an argument is missing: a nil quote or collateral, or a zero time.
	ErrInput = errors.New("attest: missing input")
	// ErrBundle says that a collateral bundle is malformed, oversized or incomplete.
	ErrBundle = errors.New("attest: malformed collateral bundle")
	// ErrQEMismatch says that the quoting enclave has not bound the attestation key in its report, or is not the one
	// that the QE identity describes.
	ErrQEMismatch = errors.New("attest: quoting enclave does not match")
	// ErrSignature says that a signature inside the quote does not verify.
	ErrSignature = errors.New("attest: signature does not verify")
	// ErrClock says that something was signed later than the given time, so the caller's clock must be behind. An Error
	// with such a cause matches ErrClock in addition to its Err.
	ErrClock = errors.New("attest: the clock is behind")
	// ErrMismatch says that the collateral is for another platform, TEE or CA than the quote.
	ErrMismatch = errors.New("attest: collateral does not belong to this quote")
	// ErrUserData says that an AWS attestation document binds no report data. See Quote.CheckReportData.
	ErrUserData = errors.New("attest: the document's user_data does not have 64 bytes")
)

// Error reports why evidence or collateral was refused. Stage is the step that failed, and Err is the cause, which
// errors.Is can match. The error's text ends with Hint.
type Error struct {
	Stage Stage
	Err   error
	Hint  string // one clause that tells the user what to do
}

// Error returns the stage, the cause and the hint.
func (e *Error) Error() string {
	text := "attest: stage " + string(e.Stage) + ": " + e.Err.Error()
	if e.Hint != "" {
		text += "; " + e.Hint
	}
	return text
}

// Unwrap returns the cause.
func (e *Error) Unwrap() error { return e.Err }

// Is makes the error match ErrClock if its cause is a certificate, list or document that is not valid yet.
func (e *Error) Is(target error) bool {
	if target != ErrClock {
		return false
	}
	return errors.Is(e.Err, pck.ErrEarly) ||
		errors.Is(e.Err, tcb.ErrEarly) ||
		errors.Is(e.Err, snp.ErrEarly) ||
		errors.Is(e.Err, nitro.ErrEarly)
}

// refuse wraps err in an *Error.
func refuse(stage Stage, hint string, err error) error {
	return &Error{Stage: stage, Err: err, Hint: hint}
}

// refuseByCause is like refuse, but replaces hint with a more specific one if it recognises the cause.
func refuseByCause(stage Stage, hint string, err error) error {
	switch {
	case errors.Is(err, pck.ErrEarly), errors.Is(err, tcb.ErrEarly):
		hint = "set the clock: this machine's is behind the signer's"
	case errors.Is(err, pck.ErrValidity), errors.Is(err, tcb.ErrValidity):
		hint = "fetch the collateral again; if it is fresh, this machine's clock is ahead and must be corrected"
		if stage == StageChain {
			hint = "get a new quote with Intel's current certificate; if that does not help, this machine's clock is ahead and must be corrected"
		}
	case errors.Is(err, pck.ErrRevoked):
		hint = "move the enclave to another machine: Intel has revoked a certificate of this one"
		if stage == StageCollateral {
			hint = "fetch the collateral again: Intel has revoked the certificate that signed it"
		}
	case errors.Is(err, pck.ErrCRLIssuer):
		hint = "check that the two lists are not swapped, and that the PCK list is from the CA that issued the PCK certificate (platform or processor)"
	case errors.Is(err, tcb.ErrRewritten):
		hint = "save the document exactly as the service sends it: this copy was reformatted"
	}
	return refuse(stage, hint, err)
}
