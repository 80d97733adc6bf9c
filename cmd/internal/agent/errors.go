package agent

import (
	"errors"
	"fmt"

	"github.com/claviger/claviger/internal/refusal"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

// Every error of an Agent matches one of these. An endpoint translates them into the status codes of its protocol.
var (
	ErrRefused  = errors.New("the cluster refuses this guest")
	ErrNotFound = errors.New("there is no such secret")
	ErrInvalid  = errors.New("the cluster does not support this request")
	ErrLimit    = errors.New("a limit of the cluster is reached")
	ErrAway     = errors.New("the cluster is not available")
)

// ErrUnconfirmed means that a recovery may have rolled back a secret or a key. It persists until the approvers confirm the
// policy's data. It also matches ErrInvalid.
var ErrUnconfirmed error = unconfirmedError{}

type unconfirmedError struct{}

func (unconfirmedError) Error() string { return "the cluster is waiting for the policy's approvers" }
func (unconfirmedError) Unwrap() error { return ErrInvalid }

// disabledError is the cluster's refusal of a disabled key version. It matches ErrInvalid, but omits that error's text, because
// the request works again as soon as the approvers enable the version.
type disabledError struct{ error }

func (e disabledError) Unwrap() []error { return []error{e.error, ErrInvalid} }

// classifyError wraps an error of the cluster's client in the matching error of this package. It returns nil, and errors that
// already match one, unchanged.
func classifyError(err error) error {
	for _, class := range []error{nil, ErrRefused, ErrNotFound, ErrInvalid, ErrLimit, ErrAway} {
		if errors.Is(err, class) {
			return err
		}
	}
	if errors.Is(err, workloadkeys.ErrDisabled) {
		return disabledError{err}
	}
	return fmt.Errorf("%w: %w", classOf(err), err)
}

func classOf(err error) error {
	switch {
	case errors.Is(err, workloadkeys.ErrNoRoom):
		return ErrLimit
	case errors.Is(err, workloadkeys.ErrUnconfirmed), refusal.RepairOf(err) != refusal.NoRepair:
		return ErrUnconfirmed
	case errors.Is(err, workloadkeys.ErrRetired), errors.Is(err, workloadkeys.ErrNoVersion),
		errors.Is(err, workloadkeys.ErrWaiting), errors.Is(err, client.ErrSecretValue),
		errors.Is(err, api.ErrMalformed), errors.Is(err, api.ErrTooLarge):
		return ErrInvalid
	}
	// The client returns a Problem only if it comes from an authenticated node, so the host cannot forge one.
	p, ok := errors.AsType[*api.Problem](err)
	if !ok {
		return ErrAway
	}
	if refusal.KindOf(p).IsVerdict() {
		return ErrRefused
	}
	switch p.Code {
	case api.CodeNoSecret:
		return ErrNotFound
	case api.CodeQuota:
		return ErrLimit
	case api.CodeBadRequest, api.CodeTooLarge, api.CodeNotFound: // not_found refers to a policy, a route or a key version, and not to a secret
		return ErrInvalid
	}
	return ErrAway
}
