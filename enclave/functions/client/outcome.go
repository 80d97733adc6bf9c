package client

import "github.com/claviger/claviger/enclave/functions/internal/wire"

// Outcome says what became of a call, an order or a deployment.
type Outcome = wire.Outcome

// The three outcomes.
const (
	// OutcomeHappened: the request has taken effect.
	OutcomeHappened = wire.OutcomeHappened
	// OutcomeNotHappened: the request had no effect, and never will have one. It is safe to make it again.
	OutcomeNotHappened = wire.OutcomeNotHappened
	// OutcomeUnknown: the request may have had an effect, or may have one later.
	OutcomeUnknown = wire.OutcomeUnknown
)

// OutcomeOf returns the outcome of the request that has returned err. It works for all requests of Client and Project, and for the
// openers of sealed requests.
//
//   - An answer in the clear proves nothing, so its outcome is unknown.
//   - A call that fails after fetch has stored nothing, but other servers may have acted. Its outcome is unknown. Runtimes from before
//     revision 9 do not report the fetch.
//   - For Start, OutcomeHappened means that the runtime has taken the call. For Result, the outcome is that of the started call.
//   - The host can deliver a refused deployment again, until another one with the same or a higher sequence is in force. So most
//     refusals of a deployment are unknown.
func OutcomeOf(err error) Outcome { return wire.OutcomeOf(err) }
