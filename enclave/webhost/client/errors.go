package client

import (
	"errors"
	"fmt"

	"github.com/claviger/claviger/enclave/mailbox/wire"
)

// These are the errors of this package; match them with errors.Is. In addition, a refusal by the enclave is a *Refused, and rejected
// evidence is an error of package attested, attest or policy.
var (
	// ErrConfig means that the Config is invalid. The error's text names the field.
	ErrConfig = errors.New("client: invalid configuration")
	// ErrState means that the saved state is malformed, or belongs to another sender.
	ErrState = errors.New("client: invalid state")
	// ErrRolledBack means that the enclave has no record of a message that this client knows it had. The enclave's host has rolled back
	// or lost its store. Ask the app's operator why, before you call Client.Resume.
	ErrRolledBack = errors.New("client: the enclave's state is older than this client's, so it was rolled back")
	// ErrStale means that the enclave knows later messages from this sender. This client's state was rolled back, or two clients use it.
	ErrStale = errors.New("client: this client's saved state is older than the enclave's")
	// ErrMissed means that the app no longer has some posts (messages to this client) that this client never received. They have
	// expired, or another client with the same key has fetched them. The posts after them are complete again.
	ErrMissed = errors.New("client: messages from the app expired before they were fetched")
	// ErrUnknown means that no definite response arrived, so the app may or may not have accepted the message. See Client.Taken.
	ErrUnknown = errors.New("client: it is unknown whether the message was accepted")
	// ErrAnswerLost means that the app accepted the message, but its streamed response did not arrive. The app does not keep that
	// response.
	ErrAnswerLost = errors.New("client: the message was accepted, but its streamed response was lost")
	// ErrBusy means that the app is at its capacity or is stopping; try again later. The error also matches ErrUnknown if only the host
	// reports this after a message was sent, or if the app has no capacity left to record its refusal.
	ErrBusy = errors.New("client: the app is busy")
	// ErrCollateral means that the host presents older collateral than it did before, which may hide a revocation.
	ErrCollateral = errors.New("client: the collateral is older than what was seen before")
)

// Refused is the enclave's authenticated refusal of a message. The message has had no effect and never will, unless the error also matches
// ErrUnknown. That is the case if the enclave has not recorded its refusal, as with the codes NoTopic, NoSender and Clock. The host can then
// deliver the message again, until Client.Taken or the next message on the topic cancels it.
type Refused struct {
	Code wire.Code
	Text string
}

// Is matches ErrBusy if the app may accept the same message later.
func (r *Refused) Is(target error) bool {
	return target == ErrBusy && (r.Code == wire.Full || r.Code == wire.Failed)
}

// Error implements error.
func (r *Refused) Error() string {
	return fmt.Sprintf("the enclave refused the message (%s): %s", r.Code, r.Text)
}
