package client

import (
	"crypto"
	"crypto/ed25519"

	"github.com/claviger/claviger/enclave/functions/internal/engineapi"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
)

// These types are shared by callers and hosts. Package wire defines them, and documents their fields.
type (
	// ProjectID identifies a project. It is a hash of the owner's key and the project's name.
	ProjectID = wire.ProjectID
	// CodeHash identifies a bundle of code.
	CodeHash = wire.CodeHash
	// Session is the id of a runtime's session. It is public, and a forged one only makes the runtime refuse the request.
	Session = wire.Session
	// Invocation is the id of an asynchronous call from Client.Start. Everybody who knows it can get the result.
	Invocation = wire.Invocation
	// Code says why a request has failed. Codes are stable and meant for programs.
	Code = wire.Code
	// CallError is a refusal by the enclave, or an exception of the function. It is encrypted to the caller.
	CallError = wire.CallError
	// Problem is an unencrypted refusal. The untrusted host can forge it, so it proves nothing.
	Problem = wire.Problem
	// Deployment is the owner's signed statement that a bundle is the project's current code.
	Deployment = wire.Deployment
	// Settings are signed by the owner together with the code.
	Settings = wire.Settings
	// Limits bound each call of a project. A zero field takes its default.
	Limits = wire.Limits
	// Schedule says when a function runs without a caller.
	Schedule = wire.Schedule
	// Caller is an entry in a project's list of authorized callers.
	Caller = wire.Caller
	// Deleted is the answer to Client.Delete.
	Deleted = wire.Deleted
	// Projects is the answer to Client.Projects.
	Projects = wire.Projects
	// ProjectInfo describes one project.
	ProjectInfo = wire.ProjectInfo
	// LogEntry is one call in the owner's log.
	LogEntry = wire.LogEntry
	// LogLine is one line that a function has logged.
	LogLine = wire.LogLine
)

// Limits of the protocol, in bytes.
const (
	MaxCode       = wire.MaxCode
	MaxArgs       = wire.MaxArgs
	MostCode      = wire.MostCode
	MostArgs      = wire.MostArgs
	MaxName       = wire.MaxName
	MaxRuntime    = wire.MaxRuntime
	MaxSettings   = wire.MaxSettings
	CallerKeySize = wire.CallerKeySize
)

// Developer is the name of the only Caller whose replies include the function's log and the stack of an exception.
const Developer = wire.Developer

// Values of Settings.Logs and Settings.Data.
const (
	LogsOwner   = wire.LogsOwner
	DataProject = wire.DataProject
	DataCode    = wire.DataCode
	DataSealed  = wire.DataSealed
	DataNone    = wire.DataNone
)

// Codes of a CallError, which the enclave encrypts to the caller.
const (
	CodeHashMismatch      = wire.CodeHashMismatch
	CodeStaleSession      = wire.CodeStaleSession
	CodeDuplicate         = wire.CodeDuplicate
	CodeProjectNotFound   = wire.CodeProjectNotFound
	CodeFunctionNotFound  = wire.CodeFunctionNotFound
	CodeBadArguments      = wire.CodeBadArguments
	CodeScript            = wire.CodeScript
	CodeDeadline          = wire.CodeDeadline
	CodeMemory            = wire.CodeMemory
	CodeStack             = wire.CodeStack
	CodeTooLarge          = wire.CodeTooLarge
	CodeUnsettled         = wire.CodeUnsettled
	CodeBadBundle         = wire.CodeBadBundle
	CodeNotOwner          = wire.CodeNotOwner
	CodeBadSignature      = wire.CodeBadSignature
	CodeWrongRuntime      = wire.CodeWrongRuntime
	CodeStaleSequence     = wire.CodeStaleSequence
	CodeStorageFull       = wire.CodeStorageFull
	CodeStorage           = wire.CodeStorage
	CodeStorageRolledBack = wire.CodeStorageRolledBack
	CodeSnapshot          = wire.CodeSnapshot
	CodeOwnerNotAllowed   = wire.CodeOwnerNotAllowed
	CodeQuota             = wire.CodeQuota
	CodeOutdated          = wire.CodeOutdated
	CodeSealed            = wire.CodeSealed
	CodePromise           = wire.CodePromise
	CodeCaller            = wire.CodeCaller
	CodeRate              = wire.CodeRate
	CodePending           = wire.CodePending
	CodeNoInvocation      = wire.CodeNoInvocation
	CodeBadOrder          = wire.CodeBadOrder
	CodeOlderState        = wire.CodeOlderState
	CodeElsewhere         = wire.CodeElsewhere
	CodeInternal          = wire.CodeInternal
)

