package wire

import "errors"

// Outcome says whether a call, a deployment or an order (a signed command of a project's owner) has taken effect.
type Outcome string

// The three outcomes.
const (
	// OutcomeHappened means that the request has taken effect.
	OutcomeHappened Outcome = "happened"
	// OutcomeNotHappened means that the request had no effect, and never will have one. It is safe to repeat it.
	OutcomeNotHappened Outcome = "not_happened"
	// OutcomeUnknown means that the request may have had an effect, or may have one later.
	OutcomeUnknown Outcome = "unknown"
)

// outcomes maps the code of an encrypted refusal to the outcome that it proves. A code that is not listed proves nothing.
// The TypeScript client has a copy of the first column, and testdata/outcomes.json keeps the two equal.
//
// A call or an order can be used only once. A runtime may send a code with OutcomeNotHappened only if it has consumed the
// request, or if every runtime refuses that request. Otherwise the untrusted host could deliver the request again.
//
// A deployment can be used repeatedly: the host can deliver it until one with the same or a higher sequence number is
// deployed. So its refusal is final only if the reason lies in the deployment itself, or can never change.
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
	KindResult                        // a query for the result of an asynchronous call
)

// RefusalOf returns the refusal in a reply as a *CallError, or nil if the request has succeeded.
func RefusalOf(m *ReplyMessage, kind RequestKind) error {
	if m.Code == "" {
		return nil
	}
	e := &CallError{
		Code:          m.Code,
		Message:       m.Message,
		Name:          m.Name,
		Stack:         m.Stack,
		Logs:          UnpackLogs(m.Logs),
		LogsTruncated: m.Truncated,
		Fetched:       m.Fetched,
	}
	copy(e.InForce[:], m.InForce)
	switch kind {
	case KindDeployment:
		e.outcomeUnknown = outcomes[m.Code].deployment != OutcomeNotHappened
	case KindResult:
		// Only the stored result of the call comes with a state token. Any other refusal concerns the query itself, and says
		// nothing about the call.
		e.outcomeUnknown = len(m.State) == 0
	}
	return e
}

// Is matches ErrUnknown if the outcome is unknown, and ErrRefused if this delivery of the request has stored nothing. An
// error can match both: for example, a failed call may have sent HTTP requests (Fetched), and the host can deliver a
// refused deployment again.
func (e *CallError) Is(target error) bool {
	final := outcomes[e.Code].call == OutcomeNotHappened
	switch target {
	case ErrUnknown:
		return !final || e.Fetched || e.outcomeUnknown
	case ErrRefused:
		return final && e.Code != CodeBusy // programs give up after ErrRefused, and try again after ErrBusy
	}
	return false
}

// OutcomeOf returns the outcome of the request that returned err. It is OutcomeUnknown unless err proves otherwise.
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

// NotSent wraps an error that occurred before the request left the client, so that its outcome is OutcomeNotHappened.
func NotSent(err error) error { return unsentError{err} }

type unsentError struct{ error }

func (e unsentError) Unwrap() error { return e.error }

// BeforeRequest is like NotSent, for the error of a preliminary request whose failure kept the actual request from being
// sent. It hides the outcome of the preliminary request, which is irrelevant to the caller.
func BeforeRequest(err error) error {
	if unknown, ok := err.(unknownError); ok {
		err = unknown.error
	}
	return NotSent(preliminaryError{err})
}

// preliminaryError matches everything that the wrapped error matches, except ErrUnknown.
type preliminaryError struct{ error }

func (e preliminaryError) Is(target error) bool {
	return target != ErrUnknown && errors.Is(e.error, target)
}

func (e preliminaryError) As(target any) bool { return errors.As(e.error, target) }

// MayHaveRun wraps an error that occurred after a request was sent and proves nothing about it, so that its outcome is
// OutcomeUnknown.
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
