package agent

import (
	"errors"
	"fmt"

	"github.com/claviger/claviger/internal/lifecycle/workloadkeys"
	"github.com/claviger/claviger/internal/refusal"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

// Every error of an Agent matches one of these. A door turns them into the codes of its protocol.
var (
	ErrRefused  = errors.New("the cluster refuses this guest")
	ErrNotFound = errors.New("there is no such secret")
	ErrInvalid  = errors.New("the cluster does not support this request")
	ErrLimit    = errors.New("a limit of the cluster is reached")
	ErrAway     = errors.New("the cluster is not available")
)

// ErrUnconfirmed is the ErrInvalid of a secret or a key that a recovery may have set back. It lasts until people confirm the policy's data.
var ErrUnconfirmed error = unconfirmed{}

type unconfirmed struct{}

func (unconfirmed) Error() string { return "the cluster is waiting for the policy's approvers" }
func (unconfirmed) Unwrap() error { return ErrInvalid }

// classify adds one of the agent's errors to an error of the cluster's client.
func classify(err error) error {
	for _, class := range []error{nil, ErrRefused, ErrNotFound, ErrInvalid, ErrLimit, ErrAway} {
		if errors.Is(err, class) {
			return err
		}
	}
	return fmt.Errorf("%w: %w", classOf(err), err)
}

func classOf(err error) error {
	switch {
	case errors.Is(err, workloadkeys.ErrNoRoom):
		return ErrLimit
	case errors.Is(err, workloadkeys.ErrUnconfirmed):
		return ErrUnconfirmed
	case errors.Is(err, workloadkeys.ErrRetired), errors.Is(err, workloadkeys.ErrNoVersion), errors.Is(err, workloadkeys.ErrDisabled), errors.Is(err, workloadkeys.ErrWaiting),
		errors.Is(err, client.ErrSecretValue),
		errors.Is(err, api.ErrMalformed), errors.Is(err, api.ErrTooLarge):
		return ErrInvalid
	}
	// The client makes a Problem only from the words of a node that has proved itself.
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
	case api.CodeUnconfirmed:
		return ErrUnconfirmed
	case api.CodeQuota:
		return ErrLimit
	case api.CodeBadRequest, api.CodeTooLarge, api.CodeNotFound: // not_found is also the answer for a policy, a route or a key's version
		return ErrInvalid
	}
	return ErrAway
}