// Codes of a Problem, which the host sends in the clear. CodeBusy can also be the code of a CallError.
const (
	CodeBadRequest  = wire.CodeBadRequest
	CodeCannotOpen  = wire.CodeCannotOpen
	CodeNotFound    = wire.CodeNotFound
	CodeBusy        = wire.CodeBusy
	CodeUnavailable = wire.CodeUnavailable
	CodeMethod      = wire.CodeMethod
	CodeTimeout     = wire.CodeTimeout
)

// Errors to match with errors.Is.
var (
	ErrCodeHashMismatch = wire.ErrCodeHashMismatch
	ErrStaleSession     = wire.ErrStaleSession
	ErrDuplicate        = wire.ErrDuplicate
	ErrProjectNotFound  = wire.ErrProjectNotFound
	ErrStaleSequence    = wire.ErrStaleSequence
	ErrNotOwner         = wire.ErrNotOwner
	ErrBadSignature     = wire.ErrBadSignature
	ErrWrongRuntime     = wire.ErrWrongRuntime
	ErrOwnerNotAllowed  = wire.ErrOwnerNotAllowed
	ErrQuota            = wire.ErrQuota
	ErrBusy             = wire.ErrBusy
	ErrStorage          = wire.ErrStorage
	ErrOutdated         = wire.ErrOutdated
	ErrSealed           = wire.ErrSealed
	ErrPromise          = wire.ErrPromise
	ErrCaller           = wire.ErrCaller
	ErrRate             = wire.ErrRate
	ErrPending          = wire.ErrPending
	ErrNoInvocation     = wire.ErrNoInvocation
	ErrOlderState       = wire.ErrOlderState
	ErrElsewhere        = wire.ErrElsewhere
	ErrRefused          = wire.ErrRefused
	ErrUnknown          = wire.ErrUnknown
	ErrResult           = wire.ErrResult
	ErrConfig           = wire.ErrConfig
	ErrFormat           = wire.ErrFormat
	ErrTooLarge         = wire.ErrTooLarge
	ErrReply            = wire.ErrReply
)

// Errors of a function, to match with errors.Is. Package engine has the same values.
var (
	ErrDeadline   = engineapi.ErrDeadline
	ErrMemory     = engineapi.ErrMemory
	ErrSnapshot   = engineapi.ErrSnapshot
	ErrStack      = engineapi.ErrStack
	ErrNoFunction = engineapi.ErrNoFunction
	ErrArguments  = engineapi.ErrArguments
	ErrUnsettled  = engineapi.ErrUnsettled
)

// ProjectIDOf returns the id of a project. The name has 1 to MaxName bytes.
func ProjectIDOf(owner ed25519.PublicKey, name string) (ProjectID, error) {
	return wire.ProjectIDOf(owner, name)
}

// HashCode returns the hash that identifies a bundle.
func HashCode(code []byte) CodeHash { return wire.HashCode(code) }

// HashCallerKey returns the hash that represents a caller's key in Settings.
func HashCallerKey(key []byte) [32]byte { return wire.HashCallerKey(key) }

// ParseProjectID is the strict inverse of String.
func ParseProjectID(text string) (ProjectID, error) { return wire.ParseProjectID(text) }

// ParseCodeHash is the strict inverse of String.
func ParseCodeHash(text string) (CodeHash, error) { return wire.ParseCodeHash(text) }

// ParseInvocation is the strict inverse of String.
func ParseInvocation(text string) (Invocation, error) { return wire.ParseInvocation(text) }

// ParseSettings is the strict inverse of Settings.Encode.
func ParseSettings(raw []byte) (Settings, error) { return wire.ParseSettings(raw) }

// SignDeployment signs code with the owner's Ed25519 key. The crypto.Signer may keep that key in hardware.
func SignDeployment(owner crypto.Signer, project, runtime string, code []byte, sequence uint64) (Deployment, error) {
	return wire.SignDeployment(owner, project, runtime, code, sequence)
}

// SignDeploymentWith is like SignDeployment, and also signs settings.
func SignDeploymentWith(owner crypto.Signer, project, runtime string, code []byte, sequence uint64, settings Settings) (Deployment, error) {
	return wire.SignDeploymentWith(owner, project, runtime, code, sequence, settings)
}
