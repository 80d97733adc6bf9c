package adminapi

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"strings"

	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/cmd/claviger/internal/audittrail"
	"github.com/claviger/claviger/cmd/claviger/internal/gate"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

// The server's own codes, beside those of package admin. Scripts depend on them, so they never change.
const (
	codeWrongToken      = "wrong_token"
	codeWrongHost       = "wrong_host"
	codeBrowser         = "browser_refused"
	codeNoRoute         = "no_route"
	codeWrongMethod     = "wrong_method"
	codeTooLarge        = "too_large"
	codeNoKey           = "no_key"
	codeReadOnly        = "read_only"
	codeCommandOnly     = "command_only"
	codeEvidenceRefused = "evidence_refused"
	codeNodeOutdated    = "node_outdated"
	codeBusy            = "busy"
)

var statusOfCode = map[string]int{
	admin.CodeInvalid:              http.StatusBadRequest,
	codeWrongToken:                 http.StatusUnauthorized,
	codeBrowser:                    http.StatusForbidden,
	codeNoKey:                      http.StatusForbidden,
	codeReadOnly:                   http.StatusForbidden,
	codeCommandOnly:                http.StatusForbidden,
	admin.CodeNotAuthorized:        http.StatusForbidden,
	codeNoRoute:                    http.StatusNotFound,
	admin.CodeNotFound:             http.StatusNotFound,
	admin.CodeNoSuchProposal:       http.StatusNotFound,
	codeWrongMethod:                http.StatusMethodNotAllowed,
	admin.CodeExists:               http.StatusConflict,
	admin.CodeStale:                http.StatusConflict,
	admin.CodeOutdated:             http.StatusConflict,
	admin.CodeRevocationWaiting:    http.StatusConflict,
	admin.CodeRevocationUnfinished: http.StatusConflict,
	admin.CodeJournalAhead:         http.StatusConflict,
	admin.CodeUnconfirmed:          http.StatusConflict,
	codeTooLarge:                   http.StatusRequestEntityTooLarge,
	codeWrongHost:                  http.StatusMisdirectedRequest,
	admin.CodeNotListed:            http.StatusUnprocessableEntity,
	admin.CodeRefused:              http.StatusUnprocessableEntity,
	codeEvidenceRefused:            http.StatusUnprocessableEntity,
	admin.CodeSigningFailed:        http.StatusInternalServerError,
	admin.CodeFailed:               http.StatusInternalServerError,
	codeNodeOutdated:               http.StatusNotImplemented,
	codeBusy:                       http.StatusServiceUnavailable,
	admin.CodeUnavailable:          http.StatusServiceUnavailable,
	admin.CodeOutcomeUnknown:       http.StatusGatewayTimeout,
}

// problem is the body of an error response (RFC 9457).
type problem struct {
	Type      string        `json:"type"`
	Title     string        `json:"title"`
	Status    int           `json:"status"`
	Code      string        `json:"code"`
	Detail    string        `json:"detail"`
	Stage     string        `json:"stage,omitempty"`
	Proposals []gate.Ending `json:"proposals,omitempty"`
	Verdict   *api.Verdict  `json:"verdict,omitempty"`
	withWarnings
}

func (p *problem) Error() string { return p.Detail }

func problemf(code, format string, args ...any) *problem {
	return &problem{
		Type:   "urn:claviger:problem:" + code,
		Title:  strings.ReplaceAll(code, "_", " "),
		Status: cmp.Or(statusOfCode[code], http.StatusInternalServerError),
		Code:   code,
		Detail: fmt.Sprintf(format, args...),
	}
}

func invalidf(format string, args ...any) error { return problemf(admin.CodeInvalid, format, args...) }

func problemOf(err error) *problem {
	if p, ok := errors.AsType[*problem](err); ok {
		return p
	}
	p := problemf(codeOf(err), "%v", err)
	if waiting, ok := errors.AsType[*gate.RevocationWaitingError](err); ok {
		p.Proposals = waiting.Proposals
	}
	if refusal, ok := errors.AsType[*api.Problem](err); ok {
		p.Stage = refusal.Stage
	}
	return p
}

// codeOf extends admin.Code to the errors of the other packages that the routes call.
func codeOf(err error) string {
	code := admin.Code(err)
	refusedWith := func(c api.Code) bool { return errors.Is(err, &api.Problem{Code: c}) }
	switch {
	case code == admin.CodeOutcomeUnknown: // whatever the cause was, a signature has been sent
		return code
	case errors.Is(err, client.ErrOutdated), refusedWith(api.CodeNodeOutdated):
		return codeNodeOutdated
	case errors.Is(err, client.ErrNode), errors.Is(err, client.ErrReply), errors.Is(err, ratls.ErrEpoch), refusedWith(api.CodeEnded):
		return admin.CodeUnavailable
	case errors.Is(err, api.ErrTooLarge), refusedWith(api.CodeTooLarge):
		return codeTooLarge
	case errors.Is(err, api.ErrMalformed), errors.Is(err, audittrail.ErrCursor), refusedWith(api.CodeBadRequest):
		return admin.CodeInvalid
	case refusedWith(api.CodeUnconfirmed):
		return admin.CodeUnconfirmed
	}
	return code
}
