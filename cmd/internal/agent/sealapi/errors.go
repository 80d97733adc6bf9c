package sealapi

import (
	"errors"
	"fmt"
	"net/http"

	"github.com/claviger/claviger/cmd/internal/agent"
	"github.com/claviger/claviger/enclave/seal"
	"github.com/claviger/claviger/internal/httpserver"
	"github.com/claviger/claviger/internal/sealing"
)

// code is the cause of a refusal, for programs. Released codes never change.
type code struct {
	status int
	text   string
}

var (
	codeBadRequest     = code{http.StatusBadRequest, "bad_request"}
	codeAdditionalData = code{http.StatusBadRequest, "additional_data"}
	codeUnauthorized   = code{http.StatusUnauthorized, "unauthorized"}
	codeBrowser        = code{http.StatusForbidden, "browser"}
	codeDenied         = code{http.StatusForbidden, "denied"}
	codeNotFound       = code{http.StatusNotFound, "not_found"}
	codeMethod         = code{http.StatusMethodNotAllowed, "method"}
	codeTooSlow        = code{http.StatusRequestTimeout, "too_slow"}
	codeKeyVersion     = code{http.StatusConflict, "key_version"}
	codeStale          = code{http.StatusConflict, "stale"}
	codeOvertaken      = code{http.StatusConflict, "overtaken"}
	codeStream         = code{http.StatusConflict, "stream"}
	codeTooLarge       = code{http.StatusRequestEntityTooLarge, "too_large"}
	codeFormat         = code{http.StatusUnprocessableEntity, "format"}
	codeForeign        = code{http.StatusUnprocessableEntity, "foreign"}
	codeDamaged        = code{http.StatusUnprocessableEntity, "damaged"}
	codeBusy           = code{http.StatusTooManyRequests, "busy"}
	codeInternal       = code{http.StatusInternalServerError, "internal"}
	codeUnavailable    = code{http.StatusServiceUnavailable, "unavailable"}
	codeUnconfirmed    = code{http.StatusServiceUnavailable, "unconfirmed"}
	codeNotRecorded    = code{http.StatusServiceUnavailable, "not_recorded"}
)

// codesOfErrors has the errors of the root package. The first match counts.
var codesOfErrors = []struct {
	err  error
	code code
}{
	{sealing.ErrConfig, codeBadRequest},
	{sealing.ErrStale, codeStale},
	{sealing.ErrOvertaken, codeOvertaken},
	{sealing.ErrDenied, codeDenied},
	{sealing.ErrUnconfirmed, codeUnconfirmed},
	{sealing.ErrKeyVersion, codeKeyVersion},
	{sealing.ErrUnavailable, codeUnavailable},
	{sealing.ErrClosed, codeUnavailable},
	{seal.ErrRotated, codeStream},
	{seal.ErrFormat, codeFormat},
	{seal.ErrForeign, codeForeign},
	{seal.ErrDamaged, codeDamaged},
	{agent.ErrNotRecorded, codeNotRecorded},
}

// refusal is an error of this package's own checks.
type refusal struct {
	code   code
	detail string
}

func (r *refusal) Error() string { return r.detail }

func refusalf(c code, format string, args ...any) error {
	return &refusal{code: c, detail: fmt.Sprintf(format, args...)}
}

func codeOf(err error) code {
	if r, ok := errors.AsType[*refusal](err); ok {
		return r.code
	}
	for _, known := range codesOfErrors {
		if errors.Is(err, known.err) {
			return known.code
		}
	}
	return codeInternal
}

func refuse(w http.ResponseWriter, err error) {
	c := codeOf(err)
	switch c {
	case codeUnauthorized:
		w.Header().Set("WWW-Authenticate", "Bearer")
	case codeMethod:
		w.Header().Set("Allow", http.MethodPost)
	}
	httpserver.Refuse(w, c.status, c.text, err.Error())
}

// RefuseUnrecorded answers a request that the agent could not write to its audit file.
func RefuseUnrecorded(w http.ResponseWriter) { refuse(w, agent.ErrNotRecorded) }

// RefuseAsOff answers a request to a listener that serves only Vault's API.
func RefuseAsOff(w http.ResponseWriter) {
	refuse(w, refusalf(codeNotFound, "--vault serves only Vault's API: start the agent with --listen ADDRESS, or with -- PROGRAM"))
}
