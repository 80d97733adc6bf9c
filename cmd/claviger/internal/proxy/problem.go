package proxy

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/internal/httpserver"
)

// problem says why a request has no answer (RFC 9457), and whether the call has happened.
type problem struct {
	Status  int            `json:"status"`
	Code    client.Code    `json:"code"`
	Detail  string         `json:"detail"`
	Outcome client.Outcome `json:"outcome"`
	Stack   string         `json:"stack,omitempty"`
	callLog
}

type callLog struct {
	Logs      []client.LogLine `json:"logs,omitempty"`
	Truncated bool             `json:"logs_truncated,omitempty"`
}

// refusal is the problem of a request that the proxy has not sent.
func refusal(status int, code client.Code, format string, args ...any) *problem {
	return &problem{Status: status, Code: code, Detail: fmt.Sprintf(format, args...), Outcome: client.OutcomeNotHappened}
}

func badRequest(format string, args ...any) *problem {
	return refusal(http.StatusBadRequest, "bad_request", format, args...)
}

// failure is the problem of a failed call. Only a sealed refusal keeps its code, because the host can say anything in the clear.
func failure(err error) *problem {
	p := &problem{Status: http.StatusBadGateway, Code: "no_answer", Detail: err.Error(), Outcome: client.OutcomeOf(err)}
	refused, sealed := errors.AsType[*client.CallError](err)
	unsent := p.Outcome == client.OutcomeNotHappened
	switch {
	case sealed:
		p.Code, p.Stack, p.callLog = refused.Code, refused.Stack, callLog{refused.Logs, refused.LogsTruncated}
		if unsent {
			p.Status = http.StatusUnprocessableEntity
		}
	case errors.Is(err, client.ErrResult):
		p.Code = "not_a_worker"
	case unsent && errors.Is(err, client.ErrTooLarge):
		p.Status, p.Code = http.StatusRequestEntityTooLarge, "too_large"
	}
	return p
}

func (p *problem) write(w http.ResponseWriter) {
	w.Header().Set(errorHeader, string(p.Code))
	writeJSON(w, p.Status, httpserver.ProblemType, p.Outcome, p)
}

func writeJSON(w http.ResponseWriter, status int, mediaType string, outcome client.Outcome, body any) {
	raw, err := json.Marshal(body)
	if err != nil { // only a function's value can fail
		(&problem{Status: http.StatusBadGateway, Code: "no_answer", Detail: "the result is not JSON", Outcome: outcome}).write(w)
		return
	}
	w.Header().Set(outcomeHeader, string(outcome))
	httpserver.Write(w, status, mediaType, append(raw, '\n'))
}
