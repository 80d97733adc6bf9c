package client

import "github.com/claviger/claviger/enclave/functions/internal/wire"

// Outcome says whether a call, a deployment or another command of an owner has taken effect.
type Outcome = wire.Outcome

// The three outcomes.
const (
	// OutcomeHappened means that the request has taken effect.
	OutcomeHappened = wire.OutcomeHappened
	// OutcomeNotHappened means that the request had no effect, and never will have one. It is safe to repeat it.
	OutcomeNotHappened = wire.OutcomeNotHappened
	// OutcomeUnknown means that the request may have had an effect, or may have one later.
	OutcomeUnknown = wire.OutcomeUnknown
)

// OutcomeOf returns the outcome of the request that returned err. It works for all requests of Client and Project, and for
// the errors of CallOpener and DeployOpener.
//
//   - An unencrypted response proves nothing, so its outcome is unknown.
//   - A call that fails after it has used fetch has stored nothing, but other servers may have acted. Its outcome is
//     unknown.
//   - For Start, OutcomeHappened means that the runtime has accepted the call. For Result, the outcome is that of the
//     started call.
//   - The untrusted host can replay a refused deployment until one with the same or a higher sequence number is deployed.
//     So the outcome of most refused deployments is unknown.
func OutcomeOf(err error) Outcome { return wire.OutcomeOf(err) }
