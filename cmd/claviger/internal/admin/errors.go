package admin

import (
	"context"
	"errors"
	"fmt"

	"github.com/claviger/claviger/cmd/claviger/internal/gate"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// The codes of errors. Scripts depend on them, so they never change.
const (
	CodeInvalid              = "invalid"                     // the request is malformed
	CodeNoFiles              = "no_files"                    // a folder has no policy files
	CodeDuplicatePolicy      = "duplicate_policy"            // two files define one policy
	CodeNotFound             = "not_found"                   // there is no such policy
	CodeExists               = "exists"                      // a different policy has that name
	CodeStale                = "stale"                       // the policy or the epoch has changed, or the statement has expired
	CodeNoSuchProposal       = "no_such_proposal"            // no statement with that hash is waiting
	CodeNotListed            = "not_listed"                  // no entry has the build that is to be revoked
	CodeRevocationWaiting    = gate.CodeRevocationWaiting    // the statement could discard a waiting revocation
	CodeRevocationUnfinished = gate.CodeRevocationUnfinished // a rotation, although a signed revocation is not in force
	CodeJournalAhead         = gate.CodeJournalAhead         // a recovery has lost statements that the signer's journal has
	CodeUnconfirmed          = gate.CodeUnconfirmed          // the policy awaits its repair after a recovery
	CodeOutdated             = gate.CodeOutdated             // the statement would undo a later change
	CodeNotAuthorized        = "not_authorized"              // the cluster does not accept this key's signature
	CodeRefused              = gate.CodeRefused              // the statement breaks a rule of the policy or of the cluster
	CodeOutcomeUnknown       = "outcome_unknown"             // a signature was sent, and no answer came
	CodeUnavailable          = "unavailable"                 // the cluster did not answer, and no signature was sent
	CodeSigningFailed        = gate.CodeSigningFailed        // the key could not sign, or its journal cannot be written
	CodeFailed               = "failed"                      // anything else
)

// Code returns the stable name of an error of this package.
func Code(err error) string {
	if named, ok := errors.AsType[cli.Reasoned](err); ok {
		return named.Reason()
	}
	if _, ok := errors.AsType[*cli.UsageError](err); ok {
		return CodeInvalid
	}
	if problem, ok := errors.AsType[*api.Problem](err); ok {
		return codeOfProblem(problem)
	}
	switch {
	case errors.Is(err, context.DeadlineExceeded):
		return CodeUnavailable
	case errors.Is(err, govern.ErrDocument), errors.Is(err, govern.ErrName):
		return CodeInvalid
	case errors.Is(err, govern.ErrFrozen), errors.Is(err, govern.ErrRatchet):
		return CodeRefused
	}
	return CodeFailed
}

func codeOfProblem(p *api.Problem) string {
	switch {
	case p.Code == api.CodeNotFound:
		return CodeNotFound
	case p.Stage == "sequence", p.Stage == "epoch":
		return CodeStale
	case p.Stage == "signatures":
		return CodeNotAuthorized
	case p.Code == api.CodeNoQuorum, p.Status >= 500:
		return CodeUnavailable
	}
	return CodeRefused
}

// codedError gives its cause a code and a message.
type codedError struct {
	code    string
	message string
	cause   error
}

func (e *codedError) Error() string  { return e.message }
func (e *codedError) Unwrap() error  { return e.cause }
func (e *codedError) Reason() string { return e.code }

func errorf(code, format string, args ...any) error {
	err := fmt.Errorf(format, args...)
	return &codedError{code: code, message: err.Error(), cause: err}
}

// Coded gives an error one of the codes.
func Coded(code string, err error) error { return errorf(code, "%w", err) }

// withCode makes an error's code appear in the commands' JSON output.
func withCode(err error) error { return Coded(Code(err), err) }
