package functions

import "github.com/claviger/claviger/enclave/functions/client"

// Limits of the protocol, and values of Settings.
const (
	MaxCode       = client.MaxCode
	MaxArgs       = client.MaxArgs
	MostCode      = client.MostCode
	MostArgs      = client.MostArgs
	MaxName       = client.MaxName
	MaxRuntime    = client.MaxRuntime
	MaxSettings   = client.MaxSettings
	CallerKeySize = client.CallerKeySize
	LogsOwner     = client.LogsOwner
	DataProject   = client.DataProject
	DataCode      = client.DataCode
	DataSealed    = client.DataSealed
	DataNone      = client.DataNone
)

// Codes of a CallError or a Problem.
const (
	CodeHashMismatch      = Code(client.CodeHashMismatch)
	CodeStaleSession      = Code(client.CodeStaleSession)
	CodeDuplicate         = Code(client.CodeDuplicate)
	CodeProjectNotFound   = Code(client.CodeProjectNotFound)
	CodeFunctionNotFound  = Code(client.CodeFunctionNotFound)
	CodeBadArguments      = Code(client.CodeBadArguments)
	CodeScript            = Code(client.CodeScript)
	CodeDeadline          = Code(client.CodeDeadline)
	CodeMemory            = Code(client.CodeMemory)
	CodeStack             = Code(client.CodeStack)
	CodeTooLarge          = Code(client.CodeTooLarge)
	CodeUnsettled         = Code(client.CodeUnsettled)
	CodeBadBundle         = Code(client.CodeBadBundle)
	CodeNotOwner          = Code(client.CodeNotOwner)
	CodeBadSignature      = Code(client.CodeBadSignature)
	CodeWrongRuntime      = Code(client.CodeWrongRuntime)
	CodeStaleSequence     = Code(client.CodeStaleSequence)
	CodeStorageFull       = Code(client.CodeStorageFull)
	CodeStorage           = Code(client.CodeStorage)
	CodeStorageRolledBack = Code(client.CodeStorageRolledBack)
	CodeSnapshot          = Code(client.CodeSnapshot)
	CodeOwnerNotAllowed   = Code(client.CodeOwnerNotAllowed)
	CodeQuota             = Code(client.CodeQuota)
	CodeOutdated          = Code(client.CodeOutdated)
	CodeSealed            = Code(client.CodeSealed)
	CodePromise           = Code(client.CodePromise)
	CodeCaller            = Code(client.CodeCaller)
	CodeRate              = Code(client.CodeRate)
	CodePending           = Code(client.CodePending)
	CodeNoInvocation      = Code(client.CodeNoInvocation)
	CodeBadOrder          = Code(client.CodeBadOrder)
	CodeOlderState        = Code(client.CodeOlderState)
	CodeElsewhere         = Code(client.CodeElsewhere)
	CodeInternal          = Code(client.CodeInternal)
	CodeBadRequest        = Code(client.CodeBadRequest)
	CodeCannotOpen        = Code(client.CodeCannotOpen)
	CodeNotFound          = Code(client.CodeNotFound)
	CodeBusy              = Code(client.CodeBusy)
	CodeUnavailable       = Code(client.CodeUnavailable)
	CodeMethod            = Code(client.CodeMethod)
	CodeTimeout           = Code(client.CodeTimeout)
)

// Errors to match with errors.Is.
var (
	ErrCodeHashMismatch = client.ErrCodeHashMismatch
	ErrStaleSession     = client.ErrStaleSession
	ErrDuplicate        = client.ErrDuplicate
	ErrProjectNotFound  = client.ErrProjectNotFound
	ErrStaleSequence    = client.ErrStaleSequence
	ErrNotOwner         = client.ErrNotOwner
	ErrBadSignature     = client.ErrBadSignature
	ErrWrongRuntime     = client.ErrWrongRuntime
	ErrOwnerNotAllowed  = client.ErrOwnerNotAllowed
	ErrQuota            = client.ErrQuota
	ErrBusy             = client.ErrBusy
	ErrStorage          = client.ErrStorage
	ErrOutdated         = client.ErrOutdated
	ErrSealed           = client.ErrSealed
	ErrPromise          = client.ErrPromise
	ErrCaller           = client.ErrCaller
	ErrRate             = client.ErrRate
	ErrPending          = client.ErrPending
	ErrNoInvocation     = client.ErrNoInvocation
	ErrOlderState       = client.ErrOlderState
	ErrElsewhere        = client.ErrElsewhere
	ErrRefused          = client.ErrRefused
	ErrUnknown          = client.ErrUnknown
	ErrResult           = client.ErrResult
	ErrConfig           = client.ErrConfig
	ErrFormat           = client.ErrFormat
	ErrTooLarge         = client.ErrTooLarge
	ErrReply            = client.ErrReply
)

// Outcome says what became of a request.
type Outcome = client.Outcome

// The three outcomes.
const (
	OutcomeHappened    = client.OutcomeHappened
	OutcomeNotHappened = client.OutcomeNotHappened
	OutcomeUnknown     = client.OutcomeUnknown
)

// OutcomeOf is [client.OutcomeOf].
func OutcomeOf(err error) Outcome { return client.OutcomeOf(err) }
