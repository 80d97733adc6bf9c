package engine

import (
	"errors"
	"fmt"

	"github.com/claviger/claviger/enclave/functions/internal/engineapi"
)

// Errors of Load and Call, to be matched with errors.Is. None of them contains arguments, values, keys or the bundle's
// source. An exception from the tenant's code is a ScriptError, which only the function's caller and the project's
// owner may see.
var (
	// ErrConfig reports a Config that New does not accept.
	ErrConfig = errors.New("engine: invalid configuration")
	// ErrClosed reports a call on an engine after Close.
	ErrClosed = errors.New("engine: closed")
	// ErrDeadline reports code that exceeded its time limit, or whose caller's context ended.
	ErrDeadline = engineapi.ErrDeadline
	// ErrMemory reports code that needed more memory than its limit.
	ErrMemory = engineapi.ErrMemory
	// ErrSnapshot reports a bundle whose evaluation leaves more data in memory than a snapshot may hold.
	ErrSnapshot = engineapi.ErrSnapshot
	// ErrStack reports code that recursed too deep.
	ErrStack = engineapi.ErrStack
	// ErrNoFunction reports a name that the bundle does not export.
	ErrNoFunction = engineapi.ErrNoFunction
	// ErrNoExports reports a bundle that exports no function at all.
	ErrNoExports = errors.New("engine: the bundle exports no function: use `export async function` or assign `cclexports`")
	// ErrArguments reports arguments that are not one JSON array.
	ErrArguments = engineapi.ErrArguments
	// ErrTooLarge reports a bundle, request or response over its limit.
	ErrTooLarge = errors.New("engine: too large")
	// ErrUnsettled reports a promise that can never settle: it is pending and nothing is left to run.
	ErrUnsettled = engineapi.ErrUnsettled
	// ErrTrap reports that the JavaScript engine itself stopped abnormally. Its instance was discarded.
	ErrTrap = errors.New("engine: the JavaScript engine trapped")
	// ErrHost reports that the Host failed, for example in a kv operation. The Host's own error is wrapped as well.
	ErrHost = errors.New("engine: the host failed")
)

// Maximum lengths of the fields of a ScriptError, in bytes.
const (
	maxErrorName    = 128
	maxErrorMessage = 2048
	maxErrorStack   = 4096
)

// ScriptError is a value that the tenant's code threw and did not catch. The tenant controls all its strings. They are
// bounded and valid UTF-8, but otherwise arbitrary.
type ScriptError struct {
	Name    string // the name of an Error object; empty if another kind of value was thrown
	Message string
	Stack   string // frames as "at f (bundle:line:column)"; may be empty
	cause   error
	logs    *[]LogLine // a pointer, so that ScriptError stays comparable
}

// Logs returns the log of a bundle that failed to load. The log of a call is in its Result instead.
func (e *ScriptError) Logs() []LogLine {
	if e.logs == nil {
		return nil
	}
	return *e.logs
}

func (e *ScriptError) Error() string { return "engine: the function threw " + e.summaryLine() }

// summaryLine formats the exception with its line and column in the bundle, but without its stack.
func (e *ScriptError) summaryLine() string {
	s := e.Message
	if e.Name != "" {
		s = e.Name + ": " + s
	}
	if line, column, ok := Place(e.Stack); ok {
		s += fmt.Sprintf(" (line %d, column %d)", line, column)
	}
	return s
}

// Place returns the position of the innermost stack frame that lies in the bundle. Line and column count from 1.
func Place(stack string) (line, column int, ok bool) { return engineapi.Place(stack) }

// Unwrap returns the limit error or host error that caused the exception, if any. For example,
// errors.Is(err, ErrMemory) holds for an uncaught out-of-memory exception.
func (e *ScriptError) Unwrap() error { return e.cause }
