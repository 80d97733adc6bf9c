package pcs

import (
	"errors"
	"fmt"
	"time"

	"github.com/claviger/claviger/attest"
)

// Reasons for failure. Each comes wrapped in an *Error; match with errors.Is.
var (
	// ErrConfig says that a configuration is invalid.
	ErrConfig = errors.New("pcs: unusable configuration")
	// ErrRequest says that a Request is invalid, or that none can be derived from a quote.
	ErrRequest = errors.New("pcs: not a request for collateral")
	// ErrClosed says that the Source was closed.
	ErrClosed = errors.New("pcs: source is closed")

	// ErrBusy says that too many requests are under way.
	ErrBusy = errors.New("pcs: too many fetches at once")

	// ErrUnreachable says that no answer came: the name does not resolve, or the connection failed.
	ErrUnreachable = errors.New("pcs: service is unreachable")
	// ErrTLS says that the service's certificate is not trusted.
	ErrTLS = errors.New("pcs: certificate of the service is not trusted")
	// ErrTimeout says that the answer did not come in time, or that the caller's context ended.
	ErrTimeout = errors.New("pcs: request timed out")
	// ErrRedirect says that the service redirected to another host, or too often.
	ErrRedirect = errors.New("pcs: unexpected redirect")

	// ErrRefused says that the service found the request malformed (400).
	ErrRefused = errors.New("pcs: service refuses the request")
	// ErrUnauthorized says that the API key is missing or wrong (401, 403).
	ErrUnauthorized = errors.New("pcs: service refuses the credentials")
	// ErrNotFound says that the service has no such collateral (404).
	ErrNotFound = errors.New("pcs: no such collateral")
	// ErrGone says that the evaluation number asked for is no longer published (410).
	ErrGone = errors.New("pcs: evaluation number is no longer published")
	// ErrRateLimited says that the service's rate limit was exceeded (429).
	ErrRateLimited = errors.New("pcs: too many requests")
	// ErrServer says that the service failed (5xx).
	ErrServer = errors.New("pcs: service failed")
	// ErrStatus says that the service answered with a status code that the API does not define.
	ErrStatus = errors.New("pcs: unexpected status")

	// ErrTruncated says that the connection ended before the answer did.
	ErrTruncated = errors.New("pcs: response is truncated")
	// ErrTooLarge says that an answer or a file is larger than its bound.
	ErrTooLarge = errors.New("pcs: too large")
	// ErrHeader says that the issuer chain in the response headers is missing or malformed.
	ErrHeader = errors.New("pcs: no issuer chain in the answer")
	// ErrContent says that the body is not of the kind that was asked for.
	ErrContent = errors.New("pcs: body is not what was asked for")
	// ErrSigners says that two parts of one set are signed by different keys.
	ErrSigners = errors.New("pcs: parts are signed by different certificates")

	// ErrVerify says that collateral is not genuine under the verifier's root. The *attest.Error is wrapped too.
	ErrVerify = errors.New("pcs: collateral does not verify")
	// ErrExpired says that collateral is genuine, but past the date of its next update.
	ErrExpired = errors.New("pcs: collateral has expired")
	// ErrMismatch says that collateral is genuine, but does not match the request.
	ErrMismatch = errors.New("pcs: collateral does not match the request")
	// ErrRollback says that genuine collateral is older than what was known before. See RollbackError.
	ErrRollback = errors.New("pcs: collateral is older than collateral seen before")

	// ErrNoBundle says that a directory has no file for a request.
	ErrNoBundle = errors.New("pcs: no collateral on disk")
	// ErrNoIssuer says that the chain of the PCK CA, which verifies the revocation list, is not available.
	ErrNoIssuer = errors.New("pcs: chain of the PCK CA is missing")
	// ErrCorrupt says that a file is not a bundle.
	ErrCorrupt = errors.New("pcs: file is corrupt")
	// ErrDisk says that a file could not be read or written.
	ErrDisk = errors.New("pcs: cannot use the cache directory")
)

// Error describes a failure. Err is the cause, and can be matched with errors.Is. Hint says what to do about it.
type Error struct {
	Part       string        // of the collateral: "TCB info", "QE identity", "PCK revocation list", "root revocation list"; or ""
	URL        string        // that was requested, or ""
	Path       string        // of the file that was read, or ""
	Status     int           // HTTP status, 0 if there was none
	RequestID  string        // by which the service's operators can find the request, at most 64 characters
	Attempts   int           // the number of attempts made, which may be 0
	RetryAfter time.Duration // the wait that the service asked for, 0 if none
	Err        error
	Hint       string
}

// Error says what failed and what to do.
func (e *Error) Error() string {
	text := e.Err.Error()
	if e.Part != "" {
		text += " (" + e.Part + ")"
	}
	if e.URL != "" {
		text += ": GET " + e.URL
	}
	if e.Path != "" {
		text += ": " + e.Path
	}
	if e.Status != 0 {
		text += fmt.Sprintf(": status %d", e.Status)
	}
	if e.Attempts > 1 {
		text += fmt.Sprintf(", %d attempts", e.Attempts)
	}
	if e.RequestID != "" {
		text += ", request " + e.RequestID
	}
	if e.Hint != "" {
		text += "; " + e.Hint
	}
	return text
}

// Unwrap returns what failed.
func (e *Error) Unwrap() error { return e.Err }

// newError returns an *Error without the details of an HTTP request.
func newError(err error, hint string) *Error { return &Error{Err: err, Hint: hint} }

// attestError pairs one of this package's sentinels with an error from verifying or parsing. Its text omits the hint of an
// *attest.Error, because this package's hint is more specific.
type attestError struct {
	sentinel, err error
}

func (r *attestError) Error() string {
	if e, ok := errors.AsType[*attest.Error](r.err); ok {
		return fmt.Sprintf("%v: stage %s: %v", r.sentinel, e.Stage, e.Err)
	}
	return fmt.Sprintf("%v: %v", r.sentinel, r.err)
}

func (r *attestError) Unwrap() []error { return []error{r.sentinel, r.err} }

// RollbackError says which part of a set is older than one seen before. It matches ErrRollback.
type RollbackError struct {
	What      string // such as "PCK CRL number"
	Have, Got string // the value that was seen before, and the older value that came now
}

// Error names the part, and both of its values.
func (e *RollbackError) Error() string {
	return fmt.Sprintf("%v: %s %s, after %s was seen", ErrRollback, e.What, e.Got, e.Have)
}

// Is matches ErrRollback.
func (e *RollbackError) Is(target error) bool { return target == ErrRollback }
