package wire

import "errors"

// Outcome says what became of a call, an order or a deployment.
type Outcome string

// The three outcomes.
const (
	// OutcomeHappened: the request has taken effect.
	OutcomeHappened Outcome = "happened"
	// OutcomeNotHappened: the request had no effect, and never will have one. It is safe to make it again.
	OutcomeNotHappened Outcome = "not_happened"
	// OutcomeUnknown: the request may have had an effect, or may have one later.
	OutcomeUnknown Outcome = "unknown"
)

// outcomes says what a sealed refusal proves. A missing code proves nothing. The TypeScript client has the first column too, and
// testdata/outcomes.json keeps the two equal.
//
// A call or an order is for one use. A runtime may send a code with OutcomeNotHappened only if it has used the request up, or if every
// runtime refuses that request. Otherwise the host could deliver it again.
//
// A deployment is not for one use. The host can deliver it until another one with the same or a higher sequence is in force. So its
// refusal is final only if the reason lies in the deployment itself, or can never change.
var outcomes = map[Code]struct{ call, deployment Outcome }{
	CodeBadBundle:    {OutcomeNotHappened, OutcomeNotHappened},
	CodeBadSignature: {OutcomeNotHappened, OutcomeNotHappened},
	CodeHashMismatch: {OutcomeNotHappened, OutcomeNotHappened},
	CodeNotOwner:     {OutcomeNotHappened, OutcomeNotHappened},
	CodeWrongRuntime: {OutcomeNotHappened, OutcomeNotHappened},

	// The answer depends on the host, on its data or on a run of the code.
	CodeBadArguments:      {OutcomeNotHappened, OutcomeUnknown},
	CodeBadOrder:          {OutcomeNotHappened, OutcomeUnknown},
	CodeBusy:              {OutcomeNotHappened, OutcomeUnknown},
	CodeCaller:            {OutcomeNotHappened, OutcomeUnknown},
	CodeDeadline:          {OutcomeNotHappened, OutcomeUnknown},
	CodeElsewhere:         {OutcomeNotHappened, OutcomeUnknown},
	CodeFunctionNotFound:  {OutcomeNotHappened, OutcomeUnknown},
	CodeInternal:          {OutcomeNotHappened, OutcomeUnknown},
	CodeMemory:            {OutcomeNotHappened, OutcomeUnknown},
	CodeOlderState:        {OutcomeNotHappened, OutcomeUnknown},
	CodeOwnerNotAllowed:   {OutcomeNotHappened, OutcomeUnknown},
	CodeProjectNotFound:   {OutcomeNotHappened, OutcomeUnknown},
	CodePromise:           {OutcomeNotHappened, OutcomeUnknown},
	CodeQuota:             {OutcomeNotHappened, OutcomeUnknown},
	CodeRate:              {OutcomeNotHappened, OutcomeUnknown},
	CodeScript:            {OutcomeNotHappened, OutcomeUnknown},
	CodeSealed:            {OutcomeNotHappened, OutcomeUnknown},
	CodeSnapshot:          {OutcomeNotHappened, OutcomeUnknown},
	CodeStack:             {OutcomeNotHappened, OutcomeUnknown},
	CodeStaleSequence:     {OutcomeNotHappened, OutcomeUnknown}, // the second delivery of a deployment gets this answer
	CodeStorageFull:       {OutcomeNotHappened, OutcomeUnknown},
	CodeStorageRolledBack: {OutcomeNotHappened, OutcomeUnknown},
	CodeTooLarge:          {OutcomeNotHappened, OutcomeUnknown},
	CodeUnsettled:         {OutcomeNotHappened, OutcomeUnknown},

	CodeDuplicate:    {OutcomeUnknown, OutcomeUnknown}, // the first delivery may have run
	CodeNoInvocation: {OutcomeUnknown, OutcomeUnknown}, // the request of Start may still arrive
	CodeOutdated:     {OutcomeUnknown, OutcomeUnknown}, // a newer runtime with the same key can read the request
	CodePending:      {OutcomeUnknown, OutcomeUnknown},
	CodeStaleSession: {OutcomeUnknown, OutcomeUnknown}, // the process of that session may have run it
	CodeStorage:      {OutcomeUnknown, OutcomeUnknown}, // the commit may have succeeded
}

// RequestKind says which request a refusal answers.
type RequestKind int

// The kinds of requests.
const (
	KindCall       RequestKind = iota // a call or an order
	KindDeployment                    // a deployment
	KindResult                        // a question for the result of an earlier call
)

// RefusalOf returns the refusal in a reply as a *CallError, or nil if the request has succeeded.
func RefusalOf(m *ReplyMessage, kind RequestKind) error {
	if m.Code == "" {
		return nil
	}
	e := &CallError{Code: m.Code, Message: m.Message, Name: m.Name, Stack: m.Stack, Logs: UnpackLogs(m.Logs), LogsTruncated: m.Truncated, Fetched: m.Fetched}
	copy(e.InForce[:], m.InForce)
	switch kind {
	case KindDeployment:
		e.open = outcomes[m.Code].deployment != OutcomeNotHappened
	case KindResult:
		// Only a stored result comes with a state. Any other refusal is about the question, and says nothing about the call.
		e.open = len(m.State) == 0
	}
	return e
}

// Is matches ErrUnknown if the outcome is unknown, and ErrRefused if this delivery of the request has stored nothing. Both can hold.
func (e *CallError) Is(target error) bool {
	final := outcomes[e.Code].call == OutcomeNotHappened
	switch target {
	case ErrUnknown:
		return !final || e.Fetched || e.open
	case ErrRefused:
		return final && e.Code != CodeBusy // programs give up after ErrRefused, and try again after ErrBusy
	}
	return false
}

// OutcomeOf returns the outcome of the request that has returned err. It is OutcomeUnknown unless something proves another one.
func OutcomeOf(err error) Outcome {
	_, refused := errors.AsType[*CallError](err)
	_, unsent := errors.AsType[unsentError](err)
	switch {
	case err == nil, errors.Is(err, ErrResult):
		return OutcomeHappened
	case errors.Is(err, ErrUnknown):
		return OutcomeUnknown
	case refused, unsent:
		return OutcomeNotHappened
	}
	return OutcomeUnknown
}

// NotSent marks an error that came before the request left the client.
func NotSent(err error) error { return unsentError{err} }

type unsentError struct{ error }

func (e unsentError) Unwrap() error { return e.error }

// BeforeRequest marks the error of a question that has kept a request from being sent. The question's own outcome does not count.
func BeforeRequest(err error) error {
	if open, ok := err.(unknownError); ok {
		err = open.error
	}
	return NotSent(questionError{err})
}

type questionError struct{ error }

func (e questionError) Is(target error) bool {
	return target != ErrUnknown && errors.Is(e.error, target)
}
func (e questionError) As(target any) bool { return errors.As(e.error, target) }

// MayHaveRun marks an error that came after a request was sent, and that proves nothing about the request.
func MayHaveRun(err error) error {
	if _, marked := errors.AsType[unknownError](err); marked {
		return err
	}
	return unknownError{err}
}

type unknownError struct{ error }

func (e unknownError) Error() string {
	return e.error.Error() + "; the request may have run anyway"
}
func (e unknownError) Unwrap() error        { return e.error }
func (e unknownError) Is(target error) bool { return target == ErrUnknown }
