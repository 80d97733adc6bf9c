package client

import (
	"errors"
	"fmt"

	"github.com/claviger/claviger/enclave/mailbox/wire"
)

// Errors of this package; match them with errors.Is. A refusal of the enclave is a *Refused, and of evidence an error of package
// attested, attest or policy.
var (
	// ErrConfig: the Config is incomplete; the message names the field.
	ErrConfig = errors.New("client: invalid configuration")
	// ErrState: the saved state is not one of this client.
	ErrState = errors.New("client: invalid state")
	// ErrRolledBack: the enclave does not remember a letter or post that this client knows it had. Its host has put its store back
	// to an older copy, or lost it. Whoever runs the app has to say why; see Client.Resume.
	ErrRolledBack = errors.New("client: the enclave's state is older than this client's, so it was rolled back")
	// ErrStale: the enclave remembers later letters of this sender. This client's state was put back, or is in use twice.
	ErrStale = errors.New("client: this client's saved state is older than the enclave's")
	// ErrMissed: posts are gone that this client did not have: they have expired, or another client with its key has them. What
	// comes next is complete again.
	ErrMissed = errors.New("client: messages from the app expired before they were fetched")
	// ErrUnknown: there is no answer, so the letter may have been taken or not. See Client.Taken.
	ErrUnknown = errors.New("client: it is unknown whether the message was accepted")
	// ErrAnswerLost: the letter was taken, and what the app has streamed back did not arrive. The app does not keep it.
	ErrAnswerLost = errors.New("client: the message was accepted, but its streamed response was lost")
	// ErrBusy: the app has no room now, or is stopping; try again later. If only the host says so after a letter was sent, or the app has no
	// room to note that it refuses the letter, the error matches ErrUnknown as well.
	ErrBusy = errors.New("client: the app is busy")
	// ErrCollateral: the host shows older collateral than it did before, which may hide a revocation.
	ErrCollateral = errors.New("client: the collateral is older than what was seen before")
)

// Refused is the enclave's word that it does not take a letter. Nothing has happened, and nothing will, unless the error matches ErrUnknown as well.
// It does so where the enclave has not noted its refusal, as with the codes NoTopic, NoSender and Clock. Then the host can deliver the letter again,
// until Client.Taken or the next letter on the topic has given it up.
type Refused struct {
	Code wire.Code
	Text string
}

// Is matches ErrBusy where the same letter may be taken later.
func (r *Refused) Is(target error) bool {
	return target == ErrBusy && (r.Code == wire.Full || r.Code == wire.Failed)
}

// Error implements error.
func (r *Refused) Error() string {
	return fmt.Sprintf("the enclave refused the message (%s): %s", r.Code, r.Text)
}
