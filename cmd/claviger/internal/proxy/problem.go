package proxy

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/internal/httpserver"
)

// problem is the body of an error response (RFC 9457). Its Outcome says whether the call has run.
type problem struct {
	Status  int            `json:"status"`
	Code    client.Code    `json:"code"`
	Detail  string         `json:"detail"`
	Outcome client.Outcome `json:"outcome"`
	Stack   string         `json:"stack,omitempty"`
	callLog
}

// callLog is the function's log in a response.
type callLog struct {
	Logs      []client.LogLine `json:"logs,omitempty"`
	Truncated bool             `json:"logs_truncated,omitempty"`
}

// newRefusal returns the problem for a request that the proxy rejects without forwarding it.
func newRefusal(status int, code client.Code, format string, args ...any) *problem {
	return &problem{Status: status, Code: code, Detail: fmt.Sprintf(format, args...), Outcome: client.OutcomeNotHappened}
}

func badRequest(format string, args ...any) *problem {
	return newRefusal(http.StatusBadRequest, "bad_request", format, args...)
}

// failedCallProblem returns the problem for a call that has failed with err. It passes on an error code only from an
// end-to-end encrypted response of the runtime, because the untrusted host can forge any plaintext error.
func failedCallProblem(err error) *problem {
	p := &problem{Status: http.StatusBadGateway, Code: "no_answer", Detail: err.Error(), Outcome: client.OutcomeOf(err)}
	refused, fromRuntime := errors.AsType[*client.CallError](err)
	notRun := p.Outcome == client.OutcomeNotHappened
	switch {
	case fromRuntime:
		p.Code = refused.Code
		p.Stack = refused.Stack
		p.callLog = callLog{refused.Logs, refused.LogsTruncated}
		if notRun {
			p.Status = http.StatusUnprocessableEntity
		}
	case errors.Is(err, client.ErrResult):
		p.Code = "not_a_worker"
	case notRun && errors.Is(err, client.ErrTooLarge):
		p.Status = http.StatusRequestEntityTooLarge
		p.Code = "too_large"
	}
	return p
}

func (p *problem) write(w http.ResponseWriter) {
	w.Header().Set(errorHeader, string(p.Code))
	writeJSON(w, p.Status, httpserver.ProblemType, p.Outcome, p)
}

func writeJSON(w http.ResponseWriter, status int, mediaType string, outcome client.Outcome, body any) {
	raw, err := json.Marshal(body)
	if err != nil { // only a function's return value can be invalid JSON
		p := &problem{Status: http.StatusBadGateway, Code: "no_answer", Detail: "the result is not JSON", Outcome: outcome}
		p.write(w)
		return
	}
	w.Header().Set(outcomeHeader, string(outcome))
	httpserver.Write(w, status, mediaType, append(raw, '\n'))
}
