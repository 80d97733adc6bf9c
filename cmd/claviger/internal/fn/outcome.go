package fn

import (
	"errors"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave/functions/client"
)

// outcomeError is a command's error together with the outcome of its request to the runtime, which says whether the
// request took effect.
type outcomeError struct {
	error
	outcome client.Outcome
}

// withOutcome attaches the outcome of a request to commandErr, the error that the command reports. requestErr is the
// error that the client returned for the request, or nil if it succeeded. withOutcome returns nil if commandErr is nil.
func withOutcome(commandErr, requestErr error) error {
	if commandErr == nil {
		return nil
	}
	return outcomeError{commandErr, client.OutcomeOf(requestErr)}
}

func (e outcomeError) Unwrap() error { return e.error }

// Detail implements cli.Detailed.
func (e outcomeError) Detail(f *cli.Failure) {
	if inner, ok := errors.AsType[cli.Detailed](e.error); ok {
		inner.Detail(f)
	}
	f.Outcome = string(e.outcome)
}
